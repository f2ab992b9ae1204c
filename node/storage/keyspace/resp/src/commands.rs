//! Commands about data: what they read, change and answer.

pub mod bitfield;
pub mod bits;
pub mod dump;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod keys;
pub mod lcs;
pub mod lists;
mod operands;
pub mod scan;
pub mod sets;
pub mod sort;
pub mod sorted_algebra;
pub mod sorted_ranges;
pub mod sorted_sets;
pub mod streams;
pub mod strings;
pub mod texts;
pub mod top;
