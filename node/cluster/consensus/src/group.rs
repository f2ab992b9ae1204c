//! One group on this node.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError};
use openraft::impls::EmptyNode;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
};
use openraft::{ChangeMembers, Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use rung_proto::{GroupId, NodeId};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::GroupConfig;
use crate::election_timer::{ElectionTimer, SharedTimer};
use crate::entry;
use crate::error::{ChangeError, ProposeError, Refusal};
use crate::grant::Holder;
use crate::log::GroupLog;
use crate::message::{Answer, Ballot, Request};
use crate::peer::Peers;
use crate::raft_types::{RaftEntry, Types, log_id, position};
use crate::read::{Proof, Read};
use crate::replica::{self, Replica, Unused};
use crate::returning::Returning;
use crate::sleep::Sleep;
use crate::snapshot_store::SnapshotStore;
use crate::state_machine::Landing;
use crate::status::{GroupStatus, Leadership};

/// Between two questions to a replica that does not answer.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// A proposal that was committed and applied on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// Its place in the log.
    pub index: u64,
    /// What the state machine answered.
    pub answer: Bytes,
}

/// One group on this node. Clones are the same group.
#[derive(Clone)]
pub struct Group(pub(crate) Arc<GroupInner>);

pub(crate) struct GroupInner {
    pub(crate) node: NodeId,
    pub(crate) config: GroupConfig,
    pub(crate) raft: Raft<Types, Replica>,
    pub(crate) metrics: crate::watch::Receiver<RaftMetrics<Types>>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) peers: Peers,
    pub(crate) log: GroupLog,
    pub(crate) store: SnapshotStore,
    pub(crate) status: watch::Receiver<GroupStatus>,
    pub(crate) status_sender: Weak<watch::Sender<GroupStatus>>,
    pub(crate) sleep: Sleep,
    pub(crate) returning: Returning,
    pub(crate) holder: Mutex<Holder>,
    pub(crate) divergence: Mutex<Option<crate::Divergence>>,
    /// The term of the last leader that was found to have been replaced.
    pub(crate) stale_term: std::sync::atomic::AtomicU64,
    /// When the leader last sent something.
    pub(crate) heard: Mutex<Option<Instant>>,
    /// In bytes per second; 0 for no limit.
    pub(crate) copy_rate: std::sync::atomic::AtomicU64,
    /// Present if elections are adaptive.
    pub(crate) timer: Option<SharedTimer>,
    /// Where snapshots land, if not in files.
    pub(crate) landing: Option<Arc<dyn Landing>>,
    pub(crate) machine_in_use: Weak<watch::Sender<()>>,
    pub(crate) machine_unused: Unused,
    pub(crate) files_unused: Unused,
    pub(crate) waiting: Semaphore,
    pub(crate) waiting_bytes: Semaphore,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group({} {})", self.0.config.group, self.0.config.name)
    }
}

pub(crate) fn known_leader(leader: Option<u64>) -> Option<NodeId> {
    leader.map(NodeId)
}

impl Group {
    /// Which group this is.
    pub fn id(&self) -> GroupId {
        self.0.config.group
    }

    /// How it behaves.
    pub fn config(&self) -> &GroupConfig {
        &self.0.config
    }

    /// How the group is doing on this node, now and after every change.
    pub fn status(&self) -> watch::Receiver<GroupStatus> {
        self.0.status.clone()
    }

