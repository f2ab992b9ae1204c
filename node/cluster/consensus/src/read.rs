//! Read barriers: wait until a replica has applied everything that was committed before the call.
//!
//! The leader must show that it had no successor at some moment after the read began. Once it has
//! committed an entry of its term, the log of its first successor contains its committed
//! membership, followed at most by its uncommitted one. So it is enough that every quorum of these
//! two includes a voter that was still in the leader's term at that moment.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::WaitError;
use openraft::raft::AppendEntriesRequest;
use openraft::{RaftMetrics, ServerState};
use rung_proto::NodeId;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::contacts::{Contact, is_quorum, next_serial};
use crate::error::{ReadError, Refusal};
use crate::group::{Group, known_leader};
use crate::message::{Answer, Ballot, Request};
use crate::raft_types::{Types, log_id};
use crate::status::Position;

/// A read renews a lease that has less than this left, beyond a round trip.
const RENEWAL_MARGIN: Duration = Duration::from_millis(3);

/// How the leader shows that it has not been replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// A quorum responds.
    Quorum,
    /// So many voters respond that the others are no quorum.
    Responses,
    /// Likewise, but a promise counts as a response.
    Lease,
}

/// A read, as the leader sees it.
pub(crate) struct Read {
    proof: Proof,
    /// Responses count from this request on.
    serial: u64,
    /// The replica that requested it, and its term at that time.
    follower: Option<(NodeId, u64)>,
}

impl Read {
    pub(crate) fn new(proof: Proof, follower: Option<(NodeId, u64)>) -> Self {
        Self { proof, serial: next_serial(), follower }
    }
}

/// Whether every quorum that could elect a successor needs one of the `loyal` voters.
pub(crate) fn blocks_elections(metrics: &RaftMetrics<Types>, loyal: impl Fn(u64) -> bool) -> bool {
    let memberships = [&metrics.committed_membership_config, &metrics.membership_config];
    memberships.iter().all(|stored| !is_quorum(stored.membership(), |node| !loyal(node)))
}

impl Group {
    /// Waits until everything that was committed before the call is applied here, and a quorum
    /// has responded to the leader. Returns the index that a read then sees at least.
    ///
    /// # Errors
    /// When the leader, or its quorum, does not respond in time.
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ReadError> {
        self.barrier(Proof::Quorum, deadline).await
    }

