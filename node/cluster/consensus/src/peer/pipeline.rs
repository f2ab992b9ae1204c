//! The stream of append messages to one follower.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::{Stream, StreamExt};
use openraft::errors::{NetworkError as RaftNetworkError, RPCError};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::sleep;

use super::{Peer, Rpc, append_request, append_result};
use crate::commit_batch::CommitBatch;
use crate::contacts::NEARBY;
use crate::late::LateBatch;
use crate::message::Answer;
use crate::raft_types::{RaftLogId, Types, position};
use crate::traffic::Kind;

enum Sent {
    Waiting(BoxFuture<'static, Rpc<Answer>>),
    Answered(Rpc<Answer>),
}

struct UnderWay {
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
    sent: Sent,
}

/// Messages with entries, several under way, answered in their order.
pub(super) struct Pipeline<'s, S> {
    peer: &'s Peer,
    /// Present for a heartbeat. openraft sends the next one only when this one has ended, so a
    /// lost heartbeat must time out before the follower does.
    heartbeat_timeout: Option<Duration>,
    input: Option<S>,
    under_way: VecDeque<UnderWay>,
    /// The last entry that was sent.
    last: Option<RaftLogId>,
    /// A message that says no more than that entries are committed, and how long it waits
    /// for the next one that has some.
    held: Option<(AppendEntriesRequest<Types>, BoxFuture<'static, ()>)>,
    batch: CommitBatch,
    /// The entries that a late follower has yet to be sent.
    late: Option<LateBatch>,
    answered: u64,
    ended: bool,
}

/// For so long a follower does not learn that the last entries are committed, if it could
/// learn it from the next ones. A message by itself, and its answer, cost as much as those
/// that carry entries, and while something is written the next entries are seldom later.
const HELD: Duration = Duration::from_millis(1);

impl<'s, S> Pipeline<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    pub(super) fn new(peer: &'s Peer, input: S, heartbeat_timeout: Option<Duration>) -> Self {
        Self {
            peer,
            heartbeat_timeout,
            input: Some(input),
            under_way: VecDeque::new(),
            last: None,
            held: None,
            batch: CommitBatch::default(),
            late: None,
            answered: 0,
            ended: false,
        }
    }

    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Rpc<AppendResult<Types>>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        self.send_more(context);
        let Some(first) = self.under_way.front_mut() else {
            return if self.input.is_none() { Poll::Ready(None) } else { Poll::Pending };
        };
        let answer = match &mut first.sent {
            Sent::Answered(answer) => std::mem::replace(answer, Ok(Answer::Appended)),
            Sent::Waiting(call) => match call.poll_unpin(context) {
                Poll::Ready(answer) => answer,
                Poll::Pending => return Poll::Pending,
            },
        };
        let UnderWay { previous, last, .. } =
            self.under_way.pop_front().expect("the first was just seen");
        // The next poll refills the window. This response could confirm a request taken now.
        let result = self.result(answer, previous, last);
        self.answered += 1;
        self.ended = !matches!(result, Ok(Ok(acknowledged)) if acknowledged == last);
        Poll::Ready(Some(result))
    }

    /// Sends until the window is full. Each call is polled once here, so that
    /// the messages are queued in their order.
    fn send_more(&mut self, context: &mut Context<'_>) {
        while self.under_way.len() < self.peer.peers.window {
            let Some(input) = &mut self.input else { break };
            match input.poll_next_unpin(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.input = None,
                Poll::Ready(Some(request)) => self.accept(request, context),
            }
        }
        let Peer { peers, to, .. } = self.peer;
        if let Some(late) = &mut self.late
            && (self.input.is_none() || late.poll_due(&peers.contacts, *to, context))
        {
            self.flush_late(context);
        }
        if let Some((request, mut until)) = self.held.take() {
            let is_due = self.input.is_none() || until.poll_unpin(context).is_ready();
            if is_due && self.peer.commit_delay().is_some() {
                self.peer.announce_commit(&request);
                self.batch = CommitBatch::default();
            } else if is_due && self.under_way.len() < self.peer.peers.window {
                self.push(&request, context);
            } else {
                self.held = Some((request, until));
            }
        }
    }

    fn accept(&mut self, mut request: AppendEntriesRequest<Types>, context: &mut Context<'_>) {
        if self.late.as_mut().is_some_and(|late| late.merge(&mut request)) {
            return;
        }
        self.flush_late(context);
        // The next one says what it says.
        if self.says_only_what_is_committed(&request) {
            let until = self.held.take().map(|(_, until)| until);
            let until = until.unwrap_or_else(|| match self.peer.batch_period() {
                Some(period) => rung_sched::sleep_until(rung_sched::tick_within(period)).boxed(),
                None => sleep(self.peer.commit_delay().unwrap_or(HELD)).boxed(),
            });
            self.held = Some((request, until));
            return;
        }
        self.held = None;
        // The first message of a stream finds out where the follower's log ends.
        if self.answered > 0 {
            self.late = LateBatch::begin(&self.peer.peers.contacts, self.peer.to, &mut request);
        }
        if self.late.is_none() {
            self.push_entries(request, context);
        }
    }

    fn flush_late(&mut self, context: &mut Context<'_>) {
        if let Some(late) = self.late.take() {
            self.push_entries(late.into_request(), context);
        }
    }

    fn push_entries(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
        context: &mut Context<'_>,
    ) {
        if self.peer.batch_period().is_some() {
            self.batch.add(&mut request);
        }
        self.push(&request, context);
    }

    fn says_only_what_is_committed(&self, request: &AppendEntriesRequest<Types>) -> bool {
        request.entries.is_empty() && self.last.is_some() && request.prev_log_id == self.last
    }

    fn push(&mut self, request: &AppendEntriesRequest<Types>, context: &mut Context<'_>) {
        let sent = self.send(request, context);
        let last = request.entries.last().map(|entry| entry.log_id);
        self.last = last.or(self.last);
        let (previous, last) = (request.prev_log_id, last.or(request.prev_log_id));
        self.under_way.push_back(UnderWay { previous, last, sent });
    }

    fn send(&self, request: &AppendEntriesRequest<Types>, context: &mut Context<'_>) -> Sent {
        if self.peer.is_for_heartbeats && self.peer.skips_heartbeat() {
            return Sent::Answered(Ok(Answer::Appended));
        }
        // On a busy stream, a message without entries may queue behind many that have some.
        let Peer { peers, to, .. } = self.peer;
        let deadline = peers.append_deadline;
        let mut call = peers.call(*to, append_request(request), &request.entries, deadline);
        if let Some(limit) = self.heartbeat_timeout {
            let timed_out = |error| Err(RPCError::Network(RaftNetworkError::new(&error)));
            let limited = tokio::time::timeout(limit + rung_sched::allowance(), call);
            call = limited.map(move |result| result.unwrap_or_else(timed_out)).boxed();
        }
        match call.poll_unpin(context) {
            Poll::Ready(answer) => Sent::Answered(answer),
            Poll::Pending => Sent::Waiting(call),
        }
    }

    fn result(
        &self,
        answer: Rpc<Answer>,
        previous: Option<RaftLogId>,
        last: Option<RaftLogId>,
    ) -> Rpc<AppendResult<Types>> {
        let result = append_result(answer?, previous, last)?;
        // The follower had accepted the messages before this one when it answered
        // them, so it misses `previous` only because this one overtook them. That
        // says nothing about its log, and the protocol would take it for a loss.
        if self.answered > 0 && matches!(result, Err(AppendError::Conflict { .. })) {
            return Err(RPCError::Network(RaftNetworkError::from_string(
                "a message arrived out of order",
            )));
        }
        Ok(result)
    }
}

impl Peer {
    /// How long a commit waits for the next entries, if a one-way message announces it then.
    fn commit_delay(&self) -> Option<Duration> {
        let contacts = &self.peers.contacts;
        let delay = self.peers.commit_delay?;
        Some(if contacts.round_trip(self.to) < NEARBY { delay } else { HELD })
    }

    fn batch_period(&self) -> Option<Duration> {
        self.peers.batches_commits.then(|| self.commit_delay())?.filter(|delay| *delay > HELD)
    }

    fn announce_commit(&self, request: &AppendEntriesRequest<Types>) {
        let Self { peers, to, .. } = self;
        let known = peers.contacts.state().peers.get(to).and_then(|it| it.known_commit);
        if known < request.leader_commit.as_ref().map(position) {
            peers.traffic.count(Some(Kind::Commit));
            peers.network.post(*to, peers.encode(append_request(request), &[], None));
        }
    }

    /// Whether to acknowledge this heartbeat locally; see [`crate::Group::prepare_proposal`].
    fn skips_heartbeat(&self) -> bool {
        let mut state = self.peers.contacts.state();
        state.peers.get_mut(&self.to).is_some_and(|it| std::mem::take(&mut it.skips_heartbeat))
    }
}
