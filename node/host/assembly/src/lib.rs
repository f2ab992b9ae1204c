//! Assembles a node from its host and its roles, runs it, and reports on it.
//!
//! Only `rungd` uses this crate, so a change here rebuilds no role.
//!
//! The modules are layers. From the bottom up: `node`, `inspect`, `admin`, `run`.

mod admin;
mod inspect;
pub mod node;
mod run;

pub use admin::backend::NodeBackend;
pub use admin::remote_access::RemoteAccess;
pub use node::Node;
pub use run::RoleActors;
pub use run::assemble::{Opening, start_host};
pub use run::bootstrap::Start;
