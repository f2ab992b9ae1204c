//! Clients against nodes of one process: real sockets, real meshes, real files.

// test: ci, slow

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod barriers;
mod client;
mod cluster;
mod copy;
mod drafts;
mod extended;
mod imports;
mod kept;
mod limits;
mod links;
mod locks;
mod partitions;
mod pg_dump;
mod pooling;
mod postgres;
mod postgres_oracle;
mod random;
mod row_locks;
mod session;
mod shard_constraints;
mod shard_copy;
mod shard_keys;
mod shard_merges;
mod shard_migrations;
mod shard_oracle;
mod shard_reads;
mod shard_transactions;
mod sharded;
mod startup;
mod tls;
mod tools;
