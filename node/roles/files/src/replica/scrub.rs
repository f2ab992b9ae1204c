//! Slowly rereads all blobs, so that damage is repaired before a second replica suffers it.

use std::io;
use std::time::Duration;

use rung_bucket::BucketError;
use rung_proto::encoding;
use rung_shard::Shard;
use serde::{Deserialize, Serialize};

use super::collect::disk_error;
use crate::blob::format::Blob;
use crate::blob::transfer::is_absent;
use crate::meta;
use crate::server::read_local;
use crate::state::{BucketState, now_ms};

const PAGE: usize = 100;
/// A small file costs a seek, so it counts as this many bytes.
const MIN_COST: u64 = 128 << 10;

/// Stored beside the blobs, so that restarts do not starve the end of a scrub.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The last verified sequence number, or zero between two scrubs.
    after: u64,
    finished_ms: u64,
}

impl BucketState {
    /// Reads the local file, optionally at a limited rate. Damage is reported for repair.
    pub async fn verify_local(&self, blob: Blob, bytes_per_second: Option<u64>) -> io::Result<()> {
        let mut file = None;
        for index in 0..blob.frames() {
            file = Some(self.read_local(blob, index, file).await?.0);
            if let Some(rate) = bytes_per_second {
                let cost = MIN_COST.max(blob.frame_len(index) as u64);
                tokio::time::sleep(Duration::from_micros(cost * 1_000_000 / rate.max(1))).await;
            }
        }
        Ok(())
    }
}

/// Verifies one page of blobs if a scrub is due. Returns the pause before the next step.
pub(super) async fn step(state: &BucketState, shard: &Shard) -> Result<Duration, BucketError> {
    let limits = state.limits();
    let stored = state.with_store(|store| std::fs::read(store.scrub_path())).await;
    let progress = stored.ok().and_then(|bytes| encoding::decode(&bytes).ok());
    let mut progress: Progress = progress.unwrap_or_default();
    let rested = Duration::from_millis(now_ms().abs_diff(progress.finished_ms));
    if progress.after == 0 && rested < limits.scrub_interval {
        return Ok(limits.scrub_interval - rested);
    }
    let after = progress.after;
    let page = read_local(shard, move |db| meta::blobs::stored(db, after, PAGE)).await?;
    for stored in &page {
        match state.verify_local(stored.blob, Some(limits.scrub_bytes_per_second)).await {
            Err(error) if !is_absent(&error) => return Err(disk_error(error)),
            _ => progress.after = stored.sequence,
        }
    }
    if page.len() < PAGE {
        progress = Progress { after: 0, finished_ms: now_ms() };
    }
    let saved = state.with_store(move |store| {
        store.prepare()?;
        std::fs::write(store.scrub_path(), encoding::encode(&progress))
    });
    saved.await.map(|()| Duration::ZERO).map_err(disk_error)
}
