//! Replicated buckets: metadata in a shard, and blobs as plain files on every member of its group.
//! DESIGN.md has the formats and the safety argument.
//!
//! A node has one [`Files`], whether or not it holds replicas:
//!
//! ```text
//! let files = Files::new(FilesConfig { node, dc, mesh, service, stream_kind, root, directory,
//!                                      runtime, limits: Limits::default() });
//! // The mesh's handlers:
//! files.serve_call(call)                         // a future of the response
//! files.serve_stream(header, stream);
//!
//! // Whenever the control state changes, with every bucket of the cluster:
//! files.set_buckets([(app, BucketSettings { identity, group, quota, .. })].into());
//!
//! // For each open replica, also of a witness or learner; again when its `Shard` is replaced:
//! let (status, actor) = files.replica(app, shard)?;
//!
//! // Now and then, for each (app, identity) of `files.stored_buckets().await?`:
//! files.delete_blobs(app, identity).await?;      // if the bucket was deleted
//! files.release_blobs(app).await?;               // if this node has no replica of it
//!
//! files.bucket(app).head("key").await?;
//! ```
//!
//! Backups use [`Files::stored_blobs`], [`Files::verified_blob`] and
//! [`Files::set_offsite_through`]. Restores use [`Snapshot`] and [`Files::import`].

// Optimized builds prove `Send` through a shard, down to the syntax trees of its statements.
#![recursion_limit = "256"]
#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

mod append;
mod backup;
mod blob;
mod bucket;
mod client;
mod config;
mod files;
mod meta;
mod protocol;
mod replica;
mod server;
mod snapshot;
mod state;

pub use blob::format::{Blob, BlobId, InvalidBlobId};
pub use config::{BucketSettings, FilesConfig, Limits};
pub use files::Files;
pub use meta::{MAX_INLINE_BYTES, MAX_RENAME_KEYS, StoredBlob};
pub use protocol::check_message;
pub use snapshot::{Snapshot, StoredObject};
