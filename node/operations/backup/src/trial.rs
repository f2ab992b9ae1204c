//! The leader's actor for the weekly trial restore, which proves that the backups can be read.
//! What it finds damaged is uploaded again, and the next trial checks the result.

use std::time::Duration;

use rung_api::TrialRestore;
use rung_control_plane::Command;
use rung_control_plane::queries::restore::is_damage;
use rung_control_plane::state::command::BackupCommand;
use rung_control_plane::state::{BackupRecord, DatabaseRecord, StoreKind};
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, NodeId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backlog::Backlog;
use crate::peers::{self, PeerRequest};
use crate::uploader::open_bundle;
use crate::{Backups, Catalog, Coverage, Target};

const HOUR_MS: u64 = 3_600_000;
pub(crate) const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// After a restart or failover, replicas need time to serve. A trial would fail without them.
const START_DELAY: Duration = Duration::from_secs(300);
const STORE_TIMEOUT: Duration = Duration::from_secs(3600);
const MAX_PROBLEMS: usize = 16;

pub(crate) fn spec(
    backups: &Backups,
    target: &Target,
    backlog: &watch::Sender<Backlog>,
) -> ChildSpec {
    let (backups, target, backlog) = (backups.clone(), target.clone(), backlog.clone());
    ChildSpec::actor("trial-restore", move |cx| {
        cx.watch(backups.trials.subscribe(), || Message::Requested);
        cx.every(CHECK_INTERVAL, || Message::Check);
        Trial {
            backups: backups.clone(),
            target: target.clone(),
            backlog: backlog.clone(),
            started: Instant::now(),
        }
    })
}

enum Message {
    Check,
    Requested,
}

struct Trial {
    backups: Backups,
    target: Target,
    backlog: watch::Sender<Backlog>,
    started: Instant,
}

/// An hour after the setup, a day after a failure, and otherwise weekly.
fn due_ms(record: &BackupRecord) -> u64 {
    match &record.trial {
        None => record.since_ms + HOUR_MS,
        Some(trial) if trial.problems.is_empty() => trial.at_ms + WEEK_MS,
        Some(trial) => trial.at_ms + 24 * HOUR_MS,
    }
}

fn is_due(due_ms: Option<u64>, uptime: Duration) -> bool {
    uptime >= START_DELAY && due_ms.is_some_and(|it| now_ms() >= it)
}

impl Actor for Trial {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        let control = &self.backups.host.control;
        let is_due = is_due(control.state().backup.as_ref().map(due_ms), self.started.elapsed());
        let is_requested = matches!(message, Message::Requested);
        if is_due || is_requested {
            let coverage = if is_requested { Coverage::Complete } else { Coverage::Sample };
            let (revision, trial) = (self.target.revision, self.run(coverage).await);
            let command = Command::Backup(BackupCommand::RecordTrial { revision, trial });
            if control.propose(command, "", None).await.is_err() {
                tracing::warn!("the result of a trial restore was not recorded");
            }
        }
        Ok(())
    }
}

impl Trial {
    #[tracing::instrument(name = "trial_restore", skip_all)]
    async fn run(&self, coverage: Coverage) -> TrialRestore {
        let mut trial = TrialRestore { at_ms: now_ms(), ..TrialRestore::default() };
        if let Err(failure) = self.verify_configuration(&mut trial.problems).await {
            trial.problems.push(format!("the configuration: {failure}"));
        }
        let state = self.backups.host.control.state();
        for store in state.databases.values().filter(|store| !store.is_inactive()) {
            trial.stores += 1;
            match self.verify_store(store, coverage).await {
                Ok(covered) => trial.sampled |= covered == Coverage::Sample,
                Err(failure) => trial.problems.push(format!("{}: {failure}", store.name)),
            }
        }
        for volume in state.created_volumes() {
            trial.stores += 1;
            let (name, host) = (volume.store_name(), &self.backups.host);
            let node = volume.node().filter(|it| host.view().is_up(*it)).unwrap_or(host.id);
            let request =
                PeerRequest::Verify { kind: StoreKind::Volume, folder: volume.backup_folder() };
            if let Err(failure) = self.verify_on(node, &name, &request).await {
                trial.problems.push(format!("{name}: {failure}"));
            }
        }
        trial.problems.truncate(MAX_PROBLEMS);
        trial.took_ms = now_ms().saturating_sub(trial.at_ms);
        trial
    }

