//! One replica's connection to another, as the protocol uses it.

mod pipeline;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{
    NetworkError as RaftNetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use rung_proto::encoding;
use rung_proto::{Generation, GroupId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::pipeline::Pipeline;
use crate::contacts::{Contacts, Stamp};
use crate::message::{Answer, Ballot, Header, Request, SnapshotHeader, encode_request};
use crate::network::{ByteStream, Network, NetworkError};
use crate::raft_types::{RaftEntry, RaftLogId, RaftVote, Types, log_id, position};
use crate::replica::{LiveSnapshot, RaftSnapshot, SnapshotData};
use crate::snapshot_store::blocking;
use crate::traffic::{Kind, Traffic};

/// The largest answer at the end of a snapshot's stream, in bytes.
pub(crate) const MAX_STREAM_ANSWER: u32 = 4 << 10;
const PIECE: usize = 256 << 10;

/// Connects the replicas of one group.
#[derive(Clone)]
pub(crate) struct Peers {
    pub network: Arc<dyn Network>,
    /// That of the node, which changes when a new one has begun.
    pub generation: Arc<AtomicU64>,
    pub group: GroupId,
    pub window: usize,
    /// How long a message with entries may take, the follower's disk included.
    pub append_deadline: Duration,
    /// Whether heartbeats are paused, so that the followers can elect another leader.
    pub is_muted: Arc<AtomicBool>,
    pub is_verified_by: Option<crate::reversion::IsVerifiedBy>,
    pub commit_delay: Option<Duration>,
    pub batches_commits: bool,
    pub contacts: Arc<Contacts>,
    pub traffic: Arc<Traffic>,
}

/// One replica's connection to another.
pub(crate) struct Peer {
    peers: Peers,
    to: NodeId,
    /// Whether it carries only heartbeats, whose responses do not advance replication.
    is_for_heartbeats: bool,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Peer {
        Peer { peers: self.clone(), to: NodeId(target), is_for_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &EmptyNode) -> Peer {
        Peer { is_for_heartbeats: true, ..self.new_client(target, node).await }
    }
}

type Rpc<T> = Result<T, RPCError<Types>>;

fn rpc_error(error: &NetworkError) -> RPCError<Types> {
    match error {
        // The protocol asks again at once after these, and waits after the others.
        NetworkError::NoAnswer(..) => RPCError::Network(RaftNetworkError::new(error)),
        NetworkError::Unreachable(..) | NetworkError::Refused(..) => {
            RPCError::Unreachable(Unreachable::new(error))
        }
    }
}

fn strange(answer: &Answer) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(format!(
        "the response does not match the request: {answer:?}"
    )))
}

fn decode_answer(bytes: &[u8]) -> Rpc<Answer> {
    encoding::decode(bytes).map_err(|error| RPCError::Unreachable(Unreachable::from_string(error)))
}

impl Peers {
    fn generation(&self) -> Generation {
        Generation(self.generation.load(Ordering::Acquire))
    }

    /// Whether `request` belongs to an election, and `peer` may yet report a reversion.
    pub(crate) fn withholds_vote(&self, peer: NodeId, request: &Request) -> bool {
        matches!(request, Request::Vote { .. } | Request::PreVote { .. })
            && self.is_verified_by.as_ref().is_some_and(|is_verified_by| !is_verified_by(peer))
    }

    pub(crate) fn call(
        &self,
        to: NodeId,
        request: Request,
        entries: &[RaftEntry],
        deadline: Duration,
    ) -> BoxFuture<'static, Rpc<Answer>> {
        let is_heartbeat = matches!(request, Request::Append { entries: 0, .. });
        if is_heartbeat && self.is_muted.load(Ordering::Relaxed) {
            let error = NetworkError::Unreachable(to, "heartbeats are paused".to_owned());
            return std::future::ready(Err(rpc_error(&error))).boxed();
        }
        if self.withholds_vote(to, &request) {
            let error = NetworkError::Unreachable(to, "it has not verified this node".to_owned());
            return std::future::ready(Err(rpc_error(&error))).boxed();
        }
        if let Request::Append { ballot, previous, .. } = request {
            let (contacts, sent) = (Arc::clone(&self.contacts), self.contacts.stamp(to));
            let last = entries.last().map(|it| it.log_id.index).or(previous.map(|it| it.index));
            if !is_heartbeat {
                contacts.state().record_sent(to, last);
            }
            let call = self.exchange(to, request, entries, Some(sent), deadline);
            return Box::pin(async move {
                let answer = call.await?;
                let (sent, matched) = match answer {
                    Answer::Promised => (sent, last),
                    Answer::Appended => (sent.without_lease(), last),
                    Answer::AppendedUpTo(it) => (sent.without_lease(), it.map(|it| it.index)),
                    Answer::Conflict => (sent.without_lease(), None),
                    _ => return Ok(answer),
                };
                contacts.record(to, ballot.term, sent, is_heartbeat, matched);
                contacts.wait_for_holders(matched).await;
                Ok(answer)
            });
        }
        self.exchange(to, request, entries, None, deadline).boxed()
    }

