//! Archives of databases: who writes them, from what, and the way back.
//!
//! A replica writes the archive of a database, so that neither a base nor the entries
//! cost the primary anything; where there is none the primary does. Any copy could, and
//! two at once do no harm: what is applied is the same everywhere. The log of every copy
//! keeps what is not archived, up to a bound, so that who goes on has it.

mod archiver;
mod restore;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rung_api::ArchiveSetting;
use rung_pages::archive::ArchiveId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_shard::Shard;

use self::archiver::{Archiver, StepError};
use crate::local::replicas::shard_of;
use crate::local::replicas::{ReplicaRecord, Storage};
use crate::supervisor::work::Uninterrupted;

pub use restore::{content, restore};

/// How often new entries are archived. It bounds what a disaster can lose.
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Where the files of a shard are in the directory of its database's archive.
fn shard_dir(dir: &Path, shard: u32) -> PathBuf {
    dir.join(format!("shard-{shard}"))
}

/// The actor that writes the archive of an open replica.
pub fn spec(
    storage: &Storage,
    record: &ReplicaRecord,
    shard: &Shard,
    setting: &ArchiveSetting,
) -> ChildSpec {
    let (storage, record) = (storage.clone(), record.clone());
    let (shard, setting) = (shard.clone(), setting.clone());
    let create = move |cx: &Context<ArchiveMessage>| {
        cx.notify(ArchiveMessage::Step);
        ArchiveActor {
            storage: storage.clone(),
            record: record.clone(),
            shard: shard.clone(),
            setting: setting.clone(),
            archiver: None,
            work: Uninterrupted::default(),
            next_step: cx.timer(|| ArchiveMessage::Step),
        }
    };
    ChildSpec::actor("archiver", create).never_give_up()
}

enum ArchiveMessage {
    Step,
}

struct ArchiveActor {
    storage: Storage,
    record: ReplicaRecord,
    shard: Shard,
    setting: ArchiveSetting,
    /// `None` before the first step and after an error.
    archiver: Option<Archiver>,
    /// Keeps a successor from writing the same files as a step that is still running.
    work: Uninterrupted,
    next_step: Timer,
}

impl Actor for ArchiveActor {
    type Message = ArchiveMessage;

    const CLEANUP_TIMEOUT: Duration = crate::local::lifecycle::STOP_TIMEOUT;

    async fn handle(
        &mut self,
        ArchiveMessage::Step: ArchiveMessage,
        _: &Context<ArchiveMessage>,
    ) -> TaskResult {
        let (host, ReplicaRecord { group, shard: number, .. }) = (&self.storage.host, &self.record);
        let state = host.control.state();
        let origin = shard_of(&self.record, &state).and_then(|it| it.origin).unwrap_or(*group);
        let id = ArchiveId::of(&format!("{:?} {origin} {number}", state.cluster.id));
        let writer = format!("{}x{}", host.name(), host.incarnation.0);
        let (archiver, shard) = (self.archiver.take(), self.shard.clone());
        let (setting, group, number) = (self.setting.clone(), *group, *number);
        let (host, database) = (Arc::clone(host), self.record.database.clone());
        let step = self.work.run(async move {
            let archiver = match archiver {
                Some(archiver) => archiver,
                None => {
                    let open = || Archiver::open(setting.clone(), number, id, writer.clone());
                    let mut archiver = open().await?;
                    if archiver.has_diverged(&shard).await? {
                        archiver.set_aside(number).await?;
                        host.report_diverged_backup(&database);
                        archiver = open().await?;
                    }
                    archiver.enter_generation(&shard).await?
                }
            };
            archiver.step(&shard).await
        });
        match step.await? {
            Ok(archiver) => {
                self.storage.archives.send_modify(|all| drop(all.insert(group, archiver.status())));
                self.archiver = Some(archiver);
                self.next_step.set(INTERVAL);
            }
            Err(error) => {
                self.report(&error);
                self.next_step.set(RETRY_DELAY);
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<ArchiveMessage>) {
        self.work.finish().await;
        if let Some(archiver) = self.archiver.take() {
            archiver.end().await;
        }
    }
}

impl ArchiveActor {
    fn report(&self, error: &StepError) {
        let (database, problem) = (&self.record.database, Some(error.to_string()));
        self.storage.archives.send_modify(|all| {
            let status = all.entry(self.record.group).or_default();
            if status.problem != problem {
                tracing::error!(role = "db", database, problem, "an archive cannot be written");
            }
            (status.dir, status.problem) = (self.setting.dir.clone(), problem);
        });
    }
}

impl Drop for ArchiveActor {
    fn drop(&mut self) {
        self.storage.archives.send_modify(|all| drop(all.remove(&self.record.group)));
    }
}
