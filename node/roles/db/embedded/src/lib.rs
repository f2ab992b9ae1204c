//! The embedded engine's sessions, and the route of each statement to a node that can execute it.
//!
//! A session lives on the node that its client is connected to. What it reads runs
//! on that node's copy, or on one nearby; what it writes runs at the primary,
//! through a [link](crate) of the mesh if that is another node. So a failover or a
//! promotion never drops a client's connection: a statement that is known not to
//! have run waits for the new primary, one whose outcome is unknown is called so
//! (08007), and an open transaction that has written is told to begin again
//! (40001).
//!
//! This crate does not translate SQL, does not replicate, and does not decide who
//! holds copies; it is told by a [`rung_shard::Directory`].

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]
// An error is told to a client: its size does not matter beside that.
#![allow(clippy::result_large_err)]

mod activity;
mod advisory;
mod backend;
mod heat;
mod kept;
mod link;
mod rows;
mod session;
mod settings;
mod shared;
mod spread;
mod users;
mod wire;

pub use heat::HotKey;
pub use link::{forward_cancel, parse_link, serve as serve_link};
pub use shared::Shared;
pub use spread::{Kept, Operator, ShardKeeper};
pub use wire::admit;
