//! Tests of the engine on several nodes in one process, with real meshes and shards.

#![allow(clippy::disallowed_methods, reason = "tests own their runtime")]

mod appends;
mod cluster;
mod garbage;
mod model;
mod replication;
