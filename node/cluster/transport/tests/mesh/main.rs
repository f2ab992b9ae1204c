//! Whole meshes over real sockets on the loopback interface.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod calls;
mod data;
mod failures;
mod identity;
mod joining;
mod streams;
mod support;
