//! The data that some stores keep outside their shard.

use futures_util::future::BoxFuture;
use rung_proto::Failure;
use rung_repository::Repository;

/// Backs up data that a kind of store keeps outside its shard, such as the blobs of a bucket.
pub trait ExternalData: Send + Sync {
    /// Creates the uploader of one store.
    fn uploader(&self, source: ExternalSource) -> Box<dyn ExternalUploader>;
}

/// The store whose external data is uploaded, and its folder in the target.
pub struct ExternalSource {
    pub store: String,
    pub folder: Repository,
    pub keep_ms: u64,
}

pub trait ExternalUploader: Send + Sync {
    /// Uploads everything that the local replica refers to now. It is called before each upload
    /// of the shard's own files.
    fn upload(&mut self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Deletes what no point from `cutoff_ms` on needs. It runs beside later uploads, and only
    /// after the backup was found to be current.
    fn expire(&self, cutoff_ms: u64) -> BoxFuture<'static, Result<(), Failure>>;

    /// A problem that does not stop the backup.
    fn warning(&self) -> Option<Failure>;
}
