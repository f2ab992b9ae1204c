ENV["DATABASE_URL"] = "sqlite3:data/shop.db"
require_relative "application"
Shop.initialize!
ActiveRecord::Base.connection.create_table(:active_storage_blobs, if_not_exists: true)
