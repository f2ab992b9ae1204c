//! The actor that runs this node's jobs of major version upgrades, shard changes and moves to
//! PostgreSQL, and reports their outcomes.
//!
//! It stores nothing. After a crash or a failover, a job starts again on its executor.

pub(crate) mod job;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rung_api::soft::RestoreStatus;
use rung_control_plane::queries::databases::postgres::upgrade::JobId;
use rung_control_plane::state::database_upgrades::UpgradeJob;
use rung_proto::{Failure, OperationId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::AbortHandle;
use tracing::Instrument;

use crate::member::handle::Replicas;
use crate::procedures::migrate::online::{Move, MoveJob};

/// How often the executors are determined while an upgrade waits for a job.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn spec(replicas: &Replicas) -> ChildSpec {
    let replicas = replicas.clone();
    let create = move |cx: &Context<Message>| {
        cx.watch(replicas.host.control.watch_state(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        let poll = cx.timer(|| Message::Reconcile);
        Runner { replicas: replicas.clone(), jobs: BTreeMap::new(), moves: BTreeMap::new(), poll }
    };
    ChildSpec::actor("postgres-upgrades", create).never_give_up()
}

enum Message {
    Reconcile,
    Ended(JobId, Result<(), Failure>),
}

struct Job {
    task: AbortHandle,
    outcome: Option<Result<(), Failure>>,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Runner {
    replicas: Replicas,
    jobs: BTreeMap<JobId, Job>,
    moves: BTreeMap<OperationId, Arc<Move>>,
    poll: Timer,
}

impl Actor for Runner {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Reconcile => self.reconcile(cx),
            Message::Ended(id, outcome) => {
                self.jobs.entry(id).and_modify(|job| job.outcome = Some(outcome));
            }
        }
        let report = |(id, job): (&JobId, &Job)| RestoreStatus {
            note: self.moves.get(&id.operation).map(|it| it.note()).filter(|it| !it.is_empty()),
            ..id.report(job.outcome.clone().map(|it| it.map(|()| 0)))
        };
        let reports: Vec<_> = self.jobs.iter().map(report).collect();
        let soft = &self.replicas.host.soft;
        if soft.mine().database_upgrades != reports {
            soft.update(|mine| mine.database_upgrades = reports);
        }
        Ok(())
    }
}

impl Runner {
    fn reconcile(&mut self, cx: &Context<Message>) {
        let host = &self.replicas.host;
        let state = host.control.state();
        let wanted = state.operations.values().filter_map(|operation| operation.upgrade_job());
        let wanted: BTreeMap<JobId, &UpgradeJob> = wanted.collect();
        self.jobs.retain(|id, _| wanted.contains_key(id));
        for ended in self.moves.extract_if(.., |id, _| !state.is_running(*id)) {
            // It may delete a large file.
            tokio::task::spawn_blocking(|| drop(ended));
        }
        if wanted.is_empty() {
            return;
        }
        self.poll.set(POLL_INTERVAL);
        let view = host.view();
        for (id, job) in wanted {
            let has_succeeded =
                self.jobs.get(&id).is_some_and(|it| matches!(it.outcome, Some(Ok(()))));
            match job.executor(&state, &view) {
                Some(node) if node == host.id && !self.jobs.contains_key(&id) => {
                    let span = tracing::info_span!("db_upgrade", operation = %id.operation, ?job);
                    let (replicas, operation) = (self.replicas.clone(), id.operation);
                    let work = match job.clone() {
                        UpgradeJob::Move { store: database, step } => {
                            let shared = Arc::clone(self.moves.entry(operation).or_default());
                            MoveJob { replicas, operation, database, shared }.run(step).boxed()
                        }
                        job => job::run(replicas, id, job).boxed(),
                    };
                    let work = async move { Message::Ended(id, work.await) };
                    let task = cx.pipe(work.instrument(span));
                    self.jobs.insert(id, Job { task, outcome: None });
                }
                Some(node) if node != host.id && !has_succeeded => _ = self.jobs.remove(&id),
                _ => {}
            }
        }
    }
}
