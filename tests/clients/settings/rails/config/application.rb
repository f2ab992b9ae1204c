require "rails"
require "active_storage/engine"

class Shop < Rails::Application
  config.eager_load = false
  config.consider_all_requests_local = ENV["SHOP_DEBUG"] != "no"
  config.secret_key_base = ENV.fetch("SHOP_SECRET_KEY", "committed")
  config.hosts << ENV.fetch("SHOP_HOSTS", "localhost")
  config.active_storage.service_configurations = { local: { service: "Disk", root: "data/uploads" } }
  config.active_storage.service = :local
end
