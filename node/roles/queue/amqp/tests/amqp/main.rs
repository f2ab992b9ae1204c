//! Real clients against the servers of nodes with real brokers.

// test: ci

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod alarms;
mod blocking;
mod client;
mod cluster;
mod extensions;
mod failover;
mod non_durable;
mod oracle;
mod programs;
mod protocol;
mod requests;
