//! Restores a bucket by writing its objects, so that they are replicated like any upload.

use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use rung_backup::StoreRestore;
use rung_bucket::{Bucket, BucketError, Condition, ListQuery, MAX_PAGE};
use rung_files::{Files, Snapshot, StoredObject};
use rung_proto::Failure;
use rung_repository::Repository;
use rung_storage::offsite::{self, Rebuilt};
use rung_storage::{Storage, blocking};

use super::diff::{self, Changes, Page};
use super::download::Downloads;
use super::{app_of, audit, bucket_failure, upload};

const PARALLEL_OBJECTS: usize = 16;

pub(super) struct BucketRestore {
    pub storage: Storage,
    pub files: Files,
}

/// A bucket's backup at one point in time.
struct Point {
    snapshot: Arc<Mutex<Snapshot>>,
    downloads: Downloads,
    metadata: Rebuilt,
}

impl Point {
    async fn load(storage: &Storage, folder: Repository, at: Option<u64>) -> Result<Self, Failure> {
        let metadata = offsite::rebuild(storage, &folder, at).await?;
        let path = metadata.path.clone();
        let snapshot = blocking(move || Snapshot::open(&path).map_err(bucket_failure)).await?;
        let lost = upload::lost_blobs(&folder).await?;
        let downloads = Downloads::new(folder, metadata.dir().to_owned(), lost);
        Ok(Self { snapshot: Arc::new(Mutex::new(snapshot)), downloads, metadata })
    }

    /// The next changes after a key. No bucket counts as an empty one.
    async fn changes(
        &self,
        bucket: Option<&dyn Bucket>,
        after: String,
    ) -> Result<Changes<StoredObject>, Failure> {
        let mut current = Page { objects: Vec::new(), has_more: false };
        if let Some(bucket) = bucket {
            let query = ListQuery { after: after.clone(), max: MAX_PAGE, ..ListQuery::default() };
            let listing = bucket.list(query).await.map_err(bucket_failure)?;
            current = Page { has_more: listing.next.is_some(), objects: listing.objects };
        }
        let snapshot = Arc::clone(&self.snapshot);
        let objects = blocking(move || {
            let snapshot = snapshot.lock().unwrap_or_else(PoisonError::into_inner);
            snapshot.objects(&after, MAX_PAGE).map_err(bucket_failure)
        });
        let objects = objects.await?;
        let backup = Page { has_more: !objects.is_empty(), objects };
        Ok(diff::compare(backup, &current, |stored| &stored.object))
    }

    /// Verifies the blobs of the objects that the bucket lacks.
    async fn verify(&self, bucket: Option<&dyn Bucket>) -> Result<(), Failure> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let changes = self.changes(bucket, after).await?;
            let verify = |object| async move { self.downloads.verify(&object).await };
            let checks = stream::iter(changes.write).map(verify);
            checks.buffer_unordered(PARALLEL_OBJECTS).try_collect::<()>().await?;
            next = changes.next;
        }
        Ok(())
    }

    async fn delete_other_keys(&self, bucket: &dyn Bucket) -> Result<(), Failure> {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let changes = self.changes(Some(bucket), after).await?;
            if !changes.delete.is_empty() {
                bucket.delete(changes.delete, Condition::Any).await.map_err(bucket_failure)?;
            }
            next = changes.next;
        }
        Ok(())
    }

    async fn write_objects(&self, files: &Files, app: &str) -> Result<(), Failure> {
        let (bucket, mut next) = (files.bucket(app), Some(String::new()));
        while let Some(after) = next {
            let changes = self.changes(Some(&*bucket), after).await?;
            let writes = stream::iter(changes.write).map(|object| self.write(files, app, object));
            writes.buffer_unordered(PARALLEL_OBJECTS).try_collect::<()>().await?;
            next = changes.next;
        }
        Ok(())
    }

    async fn write(&self, files: &Files, app: &str, object: StoredObject) -> Result<(), Failure> {
        if self.downloads.is_lost(&object).await? {
            return Ok(());
        }
        let _space = self.downloads.reserve(&object).await;
        let open = |blob| self.downloads.open(&object, blob).map_err(ImportError);
        files.import_from(app, &object, open).await.map(drop).map_err(|error| error.0)
    }
}

/// An error of a download or of the bucket.
struct ImportError(Failure);

impl From<BucketError> for ImportError {
    fn from(error: BucketError) -> Self {
        Self(bucket_failure(error))
    }
}

impl StoreRestore for BucketRestore {
    fn ranges(
        &self,
        folder: Repository,
    ) -> BoxFuture<'_, Result<Vec<RangeInclusive<u64>>, Failure>> {
        async move {
            let oldest = audit::oldest_ms(&folder).await?;
            let ranges = offsite::ranges(&folder).await?.into_iter();
            let ranges = ranges.map(|range| oldest.max(*range.start())..=*range.end());
            Ok(ranges.filter(|range| !range.is_empty()).collect())
        }
        .boxed()
    }

    fn verify(&self, folder: Repository, at: Option<u64>) -> BoxFuture<'_, Result<u64, Failure>> {
        async move {
            let point = Point::load(&self.storage, folder, at).await?;
            point.verify(None).await?;
            Ok(point.metadata.point_ms)
        }
        .boxed()
    }

    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<u64, Failure>> {
        async move {
            let point = Point::load(&self.storage, folder, at).await?;
            let bucket = self.files.bucket(app_of(store));
            point.verify(Some(&*bucket)).await?;
            // Deleting first frees the quota for the restored objects.
            point.delete_other_keys(&*bucket).await?;
            point.write_objects(&self.files, app_of(store)).await?;
            Ok(point.metadata.point_ms)
        }
        .boxed()
    }
}
