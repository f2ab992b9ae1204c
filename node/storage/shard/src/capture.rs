//! The second stage: the pages of commits become log entries, and wait to be settled.

pub mod gathering;
pub mod in_flight;
pub mod outbox;
pub mod payload;
pub mod writes;