    pub(crate) fn exchange(
        &self,
        to: NodeId,
        request: Request,
        entries: &[RaftEntry],
        stamp: Option<Stamp>,
        deadline: Duration,
    ) -> impl Future<Output = Rpc<Answer>> + use<> {
        let deadline = match request {
            // These carry the deadline of a caller.
            Request::ReadIndex { .. } | Request::LastCommit { .. } | Request::IsComplete { .. } => {
                deadline
            }
            _ => deadline + rung_sched::allowance(),
        };
        let (kind, traffic) = (Kind::of(&request), Arc::clone(&self.traffic));
        traffic.count(kind);
        let answer = if matches!(request, Request::LastCommit { .. }) {
            self.network.query(to, self.encode(request, &[], stamp), deadline)
        } else {
            self.network.call(to, self.encode(request, entries, stamp), deadline)
        };
        async move {
            let bytes: Bytes = answer.await.map_err(|error| rpc_error(&error))?;
            traffic.count(kind);
            decode_answer(&bytes)
        }
    }

    /// Encodes a request that is about to be sent, and records the commit that it announces.
    fn encode(&self, request: Request, entries: &[RaftEntry], stamp: Option<Stamp>) -> Bytes {
        if let Request::Append { commit, .. } = request {
            let mut state = self.contacts.state();
            state.announced = state.announced.max(commit);
        }
        let (generation, lease_ms) = (self.generation(), stamp.and_then(|it| it.lease_ms));
        encode_request(&Header { generation, group: self.group, request, lease_ms }, entries)
    }

    /// Ends this leader's lease on a follower. It is a transfer to the leader itself, so it
    /// starts no election.
    pub(crate) async fn release(&self, follower: NodeId, ballot: Ballot, deadline: Duration) {
        let request = Request::Transfer { to: ballot.node, ballot, last: None };
        // No response is expected by a leader that has lost its quorum.
        let _ = self.call(follower, request, &[], deadline).await;
    }

    /// Asks a replica whether it takes part in elections, and lets it wait for that
    /// for half of the deadline.
    pub(crate) async fn is_complete(&self, node: NodeId, deadline: Duration) -> bool {
        let deadline_ms = u32::try_from(deadline.as_millis() / 2).unwrap_or(u32::MAX);
        let answer = self.call(node, Request::IsComplete { deadline_ms }, &[], deadline).await;
        matches!(answer, Ok(Answer::Complete(true)))
    }
}

fn append_request(rpc: &AppendEntriesRequest<Types>) -> Request {
    Request::Append {
        ballot: (&rpc.vote).into(),
        previous: rpc.prev_log_id.as_ref().map(position),
        commit: rpc.leader_commit.as_ref().map(position),
        entries: u32::try_from(rpc.entries.len()).expect("a message has at most 4096 entries"),
    }
}

