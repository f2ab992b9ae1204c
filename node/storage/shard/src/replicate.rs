//! The third stage: entries reach the Raft log. Also the changes of the primary, and what
//! else travels in the log or reads it.

pub mod archive;
pub mod hand_over;
pub mod propose;
pub mod scrub;
pub mod take_over;
pub mod tenancy;
