//! The background work on the SQLite file of a replica.

pub mod analyzer;
pub mod compactor;
pub mod move_fence;
pub mod scrub;
pub mod tail;