/// The result of a request with the entries after `previous`, up to `last`.
fn append_result(
    answer: Answer,
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
) -> Rpc<AppendResult<Types>> {
    Ok(match (answer, previous) {
        (Answer::Appended | Answer::Promised, _) => Ok(last),
        (Answer::AppendedUpTo(matched), _) => Ok(matched.map(log_id)),
        // Responses carry no hint, so the leader finds the common prefix by binary search.
        (Answer::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
        (Answer::Higher(ballot), _) => Err(AppendError::HigherVote(ballot.into())),
        (other, _) => return Err(strange(&other)),
    })
}

fn vote_response(answer: Answer) -> Rpc<VoteResponse<Types>> {
    match answer {
        Answer::Vote { ballot, granted, last } => {
            Ok(VoteResponse::new(RaftVote::from(ballot), last.map(log_id), granted))
        }
        other => Err(strange(&other)),
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let deadline = self.peers.append_deadline;
        let call = self.peers.call(self.to, append_request(&rpc), &rpc.entries, deadline);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        append_result(call.await?, rpc.prev_log_id, last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let heartbeat_timeout = self.is_for_heartbeats.then(|| option.hard_ttl());
        let mut pipeline = Pipeline::new(self, input, heartbeat_timeout);
        let answers = futures_util::stream::poll_fn(move |context| pipeline.poll_next(context));
        async move { Ok(answers.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        let request = Request::Vote {
            ballot: (&rpc.vote).into(),
            last: rpc.last_log_id.as_ref().map(position),
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        // A voter first waits out its promise and then its disk. A late grant still counts.
        vote_response(self.peers.call(self.to, request, &[], self.peers.append_deadline).await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        let request = Request::PreVote {
            ballot: (&rpc.vote).into(),
            last: rpc.last_log_id.as_ref().map(position),
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        vote_response(self.peers.call(self.to, request, &[], option.hard_ttl()).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let transfer = self.send_snapshot(&vote, snapshot.snapshot, option.hard_ttl());
        let cancel = std::pin::pin!(cancel);
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = transfer => sent.map_err(|error| rpc_error(&error).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<Types>> {
        let request = Request::Transfer {
            ballot: rpc.from_leader().into(),
            to: NodeId(*rpc.to_node_id()),
            last: rpc.last_log_id().map(position),
        };
        // The receiver releases its promise, and its vote request releases those of the others.
        let (contacts, term) = (&self.peers.contacts, rpc.from_leader().leader_id.term);
        contacts.state().release(term);
        contacts.wait_for_holders(Some(u64::MAX)).await;
        match self.peers.call(self.to, request, &[], option.hard_ttl()).await? {
            Answer::Transferring => Ok(Ok(())),
            Answer::TransferVoteChanged { expected, actual } => {
                Ok(Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                }))
            }
            Answer::TransferNotFlushed { expected, actual } => {
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(log_id),
                    actual: actual.map(log_id),
                }))
            }
            other => Err(strange(&other)),
        }
    }
}

impl Peer {
    /// `limit` applies to each step, because the whole transfer takes as long as its size requires.
    async fn send_snapshot(
        &self,
        vote: &RaftVote,
        data: SnapshotData,
        limit: Duration,
    ) -> Result<SnapshotResponse<Types>, NetworkError> {
        let bytes = match &data {
            SnapshotData::File(file) => Some(file.bytes),
            SnapshotData::Live(_) => None,
            SnapshotData::Nothing | SnapshotData::Landed(_) => {
                let why = "the state machine has no snapshot to send yet".to_owned();
                return Err(NetworkError::Unreachable(self.to, why));
            }
        };
        let lost = |error: io::Error| NetworkError::NoAnswer(self.to, error.to_string());
        let header = SnapshotHeader {
            generation: self.peers.generation(),
            group: self.peers.group,
            ballot: vote.into(),
            bytes,
        };
        let header = Bytes::from(encoding::encode(&header));
        let stream = self.peers.network.open_stream(self.to, header, self.peers.append_deadline);
        let ByteStream { mut send, mut receive } = stream.await?;
        let mut sent = None;
        match data {
            SnapshotData::File(file) => {
                let mut offset = 0;
                while offset < file.bytes {
                    let piece = file.piece(offset, PIECE).map_err(lost)?;
                    within(limit, send.write_all(&piece)).await.map_err(lost)?;
                    offset += piece.len() as u64;
                }
            }
            SnapshotData::Live(live) => {
                let LiveSnapshot { mut encoder, sending } = *live;
                while let Some(piece) = blocking(|| encoder.next_piece()).map_err(lost)? {
                    within(limit, send.write_all(&piece)).await.map_err(lost)?;
                    sending.sent(piece.len() as u64);
                }
                sent = Some(sending);
            }
            SnapshotData::Nothing | SnapshotData::Landed(_) => {}
        }
        within(limit, send.shutdown()).await.map_err(lost)?;
        let size = within(limit, receive.read_u32()).await.map_err(lost)?;
        if size > MAX_STREAM_ANSWER {
            return Err(NetworkError::Refused(
                self.to,
                format!("a response of {size} bytes exceeds the limit"),
            ));
        }
        let mut answer = vec![0; size as usize];
        within(limit, receive.read_exact(&mut answer)).await.map_err(lost)?;
        drop(sent);
        match encoding::decode(&answer) {
            Ok(Answer::SnapshotInstalled(ballot)) => Ok(SnapshotResponse::new(ballot.into())),
            Ok(other) => Err(NetworkError::Refused(self.to, format!("{other:?}"))),
            Err(error) => Err(NetworkError::Refused(self.to, error.to_string())),
        }
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, step).await?
}

/// An answer to a snapshot, as it ends the stream.
pub(crate) fn stream_answer(answer: &Answer) -> Vec<u8> {
    let encoded = encoding::encode(answer);
    let size = u32::try_from(encoded.len()).expect("an answer has a few hundred bytes");
    [&size.to_be_bytes()[..], &encoded].concat()
}
