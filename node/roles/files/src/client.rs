//! Routes queries and mutations to a replica, and retries them through a failover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_bucket::BucketError;
use rung_proto::{NodeId, encoding};
use rung_transport::{CallError, Lane};
use tokio::time::{Instant, sleep};

use crate::protocol::{Mutation, Query, Refusal, Reply, Request, RequestId, Response};
use crate::state::BucketState;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// A follower that needs longer has fallen behind, and the primary is queried.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const PRIMARY_POLL: Duration = Duration::from_millis(100);

/// Numbers the mutations of one process.
pub(crate) struct Session {
    id: u64,
    /// The last number, and the numbers of unfinished requests.
    numbers: Mutex<(u64, BTreeSet<u64>)>,
}

struct Unfinished<'a>(&'a Session, RequestId);

impl Session {
    pub fn new() -> Self {
        Self { id: rand::random(), numbers: Mutex::default() }
    }

    fn begin(&self) -> Unfinished<'_> {
        let (last, unfinished) = &mut *self.numbers.lock();
        *last += 1;
        let floor = unfinished.first().copied().unwrap_or(*last);
        unfinished.insert(*last);
        Unfinished(self, RequestId { session: self.id, number: *last, floor, is_retry: false })
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.numbers.lock().1.remove(&self.1.number);
    }
}

impl BucketState {
    pub async fn query(self: &Arc<Self>, query: Query) -> Result<Response, BucketError> {
        Ok(self.route(Request::Query(query)).await?)
    }

    pub async fn mutate(self: &Arc<Self>, mutation: Mutation) -> Reply {
        let unfinished = self.session.begin();
        self.route(Request::Write(unfinished.1, mutation)).await
    }

    async fn route(self: &Arc<Self>, mut request: Request) -> Reply {
        let until = Instant::now() + self.limits().request_timeout;
        let (mut hint, mut uncertain, mut attempt) = (None, false, 0);
        let mut why = "it has no primary".to_owned();
        while Instant::now() < until {
            let primaries = self.primaries();
            let is_first_query = attempt == 0 && matches!(request, Request::Query(_));
            let (target, timeout) = match hint.take() {
                _ if is_first_query && self.serves(self.me()) => {
                    (Some(self.me()), FOLLOWER_TIMEOUT)
                }
                Some(hint) => (Some(hint), ATTEMPT_TIMEOUT),
                None => (self.guess_primary(primaries, attempt), ATTEMPT_TIMEOUT),
            };
            let timeout = timeout.min(until.saturating_duration_since(Instant::now()));
            let reply = match target {
                Some(target) => tokio::select! {
                    biased;
                    reply = self.send(target, &request, timeout) => reply,
                    () = self.primary_replaced(primaries, target) => Err(Refusal::Uncertain),
                },
                None => Err(Refusal::retry("it has no replica yet")),
            };
            match reply {
                Err(Refusal::Retry { primary, why: reason }) => (hint, why) = (primary, reason),
                Err(Refusal::Uncertain) => match &mut request {
                    Request::Write(id, _) => (id.is_retry, uncertain) = (true, true),
                    _ => "its primary does not respond".clone_into(&mut why),
                },
                // The shard reports this without consulting the recorded replies.
                Err(Refusal::Bucket(BucketError::DiskFull)) if uncertain => break,
                reply => return reply,
            }
            if attempt > 0 {
                sleep(RETRY_DELAY).await;
            }
            attempt += 1;
        }
        Err(if uncertain { Refusal::Uncertain } else { Refusal::retry(why) })
    }

    /// The primary according to the local replica, which learns it first, and to the directory.
    fn primaries(&self) -> [Option<NodeId>; 2] {
        let elected = self.shard().and_then(|shard| shard.group().status().borrow().leader);
        [elected, self.place(|place| place.primary).flatten()]
    }

    /// Either source may be stale, so attempts alternate. Any replica can name the primary.
    fn guess_primary(&self, primaries: [Option<NodeId>; 2], attempt: usize) -> Option<NodeId> {
        primaries[attempt % 2].or(primaries[1 - attempt % 2]).or_else(|| {
            let replicas: Vec<NodeId> =
                self.place(|place| place.copies.iter().map(|copy| copy.node).collect())?;
            let up: Vec<NodeId> = replicas.into_iter().filter(|node| self.is_up(*node)).collect();
            up.get(attempt.checked_rem(up.len())?).copied()
        })
    }

    /// Returns when a new primary is known, so that no request waits for a dead one.
    async fn primary_replaced(&self, known: [Option<NodeId>; 2], target: NodeId) {
        loop {
            sleep(PRIMARY_POLL).await;
            let mut changes = self.primaries().into_iter().zip(known);
            if changes.any(|(now, before)| now != before && now.is_some_and(|now| now != target)) {
                return;
            }
        }
    }

    /// Makes one attempt on one node.
    pub async fn send(self: &Arc<Self>, to: NodeId, request: &Request, timeout: Duration) -> Reply {
        if to == self.me() {
            return Box::pin(self.execute(request.clone(), timeout)).await;
        }
        let config = &self.node.config;
        let body = self.envelope(request);
        match config.mesh.call(to, Lane::Calls, config.service, body, timeout).await {
            Ok(reply) => encoding::decode(&reply).unwrap_or(Err(Refusal::Uncertain)),
            Err(error) if error.outcome_unknown() => Err(Refusal::Uncertain),
            Err(error @ CallError::TooLarge { .. }) => {
                Err(BucketError::InvalidArgument(error.to_string()).into())
            }
            Err(error) => Err(Refusal::retry(format_args!("node {to}: {error}"))),
        }
    }
}
