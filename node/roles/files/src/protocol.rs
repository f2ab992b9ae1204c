//! The messages between nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use rung_bucket::{
    Attributes, BucketError, Condition, FileId, FileWrite, ListQuery, Listing, LockChange,
    NewObject, Object, Part, Upload,
};
use rung_proto::{NodeId, encoding};
use serde::{Deserialize, Serialize};

use crate::blob::format::{Blob, BlobId};
use crate::meta::Extents;

/// The body of a call, or the header of a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope<T> {
    pub app: String,
    pub identity: u64,
    pub message: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Query(Query),
    Write(RequestId, Mutation),
    /// Checks which of these files, given by id and size, the node has.
    Holds(Vec<(BlobId, u64)>),
    /// Makes the node fetch a blob that it lacks.
    Fetch(Blob),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Transfer {
    /// The caller sends the blob's frames and receives one status byte.
    Store(Blob),
    /// The caller receives the frames `first..end`, each after a status byte.
    Read { blob: Blob, first: u64, end: u64 },
}

/// Identifies a mutation across retries.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct RequestId {
    pub session: u64,
    pub number: u64,
    /// The session's lowest unfinished request when this one began.
    pub floor: u64,
    /// An earlier attempt may still arrive, so a failure must be recorded too.
    pub is_retry: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Head(String),
    Open(String),
    List(ListQuery),
    Parts { upload: UploadName, after: u32, max: usize },
    Uploads { prefix: String, after: UploadName, max: usize },
    Rows(Vec<BlobId>),
    OpenFile(FileId),
    UsedBytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Mutation {
    /// Creates the row of a blob, before its bytes are sent.
    Reserve(Blob),
    /// Deletes the row of a blob that was never referenced.
    Release(BlobId),
    /// The ETag is always set.
    Put(NewObject, NewContent),
    Copy {
        from: String,
        version: u64,
        to: NewObject,
    },
    Delete(Vec<String>, Condition),
    Rename {
        from: String,
        to: String,
        condition: Condition,
    },
    RenamePrefix {
        from: String,
        to: String,
    },
    RemovePrefix(String),
    CreateUpload(String, Attributes),
    PutPart {
        upload: UploadName,
        number: u32,
        etag: String,
        content: NewContent,
    },
    CompleteUpload {
        upload: UploadName,
        parts: Vec<(u32, String)>,
        condition: Condition,
    },
    AbortUpload(UploadName),
    /// Deletes a batch of expired rows.
    Expire(DiskSpace),
    SetOffsiteThrough(u64),
    /// Like `Reserve`, with the quota of [`rung_bucket::FileStore`].
    ReserveWrite(Blob),
    WriteFile {
        write: FileWrite,
        md5: [u8; 16],
        content: NewContent,
    },
    Compact {
        file: FileId,
        suffix: Extents,
        content: NewContent,
    },
    CreateLease,
    ChangeLocks(u64, LockChange),
    /// Like `Put`, with the quota of [`rung_bucket::FileStore`].
    Import(NewObject, NewContent),
}

impl Mutation {
    /// Whether it belongs to [`rung_bucket::FileStore`].
    pub fn is_file_operation(&self) -> bool {
        matches!(
            self,
            Self::ReserveWrite(_)
                | Self::WriteFile { .. }
                | Self::Compact { .. }
                | Self::CreateLease
                | Self::ChangeLocks(..)
                | Self::Import(..)
        )
    }
}

/// A replica's free space, which decides how long unreferenced blobs are retained.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum DiskSpace {
    Enough,
    /// A blob did not fit. The retention is short, but blobs still wait for their backup.
    Refused,
    /// The disk is nearly full. Blobs no longer wait for their backup.
    Low,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UploadName {
    pub key: String,
    pub id: String,
}

impl From<(&str, &str)> for UploadName {
    fn from((key, id): (&str, &str)) -> Self {
        Self { key: key.to_owned(), id: id.to_owned() }
    }
}

/// Staged bytes: blobs with the nodes that have synced them, followed by inline bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NewContent {
    pub blobs: Vec<(Blob, BTreeSet<NodeId>)>,
    pub inline: Bytes,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Members {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
}

impl Members {
    pub fn is_majority(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        nodes.into_iter().filter(|node| self.voters.contains(node)).count() * 2 > self.voters.len()
    }

    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.voters.union(&self.learners).copied()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RowState {
    Absent,
    Staged,
    Stored,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Head(Option<Object>),
    Opened(Option<(Object, Extents)>),
    Listing(Listing),
    Object(Object),
    Upload(Upload),
    Uploads(Vec<Upload>),
    Part(Part),
    Parts(Vec<Part>),
    Reserved(Members),
    Rows(Vec<RowState>, Members),
    Holds(Vec<bool>),
    Expired { more: bool },
    UsedBytes(u64),
    Lease(u64),
}

/// Extracts the expected variant of a [`Response`].
macro_rules! expect_response {
    ($response:expr, $pattern:pat => $value:expr) => {
        match $response {
            $pattern => Ok($value),
            _ => Err(rung_bucket::BucketError::Unavailable("unexpected response".to_owned())),
        }
    };
}
pub(crate) use expect_response;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Bucket(BucketError),
    /// The voters have changed since the blobs were staged.
    TooFewHolders(Members),
    /// This attempt changed nothing.
    Retry {
        primary: Option<NodeId>,
        why: String,
    },
    /// This attempt may have been applied.
    Uncertain,
}

pub(crate) type Reply = Result<Response, Refusal>;

impl Refusal {
    pub fn retry(why: impl ToString) -> Self {
        Self::Retry { primary: None, why: why.to_string() }
    }
}

impl From<BucketError> for Refusal {
    fn from(error: BucketError) -> Self {
        Self::Bucket(error)
    }
}

impl From<rusqlite::Error> for Refusal {
    fn from(error: rusqlite::Error) -> Self {
        Self::retry(format_args!("its metadata cannot be accessed: {error}"))
    }
}

impl From<Refusal> for BucketError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Bucket(error) => error,
            Refusal::TooFewHolders(_) => {
                Self::Unavailable("its replicas changed during the upload; try again".to_owned())
            }
            Refusal::Retry { why, .. } => Self::Unavailable(why),
            Refusal::Uncertain => Self::OutcomeUnknown,
        }
    }
}

/// Whether the bytes are a call, a stream header or a reply. This is the entry point for fuzzing.
pub fn check_message(bytes: &[u8]) -> bool {
    encoding::decode::<Envelope<Request>>(bytes).is_ok()
        || encoding::decode::<Envelope<Transfer>>(bytes).is_ok()
        || encoding::decode::<Reply>(bytes).is_ok()
}
