//! The engine on real shards, logs and mesh connections.

#![allow(clippy::disallowed_methods, reason = "tests")]

mod client;
mod cluster;
mod commands;
mod effects;
mod hand_over;
mod journal;
mod replication;
mod scripts;
mod sessions;
