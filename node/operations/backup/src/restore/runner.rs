//! The actor that carries out this node's jobs of restores, and reports their outcomes.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::soft::RestoreStatus;
use rung_control_plane::state::restore::RestoreTask;
use rung_control_plane::state::words::utc;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_proto::{Code, Failure, OperationId};
use rung_repository::Repository;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tracing::Instrument;

use super::{bundles, is_transient, unexpected_answer};
use crate::{Backups, RestoredPoint};

/// How often the executor of a waiting job is determined.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(3);
const MAX_ATTEMPTS: u32 = 5;
/// Enough for an outage of at least an hour.
const MAX_OUTAGE_ATTEMPTS: u32 = 1200;

pub(super) fn spec(backups: &Backups) -> ChildSpec {
    let backups = backups.clone();
    let create = move |cx: &Context<Message>| {
        cx.watch(backups.host.control.watch_state(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        let poll = cx.timer(|| Message::Reconcile);
        Runner { backups: backups.clone(), jobs: BTreeMap::new(), poll }
    };
    ChildSpec::actor("restores", create).never_give_up()
}

/// An operation, and the key of its task.
type JobId = (OperationId, String);

enum Message {
    Reconcile,
    /// Without an outcome, the job is left to whichever node is its executor now.
    Ended(JobId, Option<Result<RestoredPoint, Failure>>),
}

struct Job {
    task: AbortHandle,
    outcome: Option<Result<u64, Failure>>,
    note: Option<String>,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Runner {
    backups: Backups,
    jobs: BTreeMap<JobId, Job>,
    poll: Timer,
}

impl Actor for Runner {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Reconcile => self.reconcile(cx),
            Message::Ended(id, None) => {
                self.jobs.remove(&id);
                self.poll.set(RETRY_DELAY);
            }
            Message::Ended(id, Some(outcome)) => {
                if let Some(job) = self.jobs.get_mut(&id) {
                    job.note = outcome.as_ref().ok().and_then(|it| it.note.clone());
                    job.outcome = Some(outcome.map(|it| it.at_ms));
                }
            }
        }
        self.publish();
        Ok(())
    }
}

impl Runner {
    fn reconcile(&mut self, cx: &Context<Message>) {
        let (host, state) = (&self.backups.host, self.backups.host.control.state());
        let wanted = state.operations.values().filter_map(|operation| {
            let task = &operation.restore_job()?.task;
            Some(((operation.id, task.key()), task))
        });
        let mut wanted: BTreeMap<JobId, &RestoreTask> = wanted.collect();
        self.jobs.retain(|id, _| wanted.remove(id).is_some());
        if wanted.is_empty() {
            return;
        }
        self.poll.set(POLL_INTERVAL);
        let view = host.view();
        for (id, task) in wanted {
            let is_taken = task.reports(id.0, &view).iter().any(|(node, _)| *node != host.id);
            if is_taken || task.executor(&state, &view) != Some(host.id) {
                continue;
            }
            let span = tracing::info_span!("restore", operation = %id.0, job = id.1);
            let (backups, task, ended) = (self.backups.clone(), task.clone(), id.clone());
            let work = async move {
                let outcome = run(&backups, ended.0, &task).await;
                Message::Ended(ended, outcome)
            };
            let task = cx.pipe(work.instrument(span));
            self.jobs.insert(id, Job { task, outcome: None, note: None });
        }
    }

    fn publish(&self) {
        let report = |((operation, key), job): (&JobId, &Job)| RestoreStatus {
            operation: *operation,
            store: key.clone(),
            outcome: job.outcome.clone(),
            note: job.note.clone(),
        };
        let reports: Vec<RestoreStatus> = self.jobs.iter().map(report).collect();
        let soft = &self.backups.host.soft;
        if soft.mine().restores != reports {
            soft.update(|mine| mine.restores = reports);
        }
    }
}

async fn run(
    backups: &Backups,
    operation: OperationId,
    task: &RestoreTask,
) -> Option<Result<RestoredPoint, Failure>> {
    let (host, key) = (&backups.host, task.key());
    let (mut attempts, mut outage_attempts) = (0, 0);
    let groups = || host.control.state().databases.get(&key).map(|store| store.groups());
    let replaced = groups();
    loop {
        let request = LeaderRequest::RestoreSource { operation, key: key.clone() };
        let source = match host.ask_leader(&request).await {
            Ok(LeaderAnswer::RestoreSource(source)) => source?,
            Ok(_) => return Some(Err(unexpected_answer())),
            Err(failure) => return (!is_transient(&failure)).then_some(Err(failure)),
        };
        let attempt = async {
            let repository = Repository::open(&source.target, &source.secrets).await?;
            execute(backups, &repository, task).await
        };
        let failure = match Box::pin(attempt).await {
            Ok(point) => return Some(Ok(point)),
            Err(failure) => failure,
        };
        tracing::warn!(job = key, %failure, "a step of a restore failed");
        // After the switch, another attempt would discard what clients have written since.
        if failure.code == Code::OutcomeUnknown && groups() != replaced {
            return Some(Err(failure));
        }
        let is_outage = match failure.code {
            Code::Unreachable | Code::Overloaded => true,
            // A share that is not mounted looks like missing files or a failed disk.
            Code::NotFound | Code::DiskFailed => {
                Repository::open(&source.target, &source.secrets).await.is_err()
            }
            _ => false,
        };
        if is_outage {
            outage_attempts += 1;
        } else {
            attempts += 1;
        }
        // A store reports an election, or a change of its members, as a failed precondition.
        let may_pass = is_outage
            || is_transient(&failure)
            || matches!(failure.code, Code::Internal | Code::Precondition);
        if may_pass {
            sleep(RETRY_DELAY).await;
        }
        if task.executor(&host.control.state(), &host.view()) != Some(host.id) {
            return None;
        }
        if !may_pass || attempts == MAX_ATTEMPTS || outage_attempts == MAX_OUTAGE_ATTEMPTS {
            return Some(Err(failure));
        }
    }
}

async fn execute(
    backups: &Backups,
    repository: &Repository,
    task: &RestoreTask,
) -> Result<RestoredPoint, Failure> {
    match task {
        RestoreTask::Bundles(digests) => {
            bundles::fetch_all(backups, repository, digests).await.map(|()| 0.into())
        }
        RestoreTask::Verify(point) => {
            let restorer = backups.restorer(point.kind)?;
            restorer.verify(repository.folder(&point.folder), point.at_ms).await.map(Into::into)
        }
        RestoreTask::Store(point) => {
            let (restorer, folder) =
                (backups.restorer(point.kind)?, repository.folder(&point.folder));
            if restorer.ranges(folder.clone()).await?.is_empty() {
                let what = format!("the backup of {} is missing", point.store);
                return Err(Failure::new(Code::ArchiveUnusable, what));
            }
            let restored = restorer.restore(folder, point.at_ms, &point.store).await?;
            let (as_of, note) = (utc(restored.at_ms), restored.note.as_deref());
            tracing::info!(store = point.store, as_of, note, "restored a store");
            Ok(restored)
        }
    }
}
