//! Groups over real meshes and real files.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod membership;
mod replication;
mod support;
