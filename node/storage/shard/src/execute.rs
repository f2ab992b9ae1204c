//! The first stage of a commit: statements wait for the writer or for row locks, and run.

pub mod alone;
pub mod attempt;
pub mod batch;
pub mod claim;
pub mod claims;
pub mod compaction;
pub mod confirm;
pub mod contention;
pub mod desk;
pub mod draft;
pub mod interactive;
pub mod job;
pub mod maintenance;
pub mod steps;
pub mod transaction;
pub mod write_lock;
pub mod writer;
pub mod writer_thread;
