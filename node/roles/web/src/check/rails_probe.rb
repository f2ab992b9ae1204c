# Prints Rails' effective settings. Arguments: the web command, then the app's domains.
command, *domains = ARGV.slice!(0..-1)
option = command[/\b(?:rails|puma)\b.* (?:-e|--environment)[ =](\w+)/, 1]
ENV["RAILS_ENV"] = option if option
require "./config/environment"
require "json"

config = Rails.application.config
if defined?(ActiveRecord::Base)
  base = ActiveRecord::Base
  found = base.try(:connection_db_config)&.configuration_hash || base.connection_config
  database = { engine: found[:adapter].to_s, name: found[:database].to_s }
end

uploads = []
# Every new app has a disk service, but only one that accepts uploads has the table.
if defined?(ActiveStorage) && (ActiveStorage::Blob.table_exists? rescue false)
  uploads << ActiveStorage::Blob.service.try(:root)
end
uploads << Attachment.storage_path if defined?(Redmine)

hosts = config.try(:hosts).presence
allowed = hosts && ActionDispatch::HostAuthorization::Permissions.new(hosts)

STDOUT.puts "\nrung-settings:" + JSON.generate(
  database: database,
  debug: !!config.consider_all_requests_local,
  secret_key: (Rails.application.secret_key_base.to_s rescue ""),
  sources: Dir["config/{,environments/,initializers/}*.{rb,yml}"],
  rejected_domains: allowed ? domains.reject { |domain| allowed.allows?(domain) } : [],
  uploads: uploads.compact.map(&:to_s)
)
STDOUT.flush
