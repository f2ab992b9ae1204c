//! Apps as files: the manifest `rung.toml`, the bundle that `ctl deploy` makes
//! of an app's folder, and the store that keeps bundles by their BLAKE3 hash.
//!
//! A bundle is a tar archive of a strict profile (see [`archive`]) in one zstd
//! frame. Its address is the hash of the compressed bytes. Bundles come from
//! outside, so reading one is total, bounded, and writes only beneath the
//! directory that it was given.
//!
//! What people write themselves - the manifest, `.rungignore`, files of variables - is read
//! by [`mod@text`] first, however their editors save it.
//!
//! This crate neither moves bundles between nodes nor runs them. Everything in
//! it blocks on the disk: call it from a thread that may.

// test: ci; ::scripts::

pub mod archive;
pub mod build;
pub mod env_file;
pub mod error_pages;
pub mod htaccess;
pub mod ignore;
pub mod layer;
pub mod manifest;
pub mod owners;
pub mod pack;
pub mod schedule;
mod scripts;
pub mod store;
pub mod unpack;
pub mod writer;

pub use archive::{ArchiveError, Limits, Summary, inspect};
pub use manifest::{
    Balance, Bucket, Build, Cache, CacheScope, Cdn, Consistency, CronJob, Db, EnvRef, Eviction,
    Files, Image, Instances, MAX_REPLICAS, Manifest, ManifestError, Queue, Rate, Redis,
    ResourceLimits, Routing, RunLimits, Serve, Strategy, Task, TransactionPool, Web, Worker,
    check_name, check_variable, parse_manifest, parse_size, size_in_bytes,
};
pub use pack::{PackError, Packed, pack, pack_to_vec, pack_with};
pub use rung_text as text;
pub use store::{Incoming, Store, StoreError};
pub use unpack::{Owner, unpack};
