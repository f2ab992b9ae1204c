//! Runs one job for each import whose primary is on this node.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_control_plane::State;
use rung_host::handle::jobs::{self, Duty, Jobs, Message, Outcomes};
use rung_proto::GroupId;
use rung_runtime::ChildSpec;
use tokio::sync::watch;
use tracing::Instrument;

use super::job::Job;
use crate::member::Member;
use crate::member::handle::{Replicas, databases};
use crate::member::thread::on_own_thread;

/// The actor `postgres-imports`.
pub fn spec(replicas: &Replicas) -> ChildSpec {
    let own = replicas.clone();
    jobs::spec("postgres-imports", &replicas.host, move |cx| {
        cx.watch(own.snapshots.subscribe(), || Message::Reconcile);
        Imports(own.clone())
    })
}

struct Imports(Replicas);

impl Jobs for Imports {
    /// The group, the term of its primary, and the step of the import.
    type Id = (GroupId, u64, u64);
    type Job = Job;
    type Outcome = ();

    const POLLS: bool = false;

    fn due(&mut self, state: &State, _: &Outcomes<Self>) -> Vec<(Self::Id, Duty<Job>)> {
        let due = databases(state).filter_map(|(database, shard)| {
            let record = database.postgres.import.as_deref().filter(|it| it.is_active())?;
            let member = self.0.member(shard.group).filter(Member::is_primary)?;
            let id = (shard.group, member.term_number(), record.step);
            let job = Job {
                replicas: self.0.clone(),
                database: database.name.clone(),
                home: member.home,
                record: record.clone(),
                was_recovered: record.groups != database.groups(),
                progress: watch::Sender::default(),
            };
            Some((id, Duty::Run(job)))
        });
        due.collect()
    }

    fn start(&mut self, _: &Self::Id, job: Job) -> BoxFuture<'static, Option<()>> {
        self.0.imports.send_modify(|all| {
            all.retain(|_, progress| progress.has_changed().is_ok());
            all.insert(job.database.clone(), job.progress.subscribe());
        });
        let span =
            tracing::info_span!("db_import", database = job.database, phase = %job.record.phase);
        // It fails only if it panics or gets no thread.
        let log = |failure: &_| tracing::error!(role = "db", %failure, "an import was interrupted");
        on_own_thread(Box::pin(job.run().instrument(span)))
            .map(move |it| it.inspect_err(log).ok())
            .boxed()
    }
}
