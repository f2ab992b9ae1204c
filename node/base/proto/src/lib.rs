//! The types that cross a wire or reach a disk, and the words Rung uses for things.
//!
//! This crate holds data only: identifiers, roles and error codes. It does no I/O and keeps no
//! state. The types of the admin API and of soft state are in `rung-api`.
//!
//! Everything that may be read by another version of Rung is encoded by
//! [`encoding`]: MessagePack with structs as maps, so that a field may be added
//! without breaking an older reader.

mod actor;
pub mod encoding;
pub mod error;
pub mod format;
pub mod ids;
pub mod outcome;
pub mod prefix;
pub mod role;
pub mod run;
pub mod trace;
pub mod trials;

pub use actor::ActorStatus;
pub use error::{Code, Failure};
pub use ids::{
    ClusterId, Digest, Epoch, Generation, GroupId, Incarnation, InstanceId, NodeId, OperationId,
};
pub use prefix::Prefix;
pub use role::Role;
