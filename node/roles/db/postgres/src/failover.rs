//! The replicas of a database: their agreement on a primary, its fencing, and their repair.

pub mod actor;
pub mod backoff;
pub mod coordinator;
pub mod feedback;
pub mod gate;
pub mod lease;
pub mod ledger;
pub mod life;
pub mod protocol;
pub mod rejoin;
pub mod sealed;
pub mod step;
pub mod unlogged;
