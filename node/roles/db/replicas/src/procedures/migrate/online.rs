//! The jobs of a move to PostgreSQL under traffic. `DESIGN.md` explains why it loses no write.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rung_control_plane::queries::databases::postgres::upgrade::group;
use rung_control_plane::state::database_upgrades::{MoveStep, move_target};
use rung_postgres::upgrade::{UpgradeError, check_space};
use rung_postgres::{Loader, Problem};
use rung_proto::{Code, Failure, OperationId};
use rung_shard::{Shard, ShardError};
use rung_sql::mirror::{ChangedRows, Interruption, MirrorError};
use tokio::time::{Instant, sleep};

use super::source::{Source, unfence};
use crate::copies::backup::BACKUPS;
use crate::member::handle::Replicas;
use crate::member::thread::on_own_thread;
use crate::procedures::primary::{Primary, connect};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MAX_ROUNDS: u32 = 30;
/// The pause begins after a round that was this short, or that had so few rows.
const SHORT_ROUND: Duration = Duration::from_millis(500);
const FEW_ROWS: usize = 1000;
const MAX_REPLAY_LAG: u64 = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    #[error("the embedded database: {0}")]
    Shard(#[from] ShardError),
    #[error("{0}")]
    Postgres(#[from] Problem),
    #[error("{0}")]
    Space(#[from] UpgradeError),
    #[error("a file operation failed: {0}")]
    File(#[from] io::Error),
    #[error("PostgreSQL returns other values for the table {0} than the embedded engine")]
    Different(String),
    #[error("rows change faster than they are copied")]
    Behind,
}

impl From<Interruption> for MoveError {
    fn from(reason: Interruption) -> Self {
        Self::Mirror(reason.into())
    }
}

impl MoveError {
    fn into_failure(self, database: &str, node: &str) -> Failure {
        let next = match self {
            Self::Behind | Self::Mirror(MirrorError::Interrupted(Interruption::TooManyChanges)) => {
                "try again when there are fewer writes, or add --blocking to stop them during the copy"
            }
            Self::Different(_) | Self::Mirror(MirrorError::Unsupported(_)) => {
                "--blocking copies it without tracking or comparing rows, and stops writes meanwhile"
            }
            Self::Mirror(MirrorError::Interrupted(_)) | Self::Shard(_) => "run the command again",
            _ => "correct the cause, then try again",
        };
        Failure::new(Code::Precondition, format!("{database} was not moved to PostgreSQL"))
            .because(format!("on {node}: {self}"))
            .next(format!("the embedded database continues to serve; {next}"))
    }
}

/// What the jobs of one operation share on a node.
#[derive(Default)]
pub struct Move {
    /// Present between the copy and the last round.
    source: Mutex<Option<Source>>,
    /// Set on the only node that has begun the copy. Either the fence or the rollback takes it.
    fence_permit: Arc<AtomicBool>,
    note: Mutex<String>,
}

impl Move {
    /// The progress of the current job, or its result.
    pub fn note(&self) -> String {
        self.note.lock().clone()
    }

    fn report(&self, note: impl Into<String>) {
        *self.note.lock() = note.into();
    }
}

/// One step on this node. The timeout of the step bounds its time.
pub struct MoveJob {
    pub replicas: Replicas,
    pub operation: OperationId,
    pub database: String,
    pub shared: Arc<Move>,
}

impl MoveJob {
    pub fn run(self, step: MoveStep) -> impl Future<Output = Result<(), Failure>> {
        self.shared.report("");
        on_own_thread(async move {
            let result = match step {
                MoveStep::Check { .. } => self.check().await,
                MoveStep::Copy | MoveStep::Finish => Box::pin(self.load(step)).await,
                // No fence exists or can follow, so clients need not wait for a busy writer.
                MoveStep::Unfence if self.shared.fence_permit.swap(false, Ordering::SeqCst) => {
                    Ok(())
                }
                MoveStep::Unfence => loop {
                    // Nothing else would let the app in again.
                    match async { unfence(&self.shard()?, self.operation).await }.await {
                        Ok(()) => break Ok(()),
                        Err(error) => self.shared.report(error.to_string()),
                    }
                    sleep(POLL_INTERVAL).await;
                },
            };
            result.map_err(|error| error.into_failure(&self.database, self.replicas.host.name()))
        })
    }

    fn shard(&self) -> Result<Shard, MoveError> {
        let shard = rung_storage::local_shard(&self.replicas.storage, &self.database);
        shard.map_err(|_| Interruption::Primary.into())
    }

    async fn check(&self) -> Result<(), MoveError> {
        let Ok(shard) = self.shard() else { return Ok(()) };
        let bytes = shard.snapshot().await?.file_bytes();
        Ok(check_space(bytes, &self.replicas.scratch.allocate().await.home)?)
    }

    fn target(&self) -> Option<Primary> {
        let (host, store) = (&self.replicas.host, move_target(&self.database));
        let group = group(&store, &host.control.state())?;
        host.view().primary(group).map(|(node, it)| Primary { group, node, term: it.epoch })
    }

    async fn load(&self, step: MoveStep) -> Result<(), MoveError> {
        let target = self.target().ok_or(Interruption::Primary)?;
        let scratch = self.replicas.scratch.allocate().await;
        let primary = connect(&self.replicas, target, &scratch.home)?;
        let loader = Loader { primary: &primary, scratch: &scratch.home, database: &self.database };
        let source = match step {
            MoveStep::Copy if loader.begin().await? => {
                self.shared.fence_permit.store(true, Ordering::SeqCst);
                self.shared.report("taking a snapshot");
                Source::open(self.shard()?, &self.replicas.storage.backups.spool()).await?
            }
            MoveStep::Copy => return Err(Interruption::Primary.into()),
            _ => self.shared.source.lock().take().ok_or(Interruption::Primary)?,
        };
        let tracker = source.tracker();
        // A connection to a primary that has vanished may not fail for minutes.
        let interrupted = async {
            while self.target().is_none_or(|it| it.node == target.node)
                && tracker.interruption().is_none()
            {
                sleep(POLL_INTERVAL * 4).await;
            }
            tracker.interruption().unwrap_or(Interruption::Primary)
        };
        let work = async {
            match step {
                MoveStep::Copy => self.copy(source, &loader).await,
                _ => self.finish(source, &loader).await,
            }
        };
        tokio::select! {
            result = Box::pin(work) => result,
            reason = interrupted => Err(reason.into()),
        }
    }

    async fn copy(&self, source: Source, loader: &Loader<'_>) -> Result<(), MoveError> {
        let (shared, tracker) = (&self.shared, source.tracker());
        shared.report("copying rows");
        let first = async |pipe| {
            source.write(Meter::new(pipe, shared, "copied"), |it, out| it.write_all(out)).await?;
            shared.report("building indexes, validating constraints and analyzing");
            Ok::<_, MoveError>(())
        };
        loader.execute(first).await?;
        shared.report("verifying: taking a second snapshot");
        send(&source, source.advance(true).await?, loader).await?;
        let tables: Vec<_> = tracker.user_tables().cloned().collect();
        for table in tables {
            let (name, copy) = (table.name.clone(), tracker.copy_out(&table));
            let label = format!("verifying {name}");
            shared.report(&*label);
            let rows = |pipe| {
                let meter = Meter::new(pipe, shared, &format!("{label}:"));
                source.write(meter, move |it, out| it.write_rows(&table, out))
            };
            if !loader.returns(&copy, rows).await? {
                return Err(MoveError::Different(name));
            }
        }
        for round in 1..=MAX_ROUNDS {
            let began = Instant::now();
            let rows = source.advance(false).await?;
            let count = rows.count();
            shared.report(format!("catching up: {count} changed rows in round {round}"));
            send(&source, rows, loader).await?;
            let mut is_small = count <= FEW_ROWS;
            while loader.replay_lag().await? > MAX_REPLAY_LAG {
                shared.report("waiting for the standbys");
                is_small = false;
                sleep(POLL_INTERVAL * 4).await;
            }
            if is_small || began.elapsed() <= SHORT_ROUND {
                shared.report("");
                *shared.source.lock() = Some(source);
                return Ok(());
            }
        }
        Err(MoveError::Behind)
    }

    async fn finish(&self, source: Source, loader: &Loader<'_>) -> Result<(), MoveError> {
        let rows = source.fence(self.operation, Arc::clone(&self.shared.fence_permit)).await?;
        let last = |pipe| {
            source.write(pipe, move |mirror, out| {
                mirror.write_changes(&rows, out)?;
                mirror.write_end(out)
            })
        };
        loader.execute(last).await?;
        loader.end().await?;
        let (host, name) =
            (&self.replicas.host, format!("{}-final-{}.db", self.database, self.operation));
        let dir =
            host.data.make_private_dir(BACKUPS).map_err(|it| io::Error::other(it.to_string()))?;
        source.persist(&dir, &name)?;
        self.shared.report(format!(
            "on {}, the final backup is {}",
            host.name(),
            dir.join(name).display()
        ));
        Ok(())
    }
}

async fn send(source: &Source, rows: ChangedRows, loader: &Loader<'_>) -> Result<(), MoveError> {
    loader.execute(|pipe| source.write(pipe, move |it, out| it.write_changes(&rows, out))).await
}

/// Reports how much has passed through a pipe.
struct Meter {
    pipe: io::PipeWriter,
    shared: Arc<Move>,
    label: String,
    bytes: usize,
    reported: Instant,
}

impl Meter {
    fn new(pipe: io::PipeWriter, shared: &Arc<Move>, label: &str) -> Self {
        let (shared, label) = (Arc::clone(shared), label.to_owned());
        Self { pipe, shared, label, bytes: 0, reported: Instant::now() }
    }
}

impl Write for Meter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.reported.elapsed() > PROGRESS_INTERVAL {
            self.reported = Instant::now();
            self.shared.report(format!("{} {} MB", self.label, self.bytes >> 20));
        }
        self.pipe.write(bytes).inspect(|count| self.bytes += count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
