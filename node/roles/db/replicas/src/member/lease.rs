//! The actor that renews a primary's lease. Without the lease, the SQL port forwards no request.

use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use rung_postgres::{Answer, Group as _, Question};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::time::timeout;

use crate::member::Member;
use crate::member::handle::Replicas;
use crate::member::peers::Peers;

/// How often the lease is renewed from the Raft group's heartbeats.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a primary that does not lead the group polls the other replicas instead.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub fn spec(replicas: &Replicas, member: &Member) -> ChildSpec {
    let (replicas, member) = (replicas.clone(), member.clone());
    let create = move |cx: &Context<LeaseMessage>| {
        cx.watch(member.server.report(), || LeaseMessage::Renew);
        // A primary that has just been appointed needs the lease at once.
        cx.watch(member.ledger.clone(), || LeaseMessage::Poll);
        cx.notify(LeaseMessage::Poll);
        LeaseActor {
            replicas: replicas.clone(),
            peers: Peers { host: replicas.host.clone(), member: member.clone() },
            next_renewal: cx.timer(|| LeaseMessage::Renew),
            next_poll: cx.timer(|| LeaseMessage::Poll),
            polled_term: None,
            held: false,
        }
    };
    ChildSpec::actor("lease", create).never_give_up()
}

enum LeaseMessage {
    Renew,
    Poll,
    /// A poll for a term has ended. It carries its start time if a majority confirmed the term.
    Polled(u64, Option<Instant>),
}

struct LeaseActor {
    replicas: Replicas,
    peers: Peers,
    /// Both timers rest on a replica, until the ledger appoints it.
    next_renewal: Timer,
    next_poll: Timer,
    /// The term of the poll in progress.
    polled_term: Option<u64>,
    /// Whether the lease held after the last message.
    held: bool,
}

impl Actor for LeaseActor {
    type Message = LeaseMessage;

    async fn handle(&mut self, message: LeaseMessage, cx: &Context<LeaseMessage>) -> TaskResult {
        // The manager may have seen the lease expire since the last message.
        let held_until_now = self.peers.member.lease.holds();
        match message {
            LeaseMessage::Renew => {}
            LeaseMessage::Poll => self.poll(cx),
            LeaseMessage::Polled(term, confirmed) => {
                if let Some(began) = confirmed {
                    self.peers.member.lease.extend(began + self.peers.lease());
                }
                self.polled_term.take_if(|polled| *polled == term);
                self.next_poll.set(POLL_INTERVAL);
            }
        }
        self.renew(held_until_now);
        Ok(())
    }
}

impl LeaseActor {
    fn renew(&mut self, held_until_now: bool) {
        let member = &self.peers.member;
        let status = member.group.status();
        let (voters, acknowledged) = {
            let status = status.borrow();
            (status.voters.len(), status.quorum_acknowledged.map(tokio::time::Instant::into_std))
        };
        if let Some(at) = if voters > 1 { acknowledged } else { Some(Instant::now()) } {
            member.lease.extend(at + self.peers.lease());
        }
        member.lease.set_suspended(member.report().commits_stall);
        let holds = member.lease.holds();
        if std::mem::replace(&mut self.held, holds) != holds || held_until_now != holds {
            self.replicas.mark_changed();
        }
        if holds || member.term().is_some_and(|term| term.node == self.peers.host.id) {
            self.next_renewal.set_at(rung_sched::tick_within(RENEW_INTERVAL));
        }
    }

    /// Messages from the group's leader may be old. Responses are newer than their request.
    fn poll(&mut self, cx: &Context<LeaseMessage>) {
        let Peers { host, member } = &self.peers;
        let Some(term) = member.term().filter(|term| term.node == host.id) else { return };
        self.next_poll.set_at(rung_sched::tick_within(POLL_INTERVAL));
        if member.group.status().borrow().is_leader() || self.polled_term == Some(term.number) {
            return;
        }
        self.polled_term = Some(term.number);
        let (peers, duration) = (self.peers.clone(), self.peers.lease());
        cx.pipe(async move {
            let began = Instant::now();
            let confirmed = timeout(duration, has_majority(&peers, term.number)).await;
            LeaseMessage::Polled(term.number, (confirmed == Ok(true)).then_some(began))
        });
    }
}

/// Nothing watches for stalled commits any more, so the lease ends with its actor.
impl Drop for LeaseActor {
    fn drop(&mut self) {
        self.peers.member.lease.set_suspended(true);
        self.replicas.mark_changed();
    }
}

/// Whether a majority of the voters has not been sealed for a later term.
async fn has_majority(peers: &Peers, term: u64) -> bool {
    let voters = peers.voters();
    let others = voters.iter().filter(|node| **node != peers.host.id);
    let mut responses: FuturesUnordered<_> =
        others.map(|node| peers.ask(*node, Question::Report)).collect();
    let mut confirmed = 1;
    while confirmed * 2 <= voters.len() {
        match responses.next().await {
            Some(Ok(Answer::Report(report))) if report.is_with(term) => confirmed += 1,
            Some(_) => {}
            None => return false,
        }
    }
    true
}
