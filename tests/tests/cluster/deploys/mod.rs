//! Builds, releases, variables and health checks.

mod health_checks;
mod languages;
mod own_files;
mod php;
mod releases;
mod rotation;
mod runs;
mod services;
mod variables;
