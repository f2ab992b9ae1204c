//! Copies of a shard in one process: real files, real logs, and a network that can
//! be cut.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod archive;
mod claims;
mod drafts;
mod gathering;
mod idle;
mod interactive;
mod limits;
mod one_copy;
mod rehearsals;
mod short;
mod support;
mod three_copies;
