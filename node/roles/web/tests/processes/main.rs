//! The web role with real processes.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod actors;
mod bench;
mod examples;
mod lives;
mod streams;
mod surroundings;
mod workers;
