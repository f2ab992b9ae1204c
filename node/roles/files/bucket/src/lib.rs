//! The interface between a bucket and its S3 and FUSE front ends.
//!
//! Every operation is linearizable. A write has two phases: [`Bucket::stage`] stores the bytes on
//! a majority, and [`Bucket::put`] makes them visible. In between, the caller verifies checksums.

mod error;
mod file_store;
#[cfg(any(debug_assertions, feature = "simulation"))]
pub mod memory;
mod types;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

pub use error::BucketError;
pub use file_store::{
    FileId, FileStore, FileWrite, LEASE_DURATION, LockChange, Opened, remove_checksums,
};
pub use types::{
    Attributes, Condition, ListQuery, Listing, NewObject, Object, Part, Staged, Upload,
};

/// The loopback port on which every node serves the S3 API.
pub const PORT: u16 = 9900;
pub const MAX_KEY_BYTES: usize = 1024;
/// The limit of one PUT or part.
pub const MAX_PART_BYTES: u64 = 5 << 30;
/// The minimum size of every part but the last.
pub const MIN_PART_BYTES: u64 = 5 << 20;
pub const MAX_PARTS: u32 = 10_000;
/// The limit of a listing's page, and of the keys in one delete.
pub const MAX_PAGE: usize = 1000;
/// The limit of the names and values of an object's attributes, together.
pub const MAX_ATTRIBUTE_BYTES: usize = 8192;

pub type Outcome<'a, T> = BoxFuture<'a, Result<T, BucketError>>;
pub type Body<'a> = BoxStream<'a, Result<Bytes, BucketError>>;

/// The bytes of one version of an object. They stay readable for a while after the key is
/// overwritten or deleted.
pub trait Content: Send + Sync {
    /// Streams a range within the object's size. Only verified bytes are returned.
    fn read(&self, range: Range<u64>) -> Body<'static>;
}

/// One app's objects. Implementations retry across a failover and enforce their own deadlines.
pub trait Bucket: FileStore {
    fn head<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<Object>>;

    fn open<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<(Object, Arc<dyn Content>)>>;

    fn list(&self, query: ListQuery) -> Outcome<'_, Listing>;

    /// Stores exactly `size` bytes without making them visible. It reads `body` to its end, so an
    /// error there, even after the last byte, fails the call.
    fn stage<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged>;

    fn put(&self, object: NewObject, content: Staged) -> Outcome<'_, Object>;

    /// Copies an object without copying its bytes. `to.key` may equal `from`, which replaces the
    /// attributes. Fails with `PreconditionFailed` unless the source still has `version`, and
    /// `to.etag` if that is set.
    fn copy<'a>(&'a self, from: &'a str, version: u64, to: NewObject) -> Outcome<'a, Object>;

    /// Deletes the keys in one transaction. Keys that do not exist are ignored, unless the
    /// condition, which applies to each key, requires them.
    fn delete(&self, keys: Vec<String>, condition: Condition) -> Outcome<'_, ()>;

    /// Renames a key in one transaction. The condition applies to `to`.
    fn rename<'a>(&'a self, from: &'a str, to: &'a str, condition: Condition) -> Outcome<'a, ()>;

    /// Renames every key with a prefix in one transaction. Both prefixes end in `/`. Fails with
    /// `NotEmpty` if a key other than `to` itself begins with `to`.
    fn rename_prefix<'a>(&'a self, from: &'a str, to: &'a str) -> Outcome<'a, ()>;

    /// Deletes the key `prefix`. Fails with `NotEmpty` if another key begins with it.
    fn remove_prefix<'a>(&'a self, prefix: &'a str) -> Outcome<'a, ()>;

    fn create_upload<'a>(&'a self, key: &'a str, attributes: Attributes) -> Outcome<'a, Upload>;

    /// Adds or replaces a part. `upload` is the key and the upload's id.
    fn put_part<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        number: u32,
        content: Staged,
    ) -> Outcome<'a, Part>;

    /// Creates the object from parts, given by number and ETag in ascending order.
    fn complete_upload<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        parts: Vec<(u32, String)>,
        condition: Condition,
    ) -> Outcome<'a, Object>;

    fn abort_upload<'a>(&'a self, upload: (&'a str, &'a str)) -> Outcome<'a, ()>;

    /// Up to `max` parts whose numbers are above `after`. `max` is at most `MAX_PAGE + 1`.
    fn list_parts<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        after: u32,
        max: usize,
    ) -> Outcome<'a, Vec<Part>>;

    /// Up to `max` unfinished uploads in the order of key and id, beginning after that pair.
    fn list_uploads<'a>(
        &'a self,
        prefix: &'a str,
        after: (&'a str, &'a str),
        max: usize,
    ) -> Outcome<'a, Vec<Upload>>;
}
