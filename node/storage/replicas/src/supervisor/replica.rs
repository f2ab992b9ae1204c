//! The actor of one replica. It decides the order of the steps, and retries those that fail.

use std::sync::Arc;
use std::time::Duration;

use rung_consensus::{ChangeError, Group};
use rung_control_plane::decisions::databases::MemberStep;
use rung_proto::Failure;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Instrument;

use super::placement::Placement;
use super::work::Panicked;
use super::{INTERVAL, Observed};

const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(10);

/// The steps in the life of a replica. A crash can cancel each at any `await`, so what is not
/// cancel safe runs in an [`Uninterrupted`](super::work::Uninterrupted) that `close` awaits.
pub trait Replica: Send + 'static {
    const STOP_TIMEOUT: Duration;
    /// How long a failed step delays all but `follow`. The next pass retries in any case.
    const RETRY_DELAY: Duration;

    /// Deletes what earlier groups have left. A failure does not prevent the other steps.
    fn prune(&mut self, _now: &Observed) -> impl Step<()> {
        async { Ok(()) }
    }

    /// Seals the replica for a new generation, founds that generation, or reopens the replica after
    /// a failure. Returns whether its placement must wait.
    fn recover(&mut self, now: &Observed, cx: &Context<Reconcile>) -> impl Step<bool>;

    fn placement(&mut self, now: &Observed) -> Option<Placement>;

    /// Opens the replica. With `founds`, it creates its group.
    fn open(&mut self, founds: bool, now: &Observed, cx: &Context<Reconcile>) -> impl Step<()>;

    /// Closes the replica, and deletes its log and its files.
    fn delete(&mut self, now: &Observed) -> impl Step<()>;

    /// Runs the work of an open replica: membership changes, its archiver and its uploader.
    fn follow(&mut self, now: &Observed, cx: &Context<Reconcile>) -> Next;

    /// Closes the replica when its actor stops. The files and the log stay.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

pub trait Step<T>: Future<Output = Result<T, StepError>> + Send {}

impl<T, F: Future<Output = Result<T, StepError>> + Send> Step<T> for F {}

#[derive(Debug, thiserror::Error)]
pub enum StepError {
    #[error("{0}")]
    Retry(Box<dyn std::error::Error + Send + Sync>),
    /// The actor restarts, and so reopens the replica.
    #[error("{0}")]
    Crash(Box<dyn std::error::Error + Send + Sync>),
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> Self {
        Self::Retry(failure.into())
    }
}

impl From<Panicked> for StepError {
    fn from(panic: Panicked) -> Self {
        Self::Crash(panic.into())
    }
}

/// When a replica needs its next pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Next {
    OnChange,
    Soon,
    /// Nothing is left of it.
    Never,
}

pub struct Reconcile;

pub(super) fn spec<R: Replica>(
    name: &str,
    observed: watch::Receiver<Arc<Observed>>,
    wake: watch::Sender<()>,
    create: impl Fn(&watch::Sender<()>, &Context<Reconcile>) -> R + Send + Sync + 'static,
) -> ChildSpec {
    let own_name = name.to_owned();
    let create = move |cx: &Context<Reconcile>| {
        cx.watch(wake.subscribe(), || Reconcile);
        cx.notify(Reconcile);
        let (name, observed, recheck) =
            (own_name.clone(), observed.clone(), cx.timer(|| Reconcile));
        ReplicaActor { replica: create(&wake, cx), name, observed, recheck, failure: None }
    };
    ChildSpec::actor(name, create).transient().never_give_up()
}

struct ReplicaActor<R> {
    replica: R,
    name: String,
    observed: watch::Receiver<Arc<Observed>>,
    /// Set while work is in progress or waits for a retry.
    recheck: Timer,
    /// Why the last pass failed, and when to retry.
    failure: Option<(String, Instant)>,
}

impl<R: Replica> Actor for ReplicaActor<R> {
    type Message = Reconcile;

    const CLEANUP_TIMEOUT: Duration = R::STOP_TIMEOUT;

    async fn handle(&mut self, _: Reconcile, cx: &Context<Reconcile>) -> TaskResult {
        if !self.awaits_retry() {
            let span = tracing::info_span!("replica", name = self.name);
            let error = match self.change(cx).instrument(span).await {
                Err(StepError::Crash(error)) => return Err(error),
                result => result.err().map(|error| error.to_string()),
            };
            if error.is_some() && error.as_ref() != self.failure.as_ref().map(|it| &it.0) {
                tracing::error!(
                    role = "db",
                    replica = self.name,
                    error,
                    "a replica operation failed"
                );
            }
            self.failure = error.map(|error| (error, Instant::now() + R::RETRY_DELAY));
        }
        let now = Arc::clone(&self.observed.borrow());
        match (self.replica.follow(&now, cx), self.awaits_retry()) {
            (Next::OnChange, false) => {}
            (Next::Never, false) => cx.finish(),
            _ => self.recheck.set_at_most(INTERVAL),
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Reconcile>) {
        self.replica.close().await;
    }
}

impl<R: Replica> ReplicaActor<R> {
    fn awaits_retry(&self) -> bool {
        self.failure.as_ref().is_some_and(|(_, retry_at)| Instant::now() < *retry_at)
    }

    async fn change(&mut self, cx: &Context<Reconcile>) -> Result<(), StepError> {
        let (replica, now) = (&mut self.replica, Arc::clone(&self.observed.borrow()));
        let pruned = replica.prune(&now).await;
        if matches!(pruned, Err(StepError::Crash(_))) || replica.recover(&now, cx).await? {
            return pruned;
        }
        match replica.placement(&now) {
            Some(Placement::Leave) => replica.delete(&now).await?,
            Some(change) => replica.open(change == Placement::Found, &now, cx).await?,
            None => {}
        }
        pruned
    }
}

/// Changes the members or the leader of a group.
pub async fn take_step(step: &MemberStep, group: &Group) -> Result<(), ChangeError> {
    match step {
        MemberStep::AddLearner(node) => group.add_learner(*node, MEMBERSHIP_TIMEOUT).await,
        MemberStep::RemoveLearner(node) => group.remove_learner(*node, MEMBERSHIP_TIMEOUT).await,
        MemberStep::ChangeVoters(voters) => group.change_voters(voters, MEMBERSHIP_TIMEOUT).await,
        MemberStep::HandOver(node) => group.transfer_leader(*node, MEMBERSHIP_TIMEOUT).await,
    }
}

/// Errors are only logged, because the next reconcile pass plans a new step.
pub fn log_step(step: &MemberStep, group: &Group, result: Result<(), impl std::fmt::Display>) {
    let name = &group.config().name;
    match result {
        Ok(()) => tracing::info!(role = "db", name, ?step, "the replicas of a store changed"),
        Err(error) => {
            tracing::warn!(role = "db", name, ?step, %error, "a membership change failed")
        }
    }
}
