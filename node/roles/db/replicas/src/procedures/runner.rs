//! Runs this node's jobs of upgrades, role changes, shard changes and moves to PostgreSQL.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_api::soft::RestoreStatus;
use rung_control_plane::State;
use rung_control_plane::queries::databases::postgres::upgrade::JobId;
use rung_control_plane::state::database_upgrades::DatabaseJob;
use rung_host::handle::jobs::{self, Duty, Jobs, Outcomes};
use rung_proto::{Failure, OperationId};
use rung_runtime::ChildSpec;
use tracing::Instrument;

use super::migrate::online::{Move, MoveJob};
use super::{citus, role_change, upgrade};
use crate::member::handle::Replicas;

pub fn spec(replicas: &Replicas) -> ChildSpec {
    let own = replicas.clone();
    jobs::spec("postgres-upgrades", &replicas.host, move |_| DatabaseJobs {
        replicas: own.clone(),
        moves: BTreeMap::new(),
    })
}

struct DatabaseJobs {
    replicas: Replicas,
    moves: BTreeMap<OperationId, Arc<Move>>,
}

impl Jobs for DatabaseJobs {
    type Id = JobId;
    type Job = DatabaseJob;
    type Outcome = Result<(), Failure>;

    fn due(&mut self, state: &State, ended: &Outcomes<Self>) -> Vec<(JobId, Duty<DatabaseJob>)> {
        for ended in self.moves.extract_if(.., |id, _| !state.is_running(*id)) {
            // It may delete a large file.
            tokio::task::spawn_blocking(|| drop(ended));
        }
        let host = &self.replicas.host;
        let due = state.operations.values().filter_map(|operation| operation.upgrade_job());
        let duty = |id, job: &DatabaseJob| match job.executor(state, &host.view()) {
            Some(node) if node == host.id => Duty::Run(job.clone()),
            Some(_) if ended.get(&id) != Some(&Some(Ok(()))) => Duty::Abort,
            _ => Duty::Wait,
        };
        due.map(|(id, job)| (id, duty(id, job))).collect()
    }

    fn start(
        &mut self,
        &id: &JobId,
        job: DatabaseJob,
    ) -> BoxFuture<'static, Option<Self::Outcome>> {
        let (replicas, operation) = (self.replicas.clone(), id.operation);
        let span = tracing::info_span!("db_upgrade", %operation, ?job);
        let work = match job {
            DatabaseJob::Upgrade(job) => upgrade::run(replicas, id, job).boxed(),
            DatabaseJob::Role { store, name, change } => {
                role_change::run(replicas, store, name, change).boxed()
            }
            DatabaseJob::Citus { store, job } => {
                async move { citus::jobs::run(&replicas, &store, &job).await }.boxed()
            }
            DatabaseJob::Move { store: database, step } => {
                let shared = Arc::clone(self.moves.entry(operation).or_default());
                MoveJob { replicas, operation, database, shared }.run(step).boxed()
            }
        };
        work.map(Some).instrument(span).boxed()
    }

    fn report(&self, outcomes: &Outcomes<Self>) {
        let reports = Vec::from_iter(outcomes.iter().map(|(id, outcome)| RestoreStatus {
            note: self.moves.get(&id.operation).map(|it| it.note()).filter(|it| !it.is_empty()),
            ..id.report(outcome.clone().map(|it| it.map(|()| 0)))
        }));
        let soft = &self.replicas.host.soft;
        if soft.mine().database_upgrades != reports {
            soft.update(|mine| mine.database_upgrades = reports);
        }
    }
}
