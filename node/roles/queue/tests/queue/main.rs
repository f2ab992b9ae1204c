//! The broker on a store with one copy: real code below it, and disks that lose what was
//! not synced when the power fails.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod client;
mod crashes;
mod demand;
mod jobs;
mod node;
mod topology;
