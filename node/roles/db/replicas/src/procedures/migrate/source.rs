//! The embedded side of an online move: a mirror of the primary, and the primary's fence.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rung_proto::OperationId;
use rung_shard::{Cancel, ReadLevel, Shard, Token, Verdict};
use rung_sql::mirror::{ChangedRows, Interruption, Mirror, MirrorError, Tracker};
use rung_sql::{Executor, ScriptError};
use rung_system::durable;
use tempfile::{NamedTempFile, TempPath};
use tokio::time::{Instant, sleep};

use super::online::MoveError;

/// How long the app's transactions may delay a round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(600);
const FENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Reading more rows from the primary could delay its checkpoints, so a new snapshot is taken.
const MAX_LIVE_ROWS: usize = 50_000;
/// How long open transactions may continue in the pause.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A transaction that has only read so far is unknown to the primary, and gets this long to write.
const QUIET_TIME: Duration = Duration::from_millis(150);

/// Stops the tracker when the move ends.
struct Tracking(Arc<Tracker>);

impl Drop for Tracking {
    fn drop(&mut self) {
        self.0.stop(Interruption::Canceled);
    }
}

/// Its methods block on file operations.
pub struct Source {
    shard: Shard,
    epoch: u64,
    tracking: Tracking,
    mirror: Arc<Mutex<Mirror>>,
    file: TempPath,
}

impl Source {
    /// Starts to track changes, and then takes a snapshot in `dir`.
    pub async fn open(shard: Shard, dir: &Path) -> Result<Self, MoveError> {
        let track = |it: &mut Executor| Verdict::Keep(it.track_changes().map(Tracking));
        let (tracking, token) = shard.write(ROUND_TIMEOUT, &Cancel::new(), track).await?;
        let tracking = tracking?;
        let file = NamedTempFile::new_in(dir)?.into_temp_path();
        shard.export(ReadLevel::Session(token), ROUND_TIMEOUT, &file).await?;
        let mirror = Arc::new(Mutex::new(Mirror::open(&file, Arc::clone(&tracking.0))?));
        Ok(Self { shard, epoch: token.epoch, tracking, mirror, file })
    }

    pub fn tracker(&self) -> Arc<Tracker> {
        Arc::clone(&self.tracking.0)
    }

    /// Brings the mirror up to date, and returns the rows that may have changed. With
    /// `from_snapshot`, its contents do not depend on the tracker.
    pub async fn advance(&self, from_snapshot: bool) -> Result<ChangedRows, MoveError> {
        let (tracker, mut is_first) = (self.tracker(), true);
        let taken = Arc::new(Mutex::new(ChangedRows::default()));
        let slot = Arc::clone(&taken);
        // A batch can be executed again.
        let take = move |executor: &mut Executor| {
            Verdict::Keep(match std::mem::take(&mut is_first) {
                true => executor.take_changes(&tracker).map(|rows| *slot.lock() = rows),
                false => Ok(()),
            })
        };
        let (result, token) = self.shard.write(ROUND_TIMEOUT, &Cancel::new(), take).await?;
        result?;
        let mut rows = std::mem::take(&mut *taken.lock());
        if !from_snapshot && rows.count() <= MAX_LIVE_ROWS {
            return self.update(rows, token).await;
        }
        self.shard.export(ReadLevel::Session(token), ROUND_TIMEOUT, &self.file).await?;
        self.tracking.0.add_recent(&mut rows).map_err(MirrorError::from)?;
        *self.mirror.lock() = Mirror::open(&self.file, self.tracker())?;
        Ok(rows)
    }

    /// Makes the database refuse all statements, and then works like [`Source::advance`].
    pub async fn fence(
        &self,
        operation: OperationId,
        permit: Arc<AtomicBool>,
    ) -> Result<ChangedRows, MoveError> {
        let activity = || {
            let it = self.shard.status();
            (it.drafts == 0 && it.queued == 0 && !it.in_transaction)
                .then_some((it.reads, it.writes))
        };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while Instant::now() < deadline {
            let before = activity();
            sleep(if before.is_some() { QUIET_TIME } else { QUIET_TIME / 10 }).await;
            if before.is_some() && activity() == before {
                break;
            }
        }
        let tracker = self.tracker();
        let fence = move |executor: &mut Executor| {
            let rows = executor.take_changes(&tracker)?;
            if rows.count() > MAX_LIVE_ROWS {
                return Err(MoveError::Behind);
            }
            if !permit.swap(false, Ordering::SeqCst) {
                return Err(Interruption::Canceled.into());
            }
            executor.set_moved(true, operation.0).map_err(MirrorError::from)?;
            Ok(rows)
        };
        let (rows, token) = self.shard.alone(FENCE_TIMEOUT, &Cancel::new(), fence).await?;
        self.update(rows?, token).await
    }

    async fn update(&self, mut rows: ChangedRows, token: Token) -> Result<ChangedRows, MoveError> {
        let (tracker, mirror, cancel) = (self.tracker(), Arc::clone(&self.mirror), Cancel::new());
        let level = ReadLevel::Session(token);
        let read = self.shard.read(level, ROUND_TIMEOUT, &cancel, move |executor, turn| {
            if !turn.may_block() {
                turn.move_to_thread();
                return Ok(ChangedRows::default());
            }
            tracker.add_recent(&mut rows)?;
            mirror.lock().update(executor, &rows).map(|()| std::mem::take(&mut rows))
        });
        match read.await? {
            (rows, token) if token.epoch == self.epoch => Ok(rows?),
            _ => Err(Interruption::Primary.into()),
        }
    }

    /// Writes from the mirror on another thread.
    pub async fn write(
        &self,
        out: impl Write + Send + 'static,
        script: impl FnOnce(&mut Mirror, &mut dyn Write) -> Result<(), ScriptError> + Send + 'static,
    ) -> Result<(), MoveError> {
        let mirror = Arc::clone(&self.mirror);
        let task = tokio::task::spawn_blocking(move || {
            let mut out = BufWriter::with_capacity(1 << 16, out);
            script(&mut mirror.lock(), &mut out).map_err(MirrorError::from)?;
            Ok(out.flush()?)
        });
        task.await.map_err(std::io::Error::other)?
    }

    /// Retains the mirror as a backup.
    pub fn persist(self, dir: &Path, name: &str) -> std::io::Result<()> {
        self.file.persist(dir.join(name))?;
        durable::sync_dir(dir)
    }
}

/// Removes the fence of this operation, and prevents one that is still waiting for the writer.
pub async fn unfence(shard: &Shard, operation: OperationId) -> Result<(), MoveError> {
    let unfence = move |executor: &mut Executor| {
        executor.stop_tracking(Interruption::Canceled);
        executor.set_moved(false, operation.0).map_err(MirrorError::from)
    };
    shard.alone(FENCE_TIMEOUT, &Cancel::new(), unfence).await?.0?;
    // A deposed primary that had nothing to write does not know its successor's fence.
    Ok(shard.read_barrier(ReadLevel::Linearizable, FENCE_TIMEOUT).await?)
}
