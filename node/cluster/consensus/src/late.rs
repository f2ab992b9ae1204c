//! Sends entries in batches to the followers that a quorum does not need.
//!
//! A commit needs the leader and `voters / 2` *prompt* followers. The others are *late*: one
//! message and one sync serve all entries of a period. To Raft this is network delay, so nothing
//! here affects safety. When a commit takes unusually long, the batch is sent at once.

use std::collections::BTreeSet;
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use rung_proto::NodeId;
use tokio::time::{Instant, Sleep, sleep};

use crate::contacts::{Contacts, NEARBY, State};
use crate::group::Group;
use crate::raft_types::{RaftEntry, Types};
use crate::status::GroupStatus;

/// A batch is sent after this time, or before it reaches one of these sizes.
const PERIOD: Duration = Duration::from_millis(100);
const MAX_BYTES: usize = 64 << 10;
const MAX_ENTRIES: usize = 512;
/// A commit is overdue after three times the usual time, but not before this.
const MIN_OVERDUE: Duration = Duration::from_millis(2);
/// After this many overdue commits in a row all followers are prompt, for a time that doubles.
const MAX_OVERDUE: u32 = 3;
/// How long a read keeps a follower prompt, and an overdue commit counts against one.
const MEMORY: Duration = Duration::from_secs(1);

/// Decides which followers are late.
#[derive(Default)]
pub(crate) struct LatePolicy {
    /// See [`Group::allow_late_followers`].
    candidates: BTreeSet<NodeId>,
    /// `None` while the membership changes.
    voters: Option<BTreeSet<NodeId>>,
    paused_until: Option<Instant>,
    overdue_in_a_row: u32,
}

impl Group {
    /// Lets this replica, when it leads, send entries up to 100 ms late to those of `nodes` that a
    /// quorum does not need. They must be in its data center, and able to replace it.
    pub fn allow_late_followers(&self, nodes: BTreeSet<NodeId>) {
        let mut state = self.0.peers.contacts.state();
        if state.late.candidates != nodes {
            state.late.candidates = nodes;
            state.wake_pipelines();
        }
    }

    pub(crate) fn has_late_followers(&self) -> bool {
        !self.0.peers.contacts.state().late.candidates.is_empty()
    }
}

impl State {
    pub(crate) fn follow_membership(&mut self, status: &GroupStatus) {
        let voters = (!status.changing).then_some(&status.voters);
        if self.late.voters.as_ref() != voters {
            self.late.voters = voters.cloned();
            self.wake_pipelines();
        }
    }

