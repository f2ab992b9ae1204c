//! The actor that runs this node's share of the jobs in the control state, such as the steps of a
//! restore, an upgrade or an import.
//!
//! It stores nothing. After a crash or a failover, a job starts again on its executor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rung_control_plane::State;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::AbortHandle;

use super::host::Host;

/// How often the executors are determined while a job is due.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a job that ended without an outcome waits, unless the control state changes.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// One kind of job.
pub trait Jobs: Send + 'static {
    type Id: Ord + Clone + Send;
    /// What a job needs to start.
    type Job;
    type Outcome: Send;

    /// Whether executors can change without an event that the runner has subscribed to.
    const POLLS: bool = true;

    /// The jobs that the cluster waits for. All others are aborted and forgotten.
    fn due(&mut self, state: &State, ended: &Outcomes<Self>) -> Vec<(Self::Id, Duty<Self::Job>)>;

    /// Without an outcome, the job is left to whichever node is its executor then.
    fn start(&mut self, id: &Self::Id, job: Self::Job)
    -> BoxFuture<'static, Option<Self::Outcome>>;

    /// Publishes the progress.
    fn report(&self, _outcomes: &Outcomes<Self>) {}
}

/// The jobs that this node has started. `None` while one runs.
pub type Outcomes<J> = BTreeMap<<J as Jobs>::Id, Option<<J as Jobs>::Outcome>>;

/// What this node does about a job that is due.
pub enum Duty<J> {
    /// Starts it, unless it has already.
    Run(J),
    /// Does not start it, but lets it continue and retains its outcome.
    Wait,
    Abort,
}

pub enum Message<J: Jobs> {
    Reconcile,
    Ended(J::Id, Option<J::Outcome>),
}

/// The runner of the jobs that `create` returns. `create` may subscribe to further events.
pub fn spec<J: Jobs>(
    name: &str,
    host: &Arc<Host>,
    create: impl Fn(&Context<Message<J>>) -> J + Send + Sync + 'static,
) -> ChildSpec {
    let host = Arc::clone(host);
    let create = move |cx: &Context<Message<J>>| {
        cx.watch(host.control.watch_state(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        let (host, poll) = (Arc::clone(&host), cx.timer(|| Message::Reconcile));
        Runner { host, jobs: create(cx), outcomes: BTreeMap::new(), tasks: BTreeMap::new(), poll }
    };
    ChildSpec::actor(name, create).never_give_up()
}

struct Runner<J: Jobs> {
    host: Arc<Host>,
    jobs: J,
    outcomes: Outcomes<J>,
    tasks: BTreeMap<J::Id, AbortHandle>,
    poll: Timer,
}

impl<J: Jobs> Actor for Runner<J> {
    type Message = Message<J>;

    async fn handle(&mut self, message: Message<J>, cx: &Context<Message<J>>) -> TaskResult {
        match message {
            Message::Reconcile => self.reconcile(cx),
            Message::Ended(id, None) => {
                self.tasks.remove(&id).inspect(AbortHandle::abort);
                self.outcomes.remove(&id);
                self.poll.set(RETRY_DELAY);
            }
            Message::Ended(id, outcome) => {
                _ = self.outcomes.entry(id).and_modify(|it| *it = outcome)
            }
        }
        self.jobs.report(&self.outcomes);
        Ok(())
    }
}

impl<J: Jobs> Runner<J> {
    fn reconcile(&mut self, cx: &Context<Message<J>>) {
        let mut due =
            BTreeMap::from_iter(self.jobs.due(&self.host.control.state(), &self.outcomes));
        if J::POLLS && !due.is_empty() {
            self.poll.set(POLL_INTERVAL);
        }
        due.retain(|_, duty| !matches!(duty, Duty::Abort));
        self.tasks.extract_if(.., |id, _| !due.contains_key(id)).for_each(|(_, task)| task.abort());
        self.outcomes.retain(|id, _| due.remove(id).is_some());
        for (id, duty) in due {
            let Duty::Run(job) = duty else { continue };
            let (work, ended) = (self.jobs.start(&id, job), id.clone());
            self.tasks.insert(id.clone(), cx.pipe(async { Message::Ended(ended, work.await) }));
            self.outcomes.insert(id, None);
        }
    }
}
