//! Why an operation on a bucket failed.

use serde::{Deserialize, Serialize};

/// Every variant but [`BucketError::OutcomeUnknown`] means that nothing visible was changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum BucketError {
    #[error("the key does not exist")]
    NoSuchKey,
    #[error("the upload does not exist; it was completed, aborted or has expired")]
    NoSuchUpload,
    #[error("the existing object does not meet the condition")]
    PreconditionFailed,
    #[error("other keys begin with that prefix")]
    NotEmpty,
    #[error("part {0} was not uploaded, or has another ETag")]
    InvalidPart(u32),
    #[error("part {0} is smaller than 5 MiB and is not the last part")]
    PartTooSmall(u32),
    #[error("an object or part is limited to 5 GiB; use a multipart upload with smaller parts")]
    TooLarge,
    #[error("a key must have 1 to 1,024 bytes")]
    InvalidKey,
    /// A limit was exceeded, or an argument is malformed.
    #[error("{0}")]
    InvalidArgument(String),
    /// The caller's body failed or had another length.
    #[error("the body was not received: {0}")]
    Body(String),
    #[error(
        "the bucket's quota of {0} bytes is used up, by the size or the number of its objects; \
         delete objects or raise `[files] quota`"
    )]
    QuotaExceeded(u64),
    #[error("too few replicas have free disk space; delete objects or enlarge the disks")]
    DiskFull,
    #[error("no replica has intact data for this object: {0}")]
    Damaged(String),
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
    #[error("the write was not confirmed in time and may have been applied")]
    OutcomeUnknown,
    #[error("another instance has locked the file")]
    Locked,
    #[error("a file lock was not renewed in time, and another instance has taken it")]
    LeaseRevoked,
}
