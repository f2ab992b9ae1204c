//! The part of a running node that roles build on.
//!
//! A role receives a [`Host`]: the node's identity and data directory, the mesh, membership,
//! consensus, the control state and soft state. It implements [`NodeRole`]. The crate
//! `rung-assembly` creates the host and runs the roles.
//!
//! The modules are layers. From the bottom up: [`machine`], [`cluster`], [`leader`], [`handle`].

pub mod cluster;
pub mod handle;
pub mod leader;
pub mod machine;

pub use cluster::access::renewal_ms;
pub use handle::host::Host;
pub use handle::role::{NodeRole, Tenure};
pub use handle::subsystem::Subsystem;
pub use leader::requests::OpenedSecrets;
pub use machine::addresses::{Addresses, HTTP_PORT, HTTPS_PORT, MEMCACHED_PORT, PortSpec};
pub use machine::client_ports::ClientPorts;
pub use machine::findings::finding;
pub use machine::port::{PORT_POLL_INTERVAL, Port, PortState};
pub use machine::port_owner::PortOwner;
