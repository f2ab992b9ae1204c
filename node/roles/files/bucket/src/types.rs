//! Objects, listings and multipart uploads.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The stored headers of an object by their lower-case names, such as `content-type` and
/// `x-amz-meta-mode`.
pub type Attributes = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Object {
    pub key: String,
    pub size: u64,
    /// Without quotes: the MD5 in hexadecimal, or S3's `HASH-COUNT` after a multipart upload or
    /// an append.
    pub etag: String,
    pub modified_ms: u64,
    /// Differs for every put, copy and completed upload. Renames and writes in place keep it.
    pub version: u64,
    pub attributes: Attributes,
}

/// What must hold for the existing object when a write commits.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Condition {
    #[default]
    Any,
    Absent,
    Present,
    Etag(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NewObject {
    pub key: String,
    pub attributes: Attributes,
    pub condition: Condition,
    /// A restore sets these two, so that objects keep their ETags and times.
    pub etag: Option<String>,
    pub modified_ms: Option<u64>,
}

impl NewObject {
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }
}

/// Stored bytes that no key refers to yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Staged {
    pub size: u64,
    pub md5: [u8; 16],
    /// Meaningful only to the bucket that returned it.
    pub handle: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ListQuery {
    pub prefix: String,
    /// Keys that contain it after the prefix are grouped into common prefixes. Empty for none.
    pub delimiter: String,
    /// Only keys and common prefixes that sort after this string, by bytes.
    pub after: String,
    /// Objects and common prefixes together; at most [`crate::MAX_PAGE`].
    pub max: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub objects: Vec<Object>,
    pub prefixes: Vec<String>,
    /// The `after` of the next page, if there is one.
    pub next: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Upload {
    pub key: String,
    pub id: String,
    pub created_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part {
    pub number: u32,
    pub size: u64,
    pub etag: String,
    pub modified_ms: u64,
}
