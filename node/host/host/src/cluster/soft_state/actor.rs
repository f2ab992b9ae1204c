//! The actor that pushes this node's soft state to its peers and records theirs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rung_api::soft::NodeSoftState;
use rung_api::soft::patch::Encoded;
use rung_proto::{Incarnation, NodeId, encoding};
use rung_runtime::{Actor, ChildSpec, Context, Reply, TaskResult, Timer};
use rung_transport::{CallError, Lane};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::RETRY;
use crate::cluster::observe::Cluster;
use crate::cluster::protocol::service;

/// How long a peer may take to acknowledge a push.
pub(super) const PUSH_DEADLINE: Duration = Duration::from_secs(3);
/// The time between batches grows with the peers, so that the rate at which a node receives them
/// does not.
const BATCH_INTERVAL_PER_PEER: Duration = Duration::from_millis(250);
const MAX_BATCH_INTERVAL: Duration = Duration::from_secs(5);

pub(super) enum Message {
    /// Membership has changed.
    ClusterChanged,
    /// A batched change waits for its version.
    Measured,
    BatchDue,
    /// A peer has pushed its state. The reply is sent once watchers can see it.
    Received(Box<NodeSoftState>, Reply<()>),
}

pub fn spec(cluster: &Arc<Cluster>) -> ChildSpec {
    let (inbox, cluster) = (cluster.soft.inbox.clone(), Arc::clone(cluster));
    ChildSpec::actor_with_inbox("soft-state", &inbox, move |cx| {
        cx.watch(cluster.membership.watch(), || Message::ClusterChanged);
        cx.watch(cluster.soft.measured.subscribe(), || Message::Measured);
        cx.notify(Message::ClusterChanged);
        SoftStateActor {
            cluster: Arc::clone(&cluster),
            encoder: Arc::default(),
            pushers: BTreeMap::new(),
            next_batch: cx.timer(|| Message::BatchDue),
            last_batch: Instant::now(),
        }
    })
}

struct SoftStateActor {
    cluster: Arc<Cluster>,
    encoder: Arc<Encoder>,
    /// A task for each active peer.
    pushers: BTreeMap<(NodeId, Incarnation), AbortHandle>,
    next_batch: Timer,
    last_batch: Instant,
}

impl Actor for SoftStateActor {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::ClusterChanged => self.follow_cluster(cx),
            Message::Measured => {
                let peers = u32::try_from(self.pushers.len().max(1))?;
                let interval = MAX_BATCH_INTERVAL.min(BATCH_INTERVAL_PER_PEER * peers);
                self.next_batch.set_at_most(interval.saturating_sub(self.last_batch.elapsed()));
            }
            Message::BatchDue => {
                self.last_batch = Instant::now();
                self.cluster.soft.mine.send_modify(|mine| mine.version += 1);
            }
            Message::Received(state, reply) => {
                self.record(*state);
                reply.send(());
            }
        }
        Ok(())
    }
}

impl SoftStateActor {
    fn follow_cluster(&mut self, cx: &Context<Message>) {
        let cluster = &self.cluster;
        let view = cluster.membership.view();
        self.pushers.retain(|(node, incarnation), pusher| {
            let member = view.members.get(node).filter(|member| member.state.is_active());
            let keep = member.is_some_and(|it| it.incarnation == *incarnation);
            if !keep {
                pusher.abort();
            }
            keep
        });
        for peer in view.active().filter(|member| member.node != cluster.id) {
            let encoder = Arc::clone(&self.encoder);
            let start =
                || cx.spawn(push(Arc::clone(cluster), peer.node, peer.incarnation, encoder));
            self.pushers.entry((peer.node, peer.incarnation)).or_insert_with(start);
        }
        cluster.soft.receivers.lock().retain(|peer, _| self.pushers.contains_key(peer));
        cluster.soft.others.send_if_modified(|others| {
            let forgotten = others.keys().any(|node| !view.members.contains_key(node));
            if forgotten {
                Arc::make_mut(others).retain(|node, _| view.members.contains_key(node));
            }
            forgotten
        });
    }

    fn record(&self, state: NodeSoftState) {
        self.cluster.soft.others.send_if_modified(|others| {
            let age = |state: &NodeSoftState| (state.incarnation, state.version);
            let newer = others.get(&state.node).is_none_or(|known| age(known) < age(&state));
            if newer {
                Arc::make_mut(others).insert(state.node, state.into());
            }
            newer
        });
    }
}

/// Encodes each version once for all pushers.
#[derive(Default)]
struct Encoder {
    latest: Mutex<Arc<Encoded>>,
}

impl Encoder {
    fn encode(&self, state: &NodeSoftState) -> Arc<Encoded> {
        let mut latest = self.latest.lock();
        if latest.version < state.version {
            *latest = Arc::new(Encoded::new(state));
        }
        Arc::clone(&latest)
    }
}

async fn send(
    cluster: &Cluster,
    peer: NodeId,
    base: &Encoded,
    state: &Encoded,
) -> Result<(), CallError> {
    let call =
        |service, body: Bytes| cluster.mesh.call(peer, Lane::Control, service, body, PUSH_DEADLINE);
    for patch in state.patches_from(base) {
        call(service::SOFT_STATE_PATCH, encoding::encode(&patch).into()).await?;
    }
    Ok(())
}

/// Pushes each new version to a peer until it is acknowledged.
async fn push(
    cluster: Arc<Cluster>,
    peer: NodeId,
    incarnation: Incarnation,
    encoder: Arc<Encoder>,
) {
    let mut mine = cluster.soft.watch_mine();
    let mut base: Arc<Encoded> = Arc::default();
    loop {
        let current = mine.borrow_and_update().clone();
        let state = encoder.encode(&current);
        match send(&cluster, peer, &base, &state).await {
            Ok(()) => {
                cluster.soft.acknowledged.send_modify(|acknowledged| {
                    acknowledged.insert(peer, (incarnation, state.version));
                });
                base = state;
                // The host holds the sender.
                let _ = mine.changed().await;
            }
            // The peer's version is unknown now, so it gets the whole state.
            Err(_) if !base.bytes.is_empty() => base = Arc::default(),
            Err(error) => {
                tracing::debug!(%peer, %error, "a peer did not accept this node's state");
                let _ = timeout(RETRY, mine.changed()).await;
            }
        }
    }
}
