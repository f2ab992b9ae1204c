//! Commands about data: what they read, change and answer.

pub mod bitfield;
pub mod bits;
mod call;
mod counts;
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
pub mod subcommands;
pub mod table;
pub mod texts;
pub mod top;

pub use call::{Call, Options, Partition, is_backwards, range, text_range};
pub use counts::{Counts, OwnKey};
pub use keys::DATABASES;