    /// Reads the newest catalog and the bundles of its releases, and repairs them.
    async fn verify_configuration(&self, problems: &mut Vec<String>) -> Result<(), Failure> {
        let repository = &self.target.repository;
        let mut repaired = |name: &str| {
            problems.push(format!("{name} was missing or damaged, and was uploaded again"))
        };
        // A listing would not show that the newest catalog is gone.
        let uploaded = self.backlog.borrow().uploaded.clone();
        if let Some((name, catalog)) = uploaded
            && !repository.is_intact(&name).await?
        {
            repository.put(&name, catalog.bytes.clone()).await?;
            repaired(&name);
        }
        let newest = Catalog::times(repository).await?.pop();
        let newest = newest.ok_or_else(|| Failure::new(Code::NotFound, "there is no catalog"))?;
        let catalog = Catalog::load(repository, newest).await?;
        for digest in catalog.digests() {
            let name = Catalog::bundle_name(digest);
            if repository.is_intact(&name).await? {
                continue;
            }
            match open_bundle(&self.backups, digest).await {
                Ok(file) => repository.put_reader(&name, Box::new(file)).await?,
                // A restore omits an earlier release that the cluster had lost before its upload.
                Err(_)
                    if !catalog.current_digests().contains(&digest)
                        && repository.list(&name).await?.is_empty() =>
                {
                    continue;
                }
                Err(failure) => return Err(failure),
            }
            repaired(&name);
        }
        Ok(())
    }

    /// Has a replica's node restore the store, since only such a node is sure to have its engine.
    async fn verify_store(
        &self,
        store: &DatabaseRecord,
        coverage: Coverage,
    ) -> Result<Coverage, Failure> {
        let view = self.backups.host.view();
        let node = store.shards.values().next().and_then(|shard| view.archiver(shard.group));
        let node = node.ok_or_else(|| Failure::new(Code::Unreachable, "no replica is serving"))?;
        let (kind, folder) = (store.kind, store.backup_folder());
        let request = match coverage {
            Coverage::Complete => PeerRequest::Verify { kind, folder },
            Coverage::Sample => PeerRequest::Sample { kind, folder },
        };
        self.verify_on(node, &store.name, &request).await
    }

    async fn verify_on(
        &self,
        node: NodeId,
        store: &str,
        request: &PeerRequest,
    ) -> Result<Coverage, Failure> {
        let host = &self.backups.host;
        let result = if let PeerRequest::Sample { .. } = request {
            peers::call(host, node, request, STORE_TIMEOUT).await
        } else {
            peers::call::<u64>(host, node, request, STORE_TIMEOUT).await.map(|_| Coverage::Complete)
        };
        let Err(failure) = result else { return result };
        let repair = if failure.code == Code::DataLoss {
            "the files that the bucket can read were uploaded again"
        } else if is_damage(&failure) {
            peers::broadcast(host, &PeerRequest::Repair { store: store.to_owned() }).await;
            "a new base backup was requested"
        } else {
            return Err(failure);
        };
        Err(failure.next(format!("{repair}; run `ctl backup verify` again")))
    }
}

#[test]
fn an_overdue_trial_waits_for_the_replicas_to_start() {
    assert!(!is_due(Some(0), Duration::ZERO));
    assert!(is_due(Some(0), START_DELAY));
    assert!(!is_due(Some(u64::MAX), START_DELAY));
}
