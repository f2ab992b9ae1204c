//! RESP2 and RESP3: requests, replies, errors, and the syntax of numbers, patterns and hash tags.

pub mod frames;
mod glob;
pub mod number;
mod refusal;
mod reply;
mod request;
mod slot;

pub use glob::matches;
pub use number::integer;
pub use refusal::{Outcome, Refusal};
pub use reply::{Reply, write_request};
pub use request::{Args, OwnArgs, Progress, Span, is, one_of, parse};
pub use slot::{SLOTS, slot};
