require "bundler/setup"
require "rails"
require "action_controller/railtie"
require "sprockets/railtie"

module Seeds
  class Application < Rails::Application
    config.load_defaults 6.1
    config.cache_classes = true
    config.eager_load = true
    config.assets.compile = false
    config.assets.precompile += %w[home.js details.js]
    config.logger = ActiveSupport::Logger.new($stdout)
  end
end
