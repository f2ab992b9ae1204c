//! Compares the blobs in the target with the bucket's metadata: it deletes those that no retained
//! point needs, and uploads those that are missing.
//!
//! A blob without a row is never referenced again. An audit notes when it first found the blob
//! without a row, and deletes it once that time has left the retention period.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use rung_files::BlobId;
use rung_host::machine::clock::now_ms;
use rung_proto::Failure;
use rung_repository::{Repository, RepositoryError};
use serde::{Deserialize, Serialize};

use super::upload::{BucketBackup, PARALLEL_UPLOADS};
use super::{bucket_failure, read_record, write_record};

const RECORD: &str = "blob-audit.json";
const GARBAGE: &str = "blob-garbage/";
const MAX_INTERVAL_MS: u64 = 86_400_000;
/// An audit pauses after the prefix with which it has compared this many blobs.
const SLICE_BLOBS: usize = 250_000;
const PARALLEL_DELETES: usize = 8;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    finished_ms: u64,
    /// Earlier points may need blobs that were deleted.
    oldest_ms: u64,
    /// Where a paused audit continues, or zero.
    next_prefix: u8,
}

/// Blob ids, with the time at which each was first found without a row.
type Garbage = BTreeMap<String, u64>;

/// The time before which points may lack blobs.
pub(super) async fn oldest_ms(folder: &Repository) -> Result<u64, Failure> {
    Ok(read_record::<Record>(folder, RECORD).await?.oldest_ms)
}

pub(super) async fn run_if_due(bucket: Arc<BucketBackup>, cutoff_ms: u64) -> Result<(), Failure> {
    let mut record: Record = read_record(&bucket.folder, RECORD).await?;
    let interval_ms = (bucket.keep_ms / 4).min(MAX_INTERVAL_MS);
    // A lost blob may have returned with a node, or its object may have been deleted.
    let has_lost = !bucket.progress.borrow().lost.is_empty();
    if now_ms().abs_diff(record.finished_ms) < interval_ms && !has_lost {
        return Ok(());
    }
    let lists = bucket.folder.list(GARBAGE).await?;
    let (first, mut compared) = (record.next_prefix, 0);
    for prefix in first..=u8::MAX {
        if compared >= SLICE_BLOBS {
            record.next_prefix = prefix;
            return write_record(&bucket.folder, RECORD, &record).await;
        }
        let name = format!("{GARBAGE}{prefix:02x}.json");
        let mut known = Garbage::new();
        if lists.iter().any(|list| list.name == name) {
            known = read_record(&bucket.folder, &name).await?;
        }
        let blobs = bucket.folder.folder(&format!("blobs/{prefix:02x}"));
        let (rows, unreferenced) = compare(&bucket, &blobs, prefix).await?;
        compared += rows;
        let (garbage, expired) = age(&known, unreferenced, now_ms(), cutoff_ms);
        if !expired.is_empty() && record.oldest_ms < cutoff_ms {
            record.oldest_ms = cutoff_ms;
            write_record(&bucket.folder, RECORD, &record).await?;
        }
        let blobs = &blobs;
        let deletes = stream::iter(expired).map(|id| async move { blobs.delete(&id).await });
        let deleted = deletes.buffer_unordered(PARALLEL_DELETES).try_collect::<()>().await;
        deleted.or_else(RepositoryError::ignore_denied)?;
        if garbage.is_empty() && !known.is_empty() {
            bucket.folder.delete(&name).await.or_else(RepositoryError::ignore_denied)?;
        } else if garbage != known {
            write_record(&bucket.folder, &name, &garbage).await?;
        }
    }
    (record.finished_ms, record.next_prefix) = (now_ms(), 0);
    write_record(&bucket.folder, RECORD, &record).await
}

/// Uploads the missing blobs with one prefix. Returns the number of rows, and the ids in the
/// target that have none.
async fn compare(
    bucket: &BucketBackup,
    blobs: &Repository,
    prefix: u8,
) -> Result<(usize, BTreeSet<String>), Failure> {
    // In this order: a blob is in the listing if it was uploaded before, and has a row afterwards
    // if it is still in use.
    let through = bucket.progress.borrow().through;
    let names = blobs.list("").await?.into_iter().map(|entry| entry.name);
    let mut listed: BTreeSet<String> = names.filter(|it| it.parse::<BlobId>().is_ok()).collect();
    let rows = bucket.files.blobs_with_prefix(&bucket.app, prefix).await;
    let mut missing = rows.map_err(bucket_failure)?;
    let rows = missing.len();
    let later = missing.iter().filter(|row| row.sequence > through);
    let later: BTreeSet<String> = later.map(|row| row.blob.id.to_string()).collect();
    missing.retain(|row| !listed.remove(&row.blob.id.to_string()) && row.sequence <= through);
    // Those that are still lost are recorded again.
    let prefix = format!("{prefix:02x}");
    bucket.progress.send_modify(|progress| {
        progress.lost.retain(|id| !id.starts_with(&prefix) || later.contains(id));
    });
    let uploads = stream::iter(missing).map(|row| bucket.upload(row.blob));
    uploads.buffer_unordered(PARALLEL_UPLOADS).try_collect::<()>().await?;
    Ok((rows, listed))
}

/// Returns the garbage to retain, and the ids to delete now.
fn age(
    known: &Garbage,
    unreferenced: BTreeSet<String>,
    now_ms: u64,
    cutoff_ms: u64,
) -> (Garbage, Vec<String>) {
    let dated = unreferenced.into_iter().map(|id| {
        let since_ms = known.get(&id).copied().unwrap_or(now_ms);
        (id, since_ms)
    });
    let (expired, retained): (Garbage, Garbage) = dated.partition(|(_, since)| *since < cutoff_ms);
    (retained, expired.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_is_deleted_only_after_a_whole_retention_period_without_a_row() {
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        let (first, expired) = age(&Garbage::new(), ids(&["a", "b"]), 100, 50);
        assert!(expired.is_empty());
        // A forced recovery brought back the row of `b`.
        let (second, expired) = age(&first, ids(&["a", "c"]), 140, 90);
        assert!(expired.is_empty());
        let (third, expired) = age(&second, ids(&["a", "b", "c"]), 160, 110);
        assert_eq!(expired, ["a"]);
        assert_eq!(third, [("b".to_owned(), 160), ("c".to_owned(), 140)].into());
    }
}
