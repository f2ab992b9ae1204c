//! Runs one job for each import whose primary is on this node. It stores nothing.

use std::collections::BTreeMap;

use rung_proto::{Failure, GroupId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tracing::Instrument;

use super::job::Job;
use crate::member::Member;
use crate::member::handle::{Replicas, databases};
use crate::member::thread::on_own_thread;

/// The actor `postgres-imports`.
pub fn spec(replicas: &Replicas) -> ChildSpec {
    let replicas = replicas.clone();
    let create = move |cx: &Context<Message>| {
        cx.watch(replicas.host.control.watch_state(), || Message::Reconcile);
        cx.watch(replicas.snapshots.subscribe(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        Importer { replicas: replicas.clone(), jobs: BTreeMap::new() }
    };
    ChildSpec::actor("postgres-imports", create).never_give_up()
}

enum Message {
    Reconcile,
    /// A job fails only if it panics or gets no thread.
    Ended(Result<(), Failure>),
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobId {
    group: GroupId,
    term: u64,
    step: u64,
}

struct Running(AbortHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Importer {
    replicas: Replicas,
    jobs: BTreeMap<JobId, Running>,
}

impl Actor for Importer {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Reconcile => self.reconcile(cx),
            Message::Ended(result) => result?,
        }
        Ok(())
    }
}

impl Importer {
    fn reconcile(&mut self, cx: &Context<Message>) {
        let (state, mut former) =
            (self.replicas.host.control.state(), std::mem::take(&mut self.jobs));
        for (database, shard) in databases(&state) {
            let Some(record) = database.postgres.import.as_deref().filter(|it| it.is_active())
            else {
                continue;
            };
            let Some(member) = self.replicas.member(shard.group).filter(Member::is_primary) else {
                continue;
            };
            let id = JobId { group: shard.group, term: member.term_number(), step: record.step };
            let running = former.remove(&id).unwrap_or_else(|| {
                let job = Job {
                    replicas: self.replicas.clone(),
                    database: database.name.clone(),
                    home: member.home,
                    record: record.clone(),
                    was_recovered: record.groups != database.groups(),
                    progress: watch::Sender::default(),
                };
                self.replicas.imports.send_modify(|all| {
                    all.retain(|_, progress| progress.has_changed().is_ok());
                    all.insert(job.database.clone(), job.progress.subscribe());
                });
                let span = tracing::info_span!("db_import", database = job.database, phase = %record.phase);
                let work = on_own_thread(Box::pin(job.run().instrument(span)));
                Running(cx.pipe(async { Message::Ended(work.await) }))
            });
            self.jobs.insert(id, running);
        }
    }
}
