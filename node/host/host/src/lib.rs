//! Everything of a running node that is no role.
//!
//! A [`Host`] is what roles are given: the node's identity and data directory, its mesh,
//! membership and consensus, the state that the cluster agreed on, and what the nodes say
//! of themselves. A [`NodeRole`] is what a role gives in return: tasks, answers, its part
//! of status, findings and metrics. A [`Node`] has both, and is what the admin API serves.
//!
//! This crate knows no role but `control`, which every node needs to be one.

pub mod access;
mod addresses;
mod assemble;
mod backend;
pub mod backlogs;
pub mod bindings;
pub mod bootstrap;
mod bundles;
mod certificates;
pub mod chaos;
mod client_ports;
pub mod clock;
pub mod control;
mod control_machine;
mod control_recovery;
pub mod data_dir;
mod doctor;
pub mod findings;
mod follow;
mod host;
mod issuing;
mod kept_logs;
mod leader;
mod leader_requests;
mod lifecycle;
pub mod limits;
pub mod listening;
mod log_follower;
mod log_search;
mod logs;
mod metrics;
mod node;
pub mod observe;
pub mod offers;
pub mod open_files;
mod opening;
mod port;
mod port_owner;
pub mod protocol;
mod remote_access;
mod removal;
mod request_actors;
pub mod role;
mod role_actor;
pub mod role_log;
mod rollouts;
mod scaling;
mod seed;
mod service_ports;
mod services;
pub mod settings;
pub mod soft_state;
mod status;
pub mod storage_health;
mod streams;
mod subsystem;
pub mod tasks;
pub mod timing;
mod top;
pub mod traces;

pub use access::renewal_ms;
pub use addresses::{Addresses, HTTP_PORT, HTTPS_PORT, MEMCACHED_PORT, PortSpec};
pub use assemble::{Opening, start_host};
pub use backend::NodeBackend;
pub use bootstrap::Start;
pub use client_ports::ClientPorts;
pub use host::Host;
pub use leader_requests::OpenedSecrets;
pub use lifecycle::RoleActors;
pub use node::Node;
pub use port::{PORT_POLL_INTERVAL, Port, PortState};
pub use port_owner::PortOwner;
pub use remote_access::RemoteAccess;
pub use role::NodeRole;
pub use subsystem::Subsystem;
