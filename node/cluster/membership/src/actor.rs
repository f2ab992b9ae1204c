//! The actor that owns [`Swim`]: it runs the timers, sends the protocol's messages over the mesh
//! and publishes the view.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt, stream};
use rung_proto::NodeId;
use rung_runtime::{Actor, Context, Reply, TaskResult, Timer};
use rung_transport::{Datagram, Lane, Mesh, PeerIdentity};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;

use crate::codec::DecodeError;
use crate::driver::MembershipConfig;
use crate::swim::{Checkpoint, Counters, Output, Seed, Swim};
use crate::view::{Event, MemberState, MembershipView};

/// The deadline of a state exchange with a peer.
pub(crate) const EXCHANGE_DEADLINE: Duration = Duration::from_secs(2);
/// The most datagrams in one message, so that timers are not delayed by a flood.
const BATCH: usize = 64;

pub(crate) enum Message {
    Datagrams(Vec<Datagram>),
    /// Connections that closed; their peers are probed soon.
    Closed(Vec<PeerIdentity>),
    Timeout,
    /// A peer sent its state and wants ours.
    Exchange {
        from: NodeId,
        body: Bytes,
        reply: Reply<Result<Bytes, DecodeError>>,
    },
    /// An exchange that this node began has ended, with or without a response.
    Exchanged(NodeId, Option<Bytes>),
    Introduce(Seed),
    /// The machine of a suspect refuses connections to its ports.
    ProcessExited(NodeId),
    Remove(NodeId),
    Leave(Reply<()>),
}

/// What outlives a restart of the actor.
pub(crate) struct Setup {
    pub(crate) config: MembershipConfig,
    pub(crate) mesh: Mesh,
    pub(crate) clock: Clock,
    pub(crate) datagrams: Arc<Mutex<mpsc::Receiver<Datagram>>>,
    pub(crate) closed: Arc<Mutex<mpsc::Receiver<PeerIdentity>>>,
    pub(crate) view: watch::Sender<Arc<MembershipView>>,
    pub(crate) counters: watch::Sender<Counters>,
    pub(crate) checkpoint: watch::Sender<Checkpoint>,
}

pub(crate) struct MembershipActor {
    setup: Arc<Setup>,
    swim: Swim,
    timer: Timer,
}

impl MembershipActor {
    pub(crate) fn new(setup: Arc<Setup>, cx: &Context<Message>) -> Self {
        cx.forward(batches(Arc::clone(&setup.datagrams)).map(Message::Datagrams));
        cx.forward(batches(Arc::clone(&setup.closed)).map(Message::Closed));
        cx.notify(Message::Timeout);
        let config = &setup.config;
        let mut swim = Swim::resume(
            setup.checkpoint.borrow().clone(),
            *setup.counters.borrow(),
            config.settings.clone(),
            config.seeds.clone(),
            config.random_seed,
            setup.clock.now(),
        );
        swim.align_probes(setup.clock.time(rung_sched::tick_within(Duration::from_secs(1))));
        Self { setup, swim, timer: cx.timer(|| Message::Timeout) }
    }

    /// Sends datagrams and publishes changes. Returns the exchanges to run.
    fn flush(&mut self) -> Vec<impl Future<Output = Message> + use<>> {
        let mut exchanges = Vec::new();
        while let Some(output) = self.swim.poll_output() {
            match output {
                Output::Send { to, address, body } => {
                    self.setup.mesh.send_datagram(to, address, body);
                }
                Output::Exchange { to, address, body } => {
                    exchanges.push(exchange(Arc::clone(&self.setup), to, address, body));
                }
                Output::Event(event) => self.record(&event),
            }
        }
        self.setup.counters.send_replace(self.swim.counters());
        if self.setup.view.borrow().version != self.swim.version() {
            self.setup.checkpoint.send_replace(self.swim.checkpoint());
            self.setup.view.send_replace(Arc::new(self.swim.view()));
        }
        exchanges
    }

