//! The parts that the TCP servers of roles share: a [`Listener`], a [`WorkerPool`] that accepts
//! connections and distributes them over its threads, and the [`Stream`] of a connection.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod handoff;
mod listener;
mod pool;
pub mod sockets;
mod stream;

pub use handoff::{run_on, serve_on};
pub use listener::{Listener, Service};
pub use pool::{Counted, PoolConfig, WorkerPool};
pub use stream::Stream;
