//! The jobs of restores.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_api::soft::RestoreStatus;
use rung_control_plane::State;
use rung_control_plane::state::restore::RestoreTask;
use rung_control_plane::state::words::utc;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::handle::jobs::{self, Duty, Jobs, Outcomes};
use rung_proto::{Code, Failure, OperationId};
use rung_repository::Repository;
use rung_runtime::ChildSpec;
use tokio::time::sleep;
use tracing::Instrument;

use super::{bundles, is_transient, unexpected_answer};
use crate::{Backups, RestoredPoint};

const RETRY_DELAY: Duration = Duration::from_secs(3);
const MAX_ATTEMPTS: u32 = 5;
/// Enough for an outage of at least an hour.
const MAX_OUTAGE_ATTEMPTS: u32 = 1200;

pub(super) fn spec(backups: &Backups) -> ChildSpec {
    let own = backups.clone();
    jobs::spec("restores", &backups.host, move |_| Restores(own.clone()))
}

struct Restores(Backups);

impl Jobs for Restores {
    /// An operation, and the key of its task.
    type Id = (OperationId, String);
    type Job = RestoreTask;
    type Outcome = Result<RestoredPoint, Failure>;

    fn due(&mut self, state: &State, _: &Outcomes<Self>) -> Vec<(Self::Id, Duty<RestoreTask>)> {
        let host = &self.0.host;
        let due = state.operations.values().filter_map(|operation| {
            let (task, view) = (&operation.restore_job()?.task, host.view());
            let is_taken =
                task.reports(operation.id, &view).iter().any(|(node, _)| *node != host.id);
            let is_mine = !is_taken && task.executor(state, &view) == Some(host.id);
            Some((
                (operation.id, task.key()),
                if is_mine { Duty::Run(task.clone()) } else { Duty::Wait },
            ))
        });
        due.collect()
    }

    fn start(
        &mut self,
        id: &Self::Id,
        task: RestoreTask,
    ) -> BoxFuture<'static, Option<Self::Outcome>> {
        let (backups, operation) = (self.0.clone(), id.0);
        let span = tracing::info_span!("restore", %operation, job = id.1);
        async move { run(&backups, operation, &task).await }.instrument(span).boxed()
    }

    fn report(&self, outcomes: &Outcomes<Self>) {
        let reports =
            Vec::from_iter(outcomes.iter().map(|((operation, key), outcome)| RestoreStatus {
                operation: *operation,
                store: key.clone(),
                outcome:
                    outcome.as_ref().map(|it| it.as_ref().map(|it| it.at_ms).map_err(Clone::clone)),
                note: outcome.as_ref().and_then(|it| it.as_ref().ok()?.note.clone()),
            }));
        let soft = &self.0.host.soft;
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
