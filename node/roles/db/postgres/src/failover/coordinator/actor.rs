//! The failover coordinator as an actor. It runs beside every replica, and is idle unless its node
//! leads the database's Raft group.

use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{
    ANSWER, Group, LOOK, LOOK_SOON, RECALL, RESPITE, SILENT, WORKS, ask_report, can_lead,
    hand_over, look_at, recall_copies, replace, with_room,
};
use crate::failover::backoff::FailoverBackoff;
use crate::failover::ledger::{Entry, Ledger, Term};
use crate::failover::protocol::{Doing, Report};

/// A healthy primary on this node announces its changes. Polls only detect a blocked thread.
const LOCAL_POLL: Duration = Duration::from_millis(250);
/// How long a failover waits for a node that was stopped on purpose, and whose unlogged tables
/// could not be replicated.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// The inputs and the output of a coordinator.
#[derive(Clone)]
pub struct CoordinatorConfig {
    pub group: Arc<dyn Group>,
    /// Whether this node leads the Raft group.
    pub is_leader: watch::Receiver<bool>,
    pub ledger: watch::Receiver<Ledger>,
    /// Proposed while the ledger is empty, if this node creates the group.
    pub first_entry: Option<Entry>,
    /// The node to switch over to, if it is not the primary yet.
    pub preferred: watch::Receiver<Option<NodeId>>,
    /// Receives the primary's latest report.
    pub primary: watch::Sender<Report>,
}

/// The actor that keeps a database supplied with a primary.
pub fn coordinator(config: CoordinatorConfig) -> ChildSpec {
    let create = move |cx: &Context<CoordinatorMessage>| {
        cx.watch(config.is_leader.clone(), || CoordinatorMessage::LeadershipChanged);
        cx.watch(config.ledger.clone(), || CoordinatorMessage::Poll);
        cx.watch(config.preferred.clone(), || CoordinatorMessage::Poll);
        if let Some((_, report)) = config.group.local_report() {
            cx.watch(report, || CoordinatorMessage::Poll);
        }
        cx.notify(CoordinatorMessage::LeadershipChanged);
        Coordinator {
            config: config.clone(),
            poll: cx.timer(|| CoordinatorMessage::Poll),
            last_healthy: Instant::now(),
            missed_switchover: None,
            recall_at: None,
            backoff: FailoverBackoff::default(),
            was_leader: false,
        }
    };
    ChildSpec::actor("coordinator", create).never_give_up()
}

enum CoordinatorMessage {
    LeadershipChanged,
    Poll,
}

struct Coordinator {
    config: CoordinatorConfig,
    poll: Timer,
    /// When the primary last made progress.
    last_healthy: Instant,
    /// The target and time of the last switchover, if it ended with another primary.
    missed_switchover: Option<(NodeId, Instant)>,
    /// When to look for replicas that are sealed for a term that never began.
    recall_at: Option<Instant>,
    backoff: FailoverBackoff,
    /// Whether this node led the group at the last message.
    was_leader: bool,
}

impl Actor for Coordinator {
    type Message = CoordinatorMessage;

    /// Any step can be abandoned: the next coordinator continues from the ledger.
    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        message: CoordinatorMessage,
        _: &Context<CoordinatorMessage>,
    ) -> TaskResult {
        let mut is_leader = self.config.is_leader.clone();
        let was_leader = std::mem::replace(&mut self.was_leader, *is_leader.borrow());
        if !self.was_leader {
            return Ok(());
        }
        if !was_leader || matches!(message, CoordinatorMessage::LeadershipChanged) {
            self.last_healthy = Instant::now();
            // The previous coordinator may have sealed replicas and appointed none.
            self.recall_at = Some(Instant::now() + RECALL);
        }
        let deposed = async { drop(is_leader.wait_for(|leads| !leads).await) };
        let delay = tokio::select! {
            delay = self.check_primary() => delay,
            () = deposed => LOOK,
        };
        self.poll.set_at(rung_sched::tick_after(delay));
        Ok(())
    }
}

