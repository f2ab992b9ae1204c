//! S3 and shared directories.

mod bucket_routes;
mod file_oracle;
mod files;
mod files_attack;
mod files_moves;
mod s3_clients;
mod shared_directories;
