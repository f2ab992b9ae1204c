//! What the manager of a kind of store provides for restores.

use std::ops::RangeInclusive;

use futures_util::future::BoxFuture;
use rung_proto::Failure;
use rung_repository::Repository;
use serde::{Deserialize, Serialize};

/// How much of a store a trial restore reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    Complete,
    /// A bounded number of its objects.
    Sample,
}

/// The time to which a store was restored.
pub struct RestoredPoint {
    pub at_ms: u64,
    /// Explains to the operator why it is earlier than requested.
    pub note: Option<String>,
}

impl From<u64> for RestoredPoint {
    fn from(at_ms: u64) -> Self {
        Self { at_ms, note: None }
    }
}

/// Restores stores of one kind. `folder` is the store's folder in the target, and times are
/// milliseconds since 1970.
///
/// `at: None` means the newest restorable point. So does a time after that point. A time before
/// the oldest point, or in a gap, is an error that lists the restorable ranges. A damaged or
/// missing file is an error too, and never yields an older point instead.
///
/// A store whose objects are independent, such as a bucket, verifies or restores all intact ones.
/// It then lists the others in a failure with the code `DataLoss`, which has no other use here.
pub trait StoreRestore: Send + Sync {
    /// The restorable periods, the oldest first, from listings alone.
    fn ranges(
        &self,
        folder: Repository,
    ) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, Failure>>;

    /// Restores into a scratch directory on this node, checks the result and deletes it. Returns
    /// the restored point.
    fn verify(&self, folder: Repository, at: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>>;

    /// Verifies the newest point of `store`, which has a replica on this node. It may upload
    /// damaged objects again, and still fails then. It covers at least what is requested, and
    /// returns what it has covered.
    fn trial<'a>(
        &'a self,
        folder: Repository,
        _store: &'a str,
        _coverage: Coverage,
    ) -> BoxFuture<'a, Result<Coverage, Failure>> {
        Box::pin(async move { self.verify(folder, None).await.map(|_| Coverage::Complete) })
    }

    /// Replaces the contents of `store`, or builds its successor for a later switch. No data
    /// is written before it is verified, and repeating a call is safe. Returns the
    /// restored point.
    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<RestoredPoint, Failure>>;
}
