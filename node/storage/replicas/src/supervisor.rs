//! The life cycle that the replicas of all engines share.
//!
//! Each [`Engine`] has one manager, which supervises an actor for each [`replica::Replica`] that
//! exists or should. The engines differ in what a step does, and in how they fail over.

mod manager;
mod observed;
pub mod placement;
pub mod replica;
pub mod work;

use std::time::Duration;

pub use manager::{Actors, Engine, Event, Pass, await_current_state, spec};
pub use observed::Observed;

/// The time between passes while replicas are active or unhealthy.
pub const INTERVAL: Duration = Duration::from_millis(250);
