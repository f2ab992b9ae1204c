//! The interface between a node and its roles: the `Host` that they use, and their traits.

pub mod backlogs;
pub mod bindings;
pub mod calls;
pub mod host;
mod issuing;
pub mod jobs;
pub mod offers;
pub mod role;
mod service_ports;
pub mod storage_health;
pub(crate) mod subsystem;
