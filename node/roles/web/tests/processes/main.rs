//! The web role with real processes.

// test: default, containers

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod actors;
mod bench;
mod containers;
mod directories;
mod examples;
mod limits;
mod listeners;
mod lives;
mod streams;
mod surroundings;
mod views;
mod workers;