    /// Like [`Group::read_barrier`], but needs only enough voters to rule out another leader.
    /// Success therefore does not prove that a quorum is reachable. It relies on no clock.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn freshness_barrier(&self, deadline: Duration) -> Result<u64, ReadError> {
        self.barrier(Proof::Responses, deadline).await
    }

    /// Like [`Group::freshness_barrier`], but a leader with a lease, or a follower with a grant,
    /// contacts no other voter.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn leased_barrier(&self, deadline: Duration) -> Result<u64, ReadError> {
        self.barrier(Proof::Lease, deadline).await
    }

    /// Whether this node has a lease or a grant and has applied every commit, so that
    /// [`Group::leased_barrier`] would return at once.
    pub fn is_current(&self) -> bool {
        self.read_under_grant().is_some()
            || matches!(self.try_commit(&Read::new(Proof::Lease, None)), Ok(Some(at)) if self.has_applied(at.index))
    }

    pub(crate) fn has_applied(&self, index: u64) -> bool {
        self.0.metrics.borrow_watched().last_applied.is_some_and(|it| it.index >= index)
    }

    /// Boxed, so that it is compiled in this crate.
    fn barrier(
        &self,
        proof: Proof,
        deadline: Duration,
    ) -> futures_util::future::BoxFuture<'_, Result<u64, ReadError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            // Nothing else may be awaited, and a loop of reads must not starve other tasks.
            tokio::task::coop::consume_budget().await;
            if proof == Proof::Lease
                && let Some(index) = self.read_under_grant()
            {
                return Ok(index);
            }
            let index = self.read_index(proof, until).await?;
            if self.has_applied(index) {
                return Ok(index);
            }
            let wait = self.0.raft.wait(Some(until.saturating_duration_since(Instant::now())));
            match wait.applied_index_at_least(Some(index), "a read").await {
                Ok(_) => Ok(index),
                Err(WaitError::Timeout(..)) => Err(ReadError::Deadline),
                Err(WaitError::ShuttingDown) => Err(closed()),
            }
        })
    }

    async fn read_index(&self, proof: Proof, until: Instant) -> Result<u64, ReadError> {
        let mut leadership = self.leadership();
        loop {
            leadership.mark_unchanged();
            let leader = match self.confirmed_commit(Read::new(proof, None), until).await {
                Err(ReadError::NotLeader { leader: Some(it) }) if it != self.0.node => it,
                result => return result.map(|commit| commit.index),
            };
            tokio::select! {
                biased;
                index = self.request_index(leader, proof, until) => return index,
                changed = leadership.changed() => changed.map_err(|_| closed())?,
            }
        }
    }

    /// The leader's last commit, once it has the proof.
    pub(crate) async fn confirmed_commit(
        &self,
        read: Read,
        until: Instant,
    ) -> Result<Position, ReadError> {
        if let Some(commit) = self.try_commit(&read)? {
            return Ok(commit);
        }
        let (mut metrics, mut retry_at) = (self.0.metrics.clone(), Instant::now());
        loop {
            let responded = pin!(self.0.peers.contacts.responded.notified());
            if let Some(commit) = self.try_commit(&read)? {
                return Ok(commit);
            }
            let now = Instant::now();
            if now >= until {
                return Err(ReadError::NoQuorum("too few voters responded in time".to_owned()));
            }
            if now >= retry_at {
                self.send_heartbeats();
                retry_at = now + self.0.config.heartbeat;
            }
            tokio::select! {
                biased;
                () = responded => {}
                changed = metrics.changed() => changed.map_err(|_| closed())?,
                () = sleep_until(retry_at.min(until)) => {}
            }
        }
    }

    /// The leader's last commit, if it has the proof now. This does not enter Raft.
    fn try_commit(&self, read: &Read) -> Result<Option<Position>, ReadError> {
        let inner = &*self.0;
        let metrics = inner.metrics.borrow_watched();
        if let Err(fatal) = &metrics.running_state {
            return Err(ReadError::Stopped(fatal.to_string()));
        }
        if metrics.state != ServerState::Leader {
            return Err(ReadError::NotLeader { leader: known_leader(metrics.current_leader) });
        }
        let term = metrics.vote.leader_id.term;
        let Some(commit) = inner.log.commit_as_leader(term, &metrics.membership_config) else {
            return Ok(None);
        };
        let leases = inner.peers.contacts.leases.as_ref();
        let leases = leases.filter(|_| read.proof == Proof::Lease && !self.abstains());
        let mut state = inner.peers.contacts.state();
        let now = leases.filter(|_| state.released_term != Some(term)).map(|it| (it.clock)());
        let is_loyal = |node: u64, margin: fn(&Contact) -> Duration| {
            let has_promised =
                |it: &Contact| now.is_some_and(|now| Some(now + margin(it)) < it.lease_until);
            let confirms = |it: &Contact| it.serial >= read.serial || has_promised(it);
            node == inner.node.0
                || read.follower == Some((NodeId(node), term))
                || state.contact(term, node).is_some_and(confirms)
        };
        let is_loyal_now = |node| is_loyal(node, |_| Duration::ZERO);
        let is_proven = match read.proof {
            Proof::Quorum => is_quorum(metrics.membership_config.membership(), is_loyal_now),
            Proof::Responses | Proof::Lease => blocks_elections(&metrics, is_loyal_now),
        };
        let stays_loyal =
            |node| is_loyal(node, |it| it.round_trip.unwrap_or_default() + RENEWAL_MARGIN);
        if is_proven
            && !blocks_elections(&metrics, stays_loyal)
            && state.renewed_at.is_none_or(|at| at.elapsed() >= inner.config.heartbeat)
        {
            state.renewed_at = Some(Instant::now());
            self.send_heartbeats();
        }
        Ok(Some(commit).max(state.announced).filter(|it| is_proven && it.term == term))
    }

    /// Requests a round of Raft heartbeats, unless the group's queue is full.
    pub(crate) fn send_heartbeats(&self) {
        let trigger = self.0.raft.trigger();
        let _ = tokio::task::unconstrained(trigger.heartbeat()).now_or_never();
    }

    async fn request_index(
        &self,
        leader: NodeId,
        proof: Proof,
        until: Instant,
    ) -> Result<u64, ReadError> {
        let (peers, deadline) = (&self.0.peers, until.saturating_duration_since(Instant::now()));
        let deadline_ms = u32::try_from(deadline.as_millis()).unwrap_or(u32::MAX);
        // An abstaining replica may have forgotten a vote.
        let term = (!self.abstains()).then(|| self.0.log.newest_vote_term());
        let leased = proof == Proof::Lease;
        let requested_at = term.filter(|_| leased).and_then(|_| self.wants_grant());
        let request = if proof != Proof::Quorum {
            Request::LastCommit { deadline_ms, term, leased, wants_grant: requested_at.is_some() }
        } else {
            Request::ReadIndex { deadline_ms }
        };
        let answer = peers.call(leader, request, &[], deadline).await;
        if let (Ok(Answer::Granted(commit, grant)), Some(requested_at)) = (&answer, requested_at) {
            self.hold_grant(commit.term, *grant, requested_at);
        }
        match answer {
            Ok(Answer::ReadAt(index)) => Ok(index.unwrap_or_default()),
            Ok(Answer::LastCommit(commit) | Answer::Granted(commit, _)) => {
                let learned = timeout_at(until, self.learn_commit(leader, commit)).await;
                learned.map(|()| commit.index).map_err(|_| ReadError::Deadline)
            }
            Ok(Answer::NotLeader(leader)) => Err(ReadError::NotLeader { leader }),
            Ok(other) => Err(ReadError::NoQuorum(format!("{other:?}"))),
            Err(error) => Err(ReadError::NoQuorum(error.to_string())),
        }
    }

    /// Passes a commit of the leader's own term to Raft, as a heartbeat from that leader.
    pub(crate) async fn learn_commit(&self, leader: NodeId, commit: Position) {
        let ballot = Ballot { term: commit.term, node: leader, granted: true };
        let leader_commit = Some(log_id(commit));
        let is_new = self.0.metrics.borrow_watched().cluster_committed < leader_commit;
        if is_new && self.0.log.ballot() == Some(ballot) {
            let (vote, entries) = (ballot.into(), Vec::new());
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit };
            // The caller notices a stopped group.
            let _ = self.0.raft.append_entries(request).await;
        }
    }

    /// Responds to the read of another replica.
    pub(crate) async fn answer_read(
        &self,
        from: NodeId,
        read: Read,
        deadline_ms: u32,
        wants_grant: bool,
    ) -> Result<Answer, Refusal> {
        let until = Instant::now() + Duration::from_millis(deadline_ms.into());
        let (proof, follower) = (read.proof, read.follower);
        self.0.peers.contacts.state().record_read(from);
        if proof == Proof::Quorum {
            self.confirm_abstainer(from).await;
        }
        match self.confirmed_commit(read, until).await {
            Ok(commit) if proof == Proof::Quorum => Ok(Answer::ReadAt(Some(commit.index))),
            Ok(commit) => {
                let wants_grant = wants_grant && follower == Some((from, commit.term));
                let grant = wants_grant.then(|| self.give_grant(from, commit.term)).flatten();
                let mut state = self.0.peers.contacts.state();
                state.peers.entry(from).and_modify(|it| it.known_commit = Some(commit));
                Ok(grant.map_or(Answer::LastCommit(commit), |it| Answer::Granted(commit, it)))
            }
            Err(ReadError::NotLeader { leader }) => Ok(Answer::NotLeader(leader)),
            Err(ReadError::Stopped(why)) => Err(Refusal::Stopped(why)),
            Err(ReadError::NoQuorum(_) | ReadError::Deadline) => Ok(Answer::NoQuorum),
        }
    }
}

fn closed() -> ReadError {
    ReadError::Stopped("it was closed".to_owned())
}
