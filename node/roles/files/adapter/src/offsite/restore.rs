//! Restores a bucket by writing its objects, so that they are replicated like any upload.

use std::future::ready;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rung_backup::{Coverage, RestoredPoint, StoreRestore};
use rung_bucket::{Bucket, BucketError, Condition, ListQuery, MAX_PAGE};
use rung_files::{Blob, Files, Snapshot, StoredObject};
use rung_proto::Failure;
use rung_repository::Repository;
use rung_storage::offsite::{self, Rebuilt};
use rung_storage::{Storage, blocking};

use super::diff::{self, Changes, Page};
use super::download::Downloads;
use super::missing::MissingObjects;
use super::slice::{self, Check, Limits};
use super::{app_of, audit, blob_name, bucket_failure, read_record, write_record};

pub(super) const PARALLEL_OBJECTS: usize = 16;
/// The key after which the next trial begins.
const TRIAL_CURSOR: &str = "blob-trial.json";

pub(super) struct BucketRestore {
    pub storage: Storage,
    pub files: Files,
}

/// A bucket's backup at one point in time.
struct Point {
    snapshot: Arc<Mutex<Snapshot>>,
    downloads: Downloads,
    metadata: Rebuilt,
    missing: MissingObjects,
}

impl Point {
    async fn load(storage: &Storage, folder: Repository, at: Option<u64>) -> Result<Self, Failure> {
        let metadata = offsite::rebuild(storage, &folder, at).await?;
        let path = metadata.path.clone();
        let snapshot = blocking(move || Snapshot::open(&path).map_err(bucket_failure)).await?;
        let downloads = Downloads::new(folder, metadata.dir().to_owned());
        Ok(Self {
            snapshot: Arc::new(Mutex::new(snapshot)),
            downloads,
            metadata,
            missing: MissingObjects::default(),
        })
    }

    fn finish(self) -> Result<u64, Failure> {
        self.missing.finish().map(|()| self.metadata.point_ms)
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
        let objects =
            blocking(move || snapshot.lock().objects(&after, MAX_PAGE).map_err(bucket_failure));
        let objects = objects.await?;
        let backup = Page { has_more: !objects.is_empty(), objects };
        Ok(diff::compare(backup, &current, |stored| &stored.object))
    }

    /// The objects after a key, in order.
    fn objects(&self, after: String) -> BoxStream<'_, Result<StoredObject, Failure>> {
        let pages = stream::try_unfold(Some(after), move |next| async move {
            let Some(after) = next else { return Ok::<_, Failure>(None) };
            let changes = self.changes(None, after).await?;
            Ok(Some((stream::iter(changes.write).map(Ok), changes.next)))
        });
        pages.try_flatten().boxed()
    }

    /// Verifies the objects after `cursor` and then those up to it. Passes each missing or damaged
    /// blob to `repair`.
    async fn verify<F: Future<Output = ()> + Send>(
        &self,
        coverage: Coverage,
        cursor: &mut String,
        repair: &(impl Fn(Blob) -> F + Sync),
    ) -> Result<Coverage, Failure> {
        let check = |stored: StoredObject| Check {
            key: stored.object.key.clone(),
            size: stored.object.size,
            is_intact: Box::pin(async move {
                let damaged = self.downloads.verify(&stored).await?;
                if damaged.is_empty() {
                    return Ok(true);
                }
                self.missing.add(&stored.object.key);
                for blob in damaged {
                    repair(blob).await;
                }
                Ok(false)
            }),
        };
        let start = cursor.clone();
        let earlier =
            self.objects(String::new()).try_take_while(move |it| ready(Ok(it.object.key <= start)));
        let checks = self.objects(cursor.clone()).chain(earlier).map_ok(check).boxed();
        slice::verify(checks, Limits::of(coverage), cursor).await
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
        let _space = self.downloads.reserve(&object).await;
        let open = |blob| async move {
            self.downloads
                .open(blob)
                .await
                .map_err(ImportError::Failed)?
                .ok_or(ImportError::Missing)
        };
        match files.import_from(app, &object, open).await {
            Ok(_) => {}
            Err(ImportError::Missing) => self.missing.add(&object.object.key),
            Err(ImportError::Failed(failure)) => return Err(failure),
        }
        Ok(())
    }
}

impl BucketRestore {
    /// Replaces a blob in the target with the bucket's own.
    async fn upload_again(&self, folder: &Repository, app: &str, blob: Blob) {
        let upload = async {
            let path = self.files.verified_blob(app, blob).await.map_err(bucket_failure)?;
            folder.put_file(&blob_name(blob.id), &path).await.map_err(Failure::from)
        };
        match upload.await {
            Ok(()) => tracing::warn!(app, blob = %blob.id, "uploaded a damaged blob again"),
            Err(failure) => tracing::error!(app, %failure, "a damaged blob was not uploaded again"),
        }
    }
}

enum ImportError {
    /// A blob is missing or damaged in the target.
    Missing,
    Failed(Failure),
}

impl From<BucketError> for ImportError {
    fn from(error: BucketError) -> Self {
        Self::Failed(bucket_failure(error))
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
            point.verify(Coverage::Complete, &mut String::new(), &|_| ready(())).await?;
            point.finish()
        }
        .boxed()
    }

    fn trial<'a>(
        &'a self,
        folder: Repository,
        store: &'a str,
        coverage: Coverage,
    ) -> BoxFuture<'a, Result<Coverage, Failure>> {
        async move {
            let point = Point::load(&self.storage, folder.clone(), None).await?;
            let mut cursor: String = read_record(&folder, TRIAL_CURSOR).await?;
            let repair = |blob| self.upload_again(&folder, app_of(store), blob).boxed();
            let covered = point.verify(coverage, &mut cursor, &repair).await?;
            let result = point.finish().map(|_| covered);
            if result == Ok(Coverage::Complete) {
                return result;
            }
            let saved = write_record(&folder, TRIAL_CURSOR, &cursor).await;
            result.and(saved).map(|()| covered)
        }
        .boxed()
    }

    fn restore<'a>(
        &'a self,
        folder: Repository,
        at: Option<u64>,
        store: &'a str,
    ) -> BoxFuture<'a, Result<RestoredPoint, Failure>> {
        async move {
            let point = Point::load(&self.storage, folder, at).await?;
            let bucket = self.files.bucket(app_of(store));
            // Deleting first frees the quota for the restored objects.
            point.delete_other_keys(&*bucket).await?;
            point.write_objects(&self.files, app_of(store)).await?;
            point.finish().map(Into::into)
        }
        .boxed()
    }
}