impl Coordinator {
    /// Polls the primary and takes the step that its report calls for. Returns the delay before
    /// the next poll.
    async fn check_primary(&mut self) -> Duration {
        let group = Arc::clone(&self.config.group);
        let ledger = self.config.ledger.borrow_and_update().clone();
        let Some(term) = ledger.current() else {
            if let Some(entry) = self.config.first_entry.clone() {
                // A failed proposal is repeated at the next poll, and a duplicate has no effect.
                let _ = group.propose(entry).await;
            }
            return LOOK;
        };
        let (report, is_gone) = look_at(&*group, term.node).await;
        self.config.primary.send_replace(report.clone().unwrap_or_default());
        let mut delay = LOOK;
        match report.as_ref().map(|report| (&report.doing, report.must_move())) {
            Some((Doing::Promoted { term: number, fork }, _)) if *number == term.number => {
                self.last_healthy = Instant::now();
                let began = Entry::Began { number: term.number, fork: *fork };
                if term.fork.is_none() && group.propose(began).await.is_ok() {
                    let _ = timeout(ANSWER, self.config.ledger.changed()).await;
                    return Duration::ZERO;
                }
            }
            Some((Doing::Leads { term: number, .. }, must_move)) if *number == term.number => {
                let has_switched = self.switch_over(&ledger, term, must_move).await;
                self.last_healthy = Instant::now();
                if has_switched {
                    return Duration::ZERO;
                }
                let stays = self.config.preferred.borrow().is_none_or(|node| node == term.node);
                if stays && !must_move && group.local_report().is_some_and(|it| it.0 == term.node) {
                    delay = LOCAL_POLL;
                }
            }
            // Another primary would have to wait for the same replicas, unless this one is damaged.
            Some((Doing::Waits { term: number }, _)) if *number == term.number => {
                if report.as_ref().is_some_and(|it| it.is_damaged) {
                    self.switch_over(&ledger, term, true).await;
                }
                self.last_healthy = Instant::now();
            }
            _ => {}
        }
        let is_recall_due = self.recall_at.is_some_and(|at| at < Instant::now());
        if is_recall_due && self.last_healthy.elapsed() < LOOK {
            let is_done = recall_copies(&*group, term).await;
            self.recall_at = (!is_done).then(|| Instant::now() + RECALL);
        }
        self.fail_over_if_due(&ledger, term, report, is_gone).await;
        if term.fork.is_some() { delay } else { LOOK_SOON }
    }

    /// Moves a primary to the preferred node, or off a full or bad disk. Returns whether it did.
    async fn switch_over(&mut self, ledger: &Ledger, term: &Term, must_move: bool) -> bool {
        let group = &*self.config.group;
        let missed = self.missed_switchover.filter(|(_, at)| at.elapsed() < RESPITE);
        let is_candidate =
            |node: &NodeId| *node != term.node && missed.is_none_or(|(it, _)| it != *node);
        let preferred = self.config.preferred.borrow().filter(is_candidate);
        let with_space = if must_move { with_room(group, term).await } else { None };
        let Some(target) = with_space.or(preferred) else { return false };
        if !ask_report(group, target).await.is_some_and(|it| can_lead(&it, term, must_move)) {
            return false;
        }
        let appointed = hand_over(group, ledger, term, target).await;
        self.missed_switchover = (appointed != target).then(|| (target, Instant::now()));
        true
    }

    async fn fail_over_if_due(
        &mut self,
        ledger: &Ledger,
        term: &Term,
        report: Option<Report>,
        is_gone: bool,
    ) {
        let group = &*self.config.group;
        // `None` when it is certain that the primary does not continue in this term.
        let grace = match &report {
            Some(report) if report.promise > Some(term.number) => None,
            _ if group.awaits_restart() => Some(RESTART_TIMEOUT),
            Some(_) => Some(WORKS),
            None if is_gone => None,
            None => Some(SILENT),
        };
        // Waiting longer is safe: the primary's lease is not extended and still ends first.
        let extra = rung_sched::allowance() + self.backoff.delay(Instant::now());
        let grace = grace.map(|grace| grace + extra);
        let is_fenced = report.is_some_and(|report| report.doing == Doing::Holds);
        // A primary without replicas restarts in place, unless it has been sealed.
        let is_alone = group.voters().iter().eq([&term.node]) && !is_fenced;
        if is_alone || self.last_healthy.elapsed() <= grace.unwrap_or_default() {
            return;
        }
        let (node, number) = (term.node, term.number);
        tracing::warn!(role = "db", %node, term = number, ?grace, "the primary has failed");
        let preferred = *self.config.preferred.borrow();
        if replace(group, ledger, term, preferred, is_gone, grace.is_some()).await {
            self.last_healthy = Instant::now();
            if grace.is_some() {
                self.backoff.record(self.last_healthy);
            }
        }
        self.recall_at = Some(Instant::now() + RECALL);
    }
}
