//! The actor of one run: a build, a release command, a cron job or a console.
//!
//! A run starts its process at most once. The leader commits the start for one incarnation of one
//! node, and within that incarnation the run's [`Slot`] outlives crashes of the actor.

mod attach;
mod build;
mod build_queue;
mod execution;
mod release;
mod slots;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rung_proto::run::{RunOutcome, RunPhase, RunResult};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tracing::Instrument;

use crate::instance::{Goal, InstanceSpec, off_thread};
use crate::role::Shared;
pub(crate) use attach::attach;
pub(crate) use build::Builder;
pub(crate) use slots::Runs;
use slots::Slot;

const KILL_POLL: Duration = Duration::from_millis(10);

enum RunMessage {
    Ended(RunResult),
}

struct Run {
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    slot: Arc<Slot>,
    goal: watch::Receiver<Goal>,
    execution: Option<AbortHandle>,
}

/// The actor `run:APP.ID`. It finishes when the run has ended.
pub(crate) fn actor(
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    goal: watch::Receiver<Goal>,
) -> ChildSpec {
    let (name, slot) = (format!("run:{}.{}", spec.app, spec.id), shared.runs.list(&spec));
    let create = move |_: &Context<RunMessage>| Run {
        shared: Arc::clone(&shared),
        spec: Arc::clone(&spec),
        slot: Arc::clone(&slot),
        goal: goal.clone(),
        execution: None,
    };
    ChildSpec::actor(name, create).transient().never_give_up()
}

impl Actor for Run {
    type Message = RunMessage;

    async fn started(&mut self, cx: &Context<RunMessage>) -> TaskResult {
        match self.slot.phase() {
            RunPhase::Preparing | RunPhase::Ready => {
                let (shared, spec) = (Arc::clone(&self.shared), Arc::clone(&self.spec));
                let span = tracing::info_span!("run", app = spec.app, id = %spec.id);
                let work =
                    execution::execute(shared, spec, Arc::clone(&self.slot), self.goal.clone());
                self.execution = Some(cx.pipe(work.map(RunMessage::Ended).instrument(span)));
            }
            RunPhase::Running => {
                let why = "its supervising actor crashed, and its processes were killed";
                cx.notify(RunMessage::Ended(RunResult::new(RunOutcome::Lost, why)));
            }
            RunPhase::Ended(_) => cx.finish(),
        }
        Ok(())
    }

    async fn handle(&mut self, message: RunMessage, cx: &Context<RunMessage>) -> TaskResult {
        let RunMessage::Ended(result) = message;
        self.kill_processes().await;
        let (app, id, outcome) = (&self.spec.app, self.spec.id, &result.outcome);
        tracing::info!(%app, %id, %outcome, "a run finished");
        self.shared.runs.set_phase(&self.slot, RunPhase::Ended(result));
        cx.finish();
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<RunMessage>) {
        if let Some(execution) = self.execution.take() {
            execution.abort();
        }
        self.kill_processes().await;
        self.shared.tidy(self.spec.id).await;
    }
}

impl Run {
    async fn kill_processes(&self) {
        loop {
            let (shared, id) = (Arc::clone(&self.shared), self.spec.id);
            if !off_thread(move || shared.sessions.get(id).is_some_and(|it| it.end())).await {
                return;
            }
            tokio::time::sleep(KILL_POLL).await;
        }
    }
}
