//! The store as its users see it: what a key has, when it goes, how much it takes.

mod eviction;
mod memory;
mod model;