    /// Makes a follower prompt, because a read on it waits for entries.
    pub(crate) fn record_read(&mut self, node: NodeId) {
        if let Some(contact) = self.peers.get_mut(&node) {
            contact.replication.read_at = Some(Instant::now());
            contact.replication.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Makes all followers prompt.
    pub(crate) fn pause_late(&mut self, duration: Duration) {
        self.late.paused_until = self.late.paused_until.max(Some(Instant::now() + duration));
        self.wake_pipelines();
    }

    fn wake_pipelines(&mut self) {
        self.peers.values_mut().filter_map(|it| it.replication.waker.take()).for_each(Waker::wake);
    }

    /// Whether enough other followers, which have responded within `timeout`, come before `node`.
    fn is_late(&self, node: NodeId, timeout: Duration) -> bool {
        let (policy, now) = (&self.late, Instant::now());
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now < at + MEMORY);
        let rank = |id: &NodeId| {
            let contact = self.peers.get(id).filter(|_| policy.candidates.contains(id))?;
            let is_usable = contact.round_trip < Some(NEARBY) && now < contact.sent_at + timeout;
            let it = &contact.replication;
            is_usable.then(|| (is_recent(it.slow_at), !is_recent(it.read_at), it.slow_at, *id))
        };
        let voters = policy.voters.as_ref().filter(|it| it.contains(&node));
        let (Some(voters), Some(own @ (_, true, ..))) = (voters, rank(&node)) else { return false };
        let before = voters.iter().filter_map(rank).filter(|it| *it < own).count();
        policy.paused_until < Some(now) && before >= voters.len() / 2
    }

    /// Moves the followers that have delayed entry `index` to the end of the order.
    fn record_overdue(&mut self, index: u64) {
        for it in self.peers.values_mut().map(|it| &mut it.replication) {
            if it.matched < Some(index) && it.sent >= Some(index) {
                it.slow_at = Some(Instant::now());
            }
        }
        self.late.overdue_in_a_row = self.late.overdue_in_a_row.saturating_add(1);
        match self.late.overdue_in_a_row.checked_sub(MAX_OVERDUE) {
            Some(doublings) => self.pause_late(MEMORY * (1 << doublings.min(4))),
            None => self.wake_pipelines(),
        }
    }
}

/// The entries that wait to be sent to a late follower.
pub(crate) struct LateBatch {
    request: AppendEntriesRequest<Types>,
    bytes: usize,
    period: BoxFuture<'static, ()>,
    /// An uncommitted entry, and when its commit is overdue.
    awaited: Option<(u64, Pin<Box<Sleep>>)>,
}

/// The size of entries that may wait. A new leader's first entry and memberships may not.
fn size(entries: &[RaftEntry]) -> Option<usize> {
    let size = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(payload) => Some(payload.0.len()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    entries.iter().map(size).sum()
}

impl LateBatch {
    /// Takes the entries out of `request`, if they may wait.
    pub(crate) fn begin(
        contacts: &Contacts,
        to: NodeId,
        request: &mut AppendEntriesRequest<Types>,
    ) -> Option<Self> {
        let bytes = size(&request.entries).filter(|it| *it < MAX_BYTES)?;
        let may_wait = (1..MAX_ENTRIES).contains(&request.entries.len())
            && contacts.state().is_late(to, contacts.election_max);
        may_wait.then(|| Self {
            request: AppendEntriesRequest { entries: take(&mut request.entries), ..*request },
            bytes,
            // The shared heartbeat has the same tick, and so the same packet.
            period: rung_sched::sleep_until(rung_sched::tick_within(PERIOD)).boxed(),
            awaited: None,
        })
    }

    /// Adds the entries and the commit of the next request. Returns false if they do not fit.
    pub(crate) fn merge(&mut self, next: &mut AppendEntriesRequest<Types>) -> bool {
        let entries = &mut self.request.entries;
        let fits = entries.last().map(|it| it.log_id) == next.prev_log_id
            && entries.len() + next.entries.len() < MAX_ENTRIES;
        let bytes = size(&next.entries).map(|it| it + self.bytes);
        let Some(bytes) = bytes.filter(|it| fits && *it < MAX_BYTES) else { return false };
        entries.append(&mut next.entries);
        (self.bytes, self.request.leader_commit) = (bytes, next.leader_commit);
        true
    }

    /// Whether to send the batch now. Otherwise the task is woken when that may have changed.
    pub(crate) fn poll_due(
        &mut self,
        contacts: &Contacts,
        to: NodeId,
        context: &mut Context<'_>,
    ) -> bool {
        let mut state = contacts.state();
        if !state.is_late(to, contacts.election_max) {
            return true;
        }
        let commit = self.request.leader_commit.map(|it| it.index);
        if self.awaited.take_if(|(index, _)| Some(*index) <= commit).is_some() {
            state.late.overdue_in_a_row = 0;
        }
        if let Some(last) = self.request.entries.last().filter(|it| Some(it.log_id.index) > commit)
        {
            let timer = || Box::pin(sleep(MIN_OVERDUE.max(3 * state.min_append_time())));
            let (index, timer) = self.awaited.get_or_insert_with(|| (last.log_id.index, timer()));
            if timer.poll_unpin(context).is_ready() {
                state.record_overdue(*index);
                return true;
            }
        }
        state.peers.entry(to).and_modify(|it| it.replication.waker = Some(context.waker().clone()));
        drop(state);
        self.period.poll_unpin(context).is_ready()
    }

    pub(crate) fn into_request(self) -> AppendEntriesRequest<Types> {
        self.request
    }
}