    /// Updates the mesh's address book, and logs.
    fn record(&self, event: &Event) {
        let (mesh, node) = (&self.setup.mesh, self.setup.config.node);
        match event {
            Event::Changed { member, before } => {
                mesh.set_peer_dc(member.node, member.dc.as_str());
                mesh.set_peer(member.node, member.address);
                let before = before.map_or("unknown", MemberState::name);
                tracing::info!(
                    %node, member = %member.node, name = %member.name,
                    incarnation = %member.incarnation, address = %member.address, before,
                    state = member.state.name(), "a member's state changed"
                );
            }
            Event::Forgotten(member) => mesh.remove_peer(*member),
            Event::Renewed => tracing::warn!(%node, "the cluster had declared this node down"),
            // The protocol has logged it as an error.
            Event::Superseded(_) => {}
        }
    }
}

impl Actor for MembershipActor {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        let now = self.setup.clock.now();
        match message {
            Message::Datagrams(datagrams) => {
                for Datagram { from, body, .. } in datagrams {
                    if let Err(error) = self.swim.handle_datagram(now, from.node, &body) {
                        tracing::debug!(peer = %from.node, %error, "refused a datagram");
                    }
                }
            }
            Message::Closed(peers) => peers.iter().for_each(|peer| self.swim.hint(now, peer.node)),
            Message::Timeout => {}
            Message::Exchange { from, body, reply } => {
                reply.send(self.swim.exchange(now, from, &body));
            }
            Message::Exchanged(peer, response) => {
                if let Err(error) = self.swim.exchanged(now, peer, response.as_deref()) {
                    tracing::warn!(%peer, %error, "refused the state of a peer");
                }
            }
            Message::Introduce(seed) => self.swim.introduce(now, seed),
            Message::ProcessExited(node) => self.swim.process_exited(now, node),
            Message::Remove(node) => self.swim.remove(now, node),
            Message::Leave(reply) => {
                self.swim.leave(now);
                let farewells = join_all(self.flush());
                cx.spawn(async move {
                    farewells.await;
                    reply.send(());
                });
            }
        }
        if self.swim.next_timeout().is_some_and(|due| due <= now) {
            self.swim.handle_timeout(now);
        }
        for exchange in self.flush() {
            cx.pipe(exchange);
        }
        match self.swim.next_timeout() {
            Some(due) => self.timer.set_at(self.setup.clock.instant(due)),
            None => self.timer.cancel(),
        }
        Ok(())
    }
}

async fn exchange(setup: Arc<Setup>, to: NodeId, address: SocketAddr, body: Bytes) -> Message {
    setup.mesh.set_peer(to, address);
    let call = setup.mesh.call(to, Lane::Control, setup.config.service, body, EXCHANGE_DEADLINE);
    let response = call.await.inspect_err(|error| {
        tracing::debug!(peer = %to, %error, "a membership exchange failed");
    });
    Message::Exchanged(to, response.ok())
}

/// Reads a channel in batches. The lock only passes the receiver from one life to the next.
fn batches<T: Send>(receiver: Arc<Mutex<mpsc::Receiver<T>>>) -> impl Stream<Item = Vec<T>> {
    stream::unfold(receiver, |receiver| async move {
        let mut batch = Vec::new();
        let count = receiver.lock().await.recv_many(&mut batch, BATCH).await;
        (count > 0).then_some((batch, receiver))
    })
}

/// The time since 1970 at the start, and monotonic from then on.
pub(crate) struct Clock {
    began: Instant,
    began_unix: Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Self { began: Instant::now(), began_unix: unix.unwrap_or_default() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.time(Instant::now())
    }

    fn time(&self, instant: Instant) -> Duration {
        self.began_unix + instant.saturating_duration_since(self.began)
    }

    fn instant(&self, time: Duration) -> Instant {
        self.began + time.saturating_sub(self.began_unix)
    }
}
