//! Clients' sessions: their state, its transfer between servers, and where a statement may run.

pub mod answers;
pub mod catalog;
pub mod classifier;
mod link;
pub mod memory;
pub mod reads;
pub mod relay;
pub mod session;
pub mod sharded;
pub mod spared;
pub mod told;
