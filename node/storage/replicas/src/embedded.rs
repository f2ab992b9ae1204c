//! The embedded engine, as the supervisor runs it.

pub mod activity;
pub mod changes;
pub mod group;
pub mod manager;
pub mod reconcile;
pub mod recover;
pub mod replica;
pub mod suspicion;
