//! One PostgreSQL server: its installation, files, settings, process and connections.

pub mod access;
pub mod account;
pub mod cancel;
pub mod citus_settings;
pub mod cluster;
pub mod extensions;
pub mod former;
pub mod home;
pub mod install;
#[cfg(any(debug_assertions, feature = "simulation"))]
pub mod mistakes;
pub mod place;
pub mod privileges;
pub mod probe;
pub mod process;
pub mod roles;
pub mod running;
pub mod schema_version;
pub mod sessions;
pub mod settings;
pub mod socket;
pub mod sql;
pub mod statistics;
pub mod timelines;
pub mod updates;
pub mod when_woken;
pub mod wire;
pub mod words;