    /// Like [`Group::status`], for watchers that commits should not wake.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Proposes an entry and waits until it is committed and applied here. Only
    /// the leader can propose. The answer comes when a quorum has the entry on
    /// its disks.
    ///
    /// # Errors
    /// All but [`ProposeError::OutcomeUnknown`] say that the entry was not
    /// proposed. When the deadline passes, or the future is dropped, the entry
    /// may still be applied later.
    pub fn propose(
        &self,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            let inner = &*self.0;
            let limit = inner.config.max_payload;
            if payload.len() > limit {
                return Err(ProposeError::TooLarge { bytes: payload.len(), limit });
            }
            self.may_propose()?;
            let size = u32::try_from(payload.len()).unwrap_or(u32::MAX);
            let _turn = inner.waiting.try_acquire().map_err(|_| ProposeError::Overloaded)?;
            let _room =
                inner.waiting_bytes.try_acquire_many(size).map_err(|_| ProposeError::Overloaded)?;
            let renewal = self.renew_raft_lease(inner.config.election_max() * 7 / 8);
            if timeout_at(until, renewal).await.is_err() || self.has_lost_quorum() {
                return Err(self.no_quorum());
            }
            let write = inner.raft.client_write(entry::proposal(&payload));
            match timeout_at(until, write).await {
                Ok(Ok(response)) => Ok(Applied {
                    index: response.log_id.index,
                    answer: replica::answer(response.data),
                }),
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))))
                    if to.reason == ForwardReason::LeaseExpired =>
                {
                    Err(self.no_quorum())
                }
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                    Err(ProposeError::NotLeader { leader: known_leader(to.leader_id) })
                }
                // Both when the group stops with the entry in its log and when the
                // entry gave way to another leader's.
                Ok(Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
            }
        })
    }

    fn no_quorum(&self) -> ProposeError {
        let millis = self.0.status.borrow().millis_since_quorum().unwrap_or_default();
        ProposeError::NoQuorum { millis }
    }

    /// Refuses early, while it is certain that nothing was proposed.
    fn may_propose(&self) -> Result<(), ProposeError> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        if let Err(fatal) = &metrics.running_state {
            return Err(ProposeError::Stopped(fatal.to_string()));
        }
        if metrics.state != ServerState::Leader {
            return Err(ProposeError::NotLeader { leader: known_leader(metrics.current_leader) });
        }
        Ok(())
    }

    /// Lets a node follow the group without voting. It must have opened the
    /// group itself. Returns when the change is committed, not when the node has
    /// caught up: see [`Group::wait_until_caught_up`].
    ///
    /// # Errors
    /// Only the leader can do this.
    pub fn add_learner(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let change = self.0.raft.add_learner(node.0, EmptyNode {}, false);
            self.changed(
                tokio::time::timeout(deadline, self.prepare_proposal().then(|()| change)).await,
            )
        })
    }

    /// Removes a node that follows without voting.
    ///
    /// # Errors
    /// Only the leader can do this.
    pub fn remove_learner(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let members = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
            let change = self.0.raft.change_membership(members, false);
            self.changed(
                tokio::time::timeout(deadline, self.prepare_proposal().then(|()| change)).await,
            )
        })
    }

    /// Makes exactly these nodes the voters, by way of a joint membership. New
    /// ones must be learners and should have caught up; those who are no voters
    /// any more leave the group.
    ///
    /// # Errors
    /// Only the leader can do this. A change that was interrupted, by the loss
    /// of the leader for example, is finished by asking for the same again.
    pub fn change_voters<'a>(
        &'a self,
        voters: &'a BTreeSet<NodeId>,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<(), ChangeError>> {
        Box::pin(async move {
            let voters: BTreeSet<u64> = voters.iter().map(|id| id.0).collect();
            let change = self.prepare_proposal().then(|()| self.change_jointly(&voters));
            tokio::time::timeout(deadline, change).await.unwrap_or(Err(ChangeError::OutcomeUnknown))
        })
    }

    pub(crate) fn changed<T>(
        &self,
        result: Result<
            Result<T, RaftError<Types, ClientWriteError<Types>>>,
            tokio::time::error::Elapsed,
        >,
    ) -> Result<(), ChangeError> {
        let error = match result {
            Ok(Ok(_)) => return Ok(()),
            Err(_) => return Err(ChangeError::OutcomeUnknown),
            Ok(Err(RaftError::Fatal(fatal))) => {
                return Err(ChangeError::Stopped(fatal.to_string()));
            }
            Ok(Err(RaftError::APIError(error))) => error,
        };
        Err(match error {
            ClientWriteError::ForwardToLeader(to) => {
                ChangeError::NotLeader { leader: known_leader(to.leader_id) }
            }
            ClientWriteError::ChangeMembershipError(
                error @ (ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_)),
            ) => ChangeError::InProgress(error.to_string()),
            ClientWriteError::ChangeMembershipError(error) => {
                ChangeError::Invalid(error.to_string())
            }
            ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_) => {
                ChangeError::OutcomeUnknown
            }
        })
    }

    /// Waits until a node has everything on its disk that the log held when this
    /// was called, and may vote.
    ///
    /// # Errors
    /// When this node does not lead, or the deadline passes.
    pub fn wait_until_caught_up(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            let mut status = self.0.status.clone();
            let target = status.borrow().last;
            let caught_up = status.wait_for(|status| {
                !status.is_leader()
                    || status.matched.get(&node).is_some_and(|matched| *matched >= target)
            });
            match timeout_at(until, caught_up).await {
                Err(_) => return Err(ChangeError::OutcomeUnknown),
                Ok(Err(_)) => return Err(ChangeError::Stopped("it was closed".to_owned())),
                Ok(Ok(status)) if status.is_leader() => {}
                Ok(Ok(status)) => return Err(ChangeError::NotLeader { leader: status.leader }),
            }
            self.wait_until_complete(node, until).await
        })
    }

    async fn wait_until_complete(&self, node: NodeId, until: Instant) -> Result<(), ChangeError> {
        if node == self.0.node {
            return Ok(());
        }
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ChangeError::OutcomeUnknown);
            }
            // A question may be lost, so it is asked again.
            let once = left.min(self.0.config.election_max());
            if self.0.peers.is_complete(node, once).await {
                return Ok(());
            }
            sleep(ASK_AGAIN.min(left)).await;
        }
    }

    /// Hands the leadership to another voter and waits until it leads.
    /// Proposals meanwhile are refused with [`ProposeError::NotLeader`]; none is
    /// lost.
    ///
    /// # Errors
    /// When this node does not lead, `to` does not vote, or it does not lead in
    /// time; the old leader may then go on.
    pub fn transfer_leader(
        &self,
        to: NodeId,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            let mut status = self.0.status.clone();
            {
                let now = status.borrow_and_update();
                if !now.is_leader() {
                    return Err(ChangeError::NotLeader { leader: now.leader });
                }
                if !now.voters.contains(&to) {
                    return Err(ChangeError::Invalid(format!(
                        "node {to} is not a voter of the group"
                    )));
                }
            }
            if to == self.0.node {
                return Ok(());
            }
            timeout_at(until, self.prepare_transfer().then(|()| self.prepare_proposal()))
                .await
                .map_err(|_| ChangeError::OutcomeUnknown)?;
            self.0.sleep.begin_transfer(self.0.log.newest_vote_term());
            let asked = self.0.raft.trigger().transfer_leader(to.0).await;
            asked.map_err(|fatal| ChangeError::Stopped(fatal.to_string()))?;
            let leads = status.wait_for(|status| status.leader == Some(to));
            match timeout_at(until, leads).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(ChangeError::Stopped("it was closed".to_owned())),
                Err(_) => Err(ChangeError::OutcomeUnknown),
            }
        })
    }

    /// Bytes of snapshots that this replica has received, verified, taken over or
    /// written since it was opened: while it rises, something is under way.
    pub fn snapshot_bytes(&self) -> u64 {
        self.0.store.handled()
    }

    pub(crate) fn update_timer(&self, update: impl FnOnce(&mut ElectionTimer, Duration)) {
        if let Some(timer) = &self.0.timer {
            timer.with(update);
        }
    }

    pub(crate) fn hear(&self, term: u64) {
        self.update_timer(|timer, now| timer.hear_leader(now, term));
        *self.0.heard.lock() = Some(Instant::now());
    }

    /// The leader that this voter follows, and how long it has sent nothing.
    pub fn silent_leader(&self) -> Option<(NodeId, Duration)> {
        let leader = {
            let status = self.0.status.borrow();
            let votes = status.voters.contains(&self.0.node);
            status.leader.filter(|leader| votes && *leader != self.0.node)?
        };
        let heard = *self.0.heard.lock();
        Some((leader, heard?.elapsed()))
    }

    /// A hint that the leader's process has ended. This voter waits for it no longer:
    /// it grants votes at once, and with `stands` it asks for them. A majority that
    /// still hears the leader keeps it, so a hint that is wrong costs a question.
    pub fn suspect_leader(&self, leader: NodeId, stands: bool) -> BoxFuture<'_, ()> {
        /// A hint arrives shortly before the promise ends, and the next one only after this time.
        const MAX_PROMISE_WAIT: Duration = Duration::from_millis(25);
        Box::pin(async move {
            if stands {
                self.0.log.promise().wait_for_end(MAX_PROMISE_WAIT).await;
            }
            let vote = {
                let metrics = self.0.raft.metrics();
                let metrics = metrics.borrow_watched();
                if metrics.current_leader != Some(leader.0) || leader == self.0.node {
                    return;
                }
                metrics.vote
            };
            self.update_timer(ElectionTimer::waive);
            self.0.sleep.revoke_lease();
            // A repeated hint would restart the election that is under way.
            if self.0.log.is_leaving(vote.leader_id.term) {
                return;
            }
            // Sent to ourselves and naming another: its only effect is that the lease of
            // this leader is over here.
            let lets_go = TransferLeaderRequest::new(vote, leader.0, None);
            let suspected = self.0.raft.handle_transfer_leader(lets_go).await;
            // A campaign could time out while its own vote waits for the promise. Hints are repeated.
            let stands = stands && !self.0.log.promise().is_active();
            let suspected = match suspected {
                Ok(_) if stands && !self.0.returning.is_true() => {
                    self.0.raft.trigger().elect(true).await
                }
                other => other.map(drop),
            };
            if let Err(error) = suspected {
                tracing::debug!(group = %self.id(), %error, "the group stopped before an election");
            }
        })
    }

    /// Makes a snapshot of what is applied now and waits until it is written.
    ///
    /// # Errors
    /// When the deadline passes or the group stops.
    pub async fn snapshot_now(&self, deadline: Duration) -> Result<(), ChangeError> {
        let until = Instant::now() + deadline;
        let mut status = self.0.status.clone();
        let applied = status.borrow().applied;
        let asked = self.0.raft.trigger().snapshot().await;
        asked.map_err(|fatal| ChangeError::Stopped(fatal.to_string()))?;
        let written = status.wait_for(|status| status.snapshot >= applied);
        match timeout_at(until, written).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Stopped("it was closed".to_owned())),
            Err(_) => Err(ChangeError::OutcomeUnknown),
        }
    }

    /// Begins to purge the entries that a snapshot covers, except the last `keep`, regardless of
    /// `keep_entries`. Without `force`, a leader also retains those that a replica lacks.
    pub async fn trim_log(&self, keep: u64, force: bool) {
        let (through, purged) = {
            let status = self.0.status.borrow();
            let covered = status.snapshot.and_then(|it| it.index.checked_sub(keep));
            let matched = status.matched.values().copied().filter(|_| !force);
            (matched.fold(covered, Ord::min), status.purged.map(|it| it.index))
        };
        if let Some(through) = through.filter(|it| Some(*it) > purged) {
            // It fails only if the group has stopped.
            let _ = self.0.raft.trigger().purge_log(through).await;
        }
    }

    /// Promises the leader of `term` not to vote for `millis` after `received`, if it can.
    pub(crate) fn promise(&self, term: u64, received: Instant, millis: u32) -> bool {
        let duration = Duration::from_millis(millis.into());
        self.0.peers.contacts.leases.as_ref().is_some_and(|leases| duration <= leases.max)
            && !self.abstains()
            && self.0.log.promise().extend(term, received + duration)
    }

    /// Works on a request of another replica.
    pub(crate) async fn answer(
        &self,
        from: NodeId,
        request: Request,
        entries: Vec<RaftEntry>,
        lease_ms: Option<u32>,
    ) -> Result<Answer, Refusal> {
        let raft = &self.0.raft;
        let stopped = |error: RaftError<Types>| Refusal::Stopped(error.to_string());
        if self.0.peers.withholds_vote(from, &request) {
            return Err(Refusal::Returning);
        }
        if let Request::Vote { transfer: false, .. } | Request::PreVote { .. } = request
            && let Some(refusal) = self.vote_refusal()
        {
            return Ok(refusal);
        }
        let may_elect = matches!(request, Request::Vote { .. } | Request::PreVote { .. })
            && self.abstains()
            && self.candidate_has_every_commit(from).await;
        match request {
            Request::HasEveryCommit => Ok(Answer::Complete(self.has_every_commit())),
            Request::SharedHeartbeat { .. } => Err(Refusal::UnknownGroup(self.id())),
            Request::Vote { .. } | Request::PreVote { .. } | Request::Transfer { .. }
                if self.0.returning.is_true() && !may_elect =>
            {
                Err(Refusal::Returning)
            }
            Request::Append { ballot, previous, commit, .. } => {
                speaks_for_itself(from, &ballot)?;
                self.defend_live_history(ballot, commit).await?;
                self.hear(ballot.term);
                if self.contradicts_commits(&ballot, previous, &entries).await? {
                    return Ok(Answer::Conflict);
                }
                // openraft confirms a heartbeat even if this replica's disk has stalled. The leader
                // would then accept writes that it cannot commit.
                let pending_appends = entries.is_empty().then(|| self.0.log.pending_appends());
                let rpc = AppendEntriesRequest {
                    vote: ballot.into(),
                    prev_log_id: previous.map(log_id),
                    entries,
                    leader_commit: commit.map(log_id),
                };
                let received = Instant::now();
                let answer = raft.append_entries(rpc).await.map(append_answer).map_err(stopped)?;
                if let (Answer::Appended, Some(pending_appends)) = (&answer, pending_appends) {
                    pending_appends.await;
                }
                let promises = answer == Answer::Appended
                    && lease_ms.is_some_and(|millis| self.promise(ballot.term, received, millis));
                Ok(if promises { Answer::Promised } else { answer })
            }
            Request::Vote { ballot, last, transfer } => {
                speaks_for_itself(from, &ballot)?;
                self.answer_vote(ballot, last, transfer).await.map_err(stopped)
            }
            Request::PreVote { ballot, last, transfer: _ } => {
                speaks_for_itself(from, &ballot)?;
                self.answer_pre_vote(ballot, last).await.map_err(stopped)
            }
            Request::Transfer { ballot, to, last } => {
                speaks_for_itself(from, &ballot)?;
                self.update_timer(ElectionTimer::waive);
                self.0.sleep.revoke_lease();
                if to != from {
                    self.0.log.promise().release(ballot.term);
                }
                let rpc = TransferLeaderRequest::new(ballot.into(), to.0, last.map(log_id));
                let answer = raft.handle_transfer_leader(rpc).await;
                let answer = answer.map_err(|fatal| Refusal::Stopped(fatal.to_string()))?;
                Ok(transfer_answer(answer))
            }
            Request::ReadIndex { deadline_ms } => {
                self.answer_read(from, Read::new(Proof::Quorum, None), deadline_ms, false).await
            }
            Request::LastCommit { deadline_ms, term, leased, wants_grant } => {
                let proof = if leased { Proof::Lease } else { Proof::Responses };
                let read = Read::new(proof, term.map(|term| (from, term)));
                self.answer_read(from, read, deadline_ms, wants_grant).await
            }
            Request::IsComplete { deadline_ms } => {
                let deadline = Duration::from_millis(u64::from(deadline_ms));
                Ok(Answer::Complete(self.0.returning.ends_within(deadline).await))
            }
        }
    }
}

fn speaks_for_itself(from: NodeId, ballot: &Ballot) -> Result<(), Refusal> {
    if ballot.node == from { Ok(()) } else { Err(Refusal::Impersonation) }
}

fn append_answer(result: AppendResult<Types>) -> Answer {
    match result {
        // openraft accepts all entries of a request or none.
        Ok(_) => Answer::Appended,
        Err(AppendError::Conflict { log_id: _, hint: _ }) => Answer::Conflict,
        Err(AppendError::HigherVote(vote)) => Answer::Higher((&vote).into()),
    }
}

fn transfer_answer(response: Result<(), TransferLeaderError<Types>>) -> Answer {
    match response {
        Ok(()) => Answer::Transferring,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            Answer::TransferVoteChanged { expected: (&expected).into(), actual: (&actual).into() }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Answer::TransferNotFlushed {
                expected: expected.as_ref().map(position),
                actual: actual.as_ref().map(position),
            }
        }
    }
}
