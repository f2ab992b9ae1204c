//! What the cluster should be, and how it gets there.
//!
//! Everything here is a pure function of state, observation and time. Each folder is a layer, and
//! imports only from itself and the layers before it:
//!
//! 1. [`state`]: the desired [`State`] that the control group replicates, and the [`Command`]s.
//! 2. [`apply`]: [`Machine::apply`] changes the state by a command, the same on every voter.
//! 3. [`queries`]: what follows from the state and from the [`View`] that one node observes.
//! 4. [`decisions`]: placement, scheduling, autoscaling and repair.
//! 5. [`plans`]: [`plan()`] turns an operator's change into an operation with steps.
//! 6. [`mod@reconcile`]: one pass of the leader, which also advances running operations.
//!
//! It is *not* consensus, and it does no I/O: the node feeds it and carries out
//! what it says. Liveness never enters the replicated state.

pub mod apply;
pub mod decisions;
pub mod plans;
pub mod queries;
pub mod reconcile;
pub mod state;

#[cfg(test)]
mod samples;
#[cfg(test)]
mod simulation;

pub use apply::Machine;
pub use plans::plan;
pub use queries::view::View;
pub use reconcile::{Action, reconcile};
pub use state::command::{Answer, Command, DatabaseCommand, Outcome, Proposal};
pub use state::{Delta, State, Update};
