//! The local machine: settings, the data directory, ports, limits and the clock.

pub(crate) mod addresses;
pub(crate) mod client_ports;
pub mod clock;
pub mod data_dir;
pub(crate) mod findings;
pub mod limits;
pub mod listening;
pub mod open_files;
pub(crate) mod port;
pub(crate) mod port_owner;
pub mod settings;
pub mod timing;
