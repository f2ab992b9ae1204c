//! The handle through which a node takes part in membership.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rung_proto::{Incarnation, NodeId};
use rung_runtime::{CallError, ChildSpec, Inbox};
use rung_transport::{Datagram, Mesh, PeerIdentity};
use tokio::sync::{Mutex, mpsc, watch};

use crate::actor::{Clock, EXCHANGE_DEADLINE, MembershipActor, Message, Setup};
use crate::codec::DecodeError;
use crate::identity::{Identity, InvalidText, Text};
use crate::settings::Settings;
use crate::swim::{Counters, Seed, Swim};
use crate::view::MembershipView;

const INBOX_CAPACITY: usize = 256;

/// What a node needs to take part.
#[derive(Clone, Debug)]
pub struct MembershipConfig {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Where peers reach this node's mesh.
    pub address: SocketAddr,
    /// At most 63 bytes.
    pub dc: String,
    /// At most 63 bytes.
    pub name: String,
    /// Whom to join by; nodes known from before. Empty in a new cluster.
    pub seeds: Vec<Seed>,
    pub settings: Settings,
    /// The mesh service of [`Membership::exchange`], the same on every node.
    pub service: u16,
    /// All the randomness there is.
    pub random_seed: u64,
}

/// Why a node cannot take part.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("the data center of this node cannot be used: {0}")]
    DataCenter(#[source] InvalidText),
    #[error("the name of this node cannot be used: {0}")]
    Name(#[source] InvalidText),
}

/// Why a peer's state exchange was not answered.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error(transparent)]
    Unavailable(#[from] CallError),
}

/// The address of a node's membership actor, and its published view.
#[derive(Clone)]
pub struct Membership {
    inbox: Inbox<Message>,
    view: watch::Receiver<Arc<MembershipView>>,
    counters: watch::Receiver<Counters>,
}

impl Membership {
    /// Returns the handle, and the actor for the caller to supervise. `datagrams` and `closed`
    /// receive from the mesh's handlers.
    ///
    /// # Errors
    /// When a name is too long.
    pub fn new(
        config: MembershipConfig,
        mesh: Mesh,
        datagrams: mpsc::Receiver<Datagram>,
        closed: mpsc::Receiver<PeerIdentity>,
    ) -> Result<(Self, ChildSpec), MembershipError> {
        let identity = Identity {
            node: config.node,
            incarnation: config.incarnation,
            renewal: 0,
            left: false,
            address: config.address,
            dc: Text::new(&config.dc).map_err(MembershipError::DataCenter)?,
            name: Text::new(&config.name).map_err(MembershipError::Name)?,
        };
        config.seeds.iter().for_each(|seed| mesh.set_peer(seed.node, seed.address));
        let clock = Clock::start();
        let alone = Swim::new(identity, config.settings.clone(), Vec::new(), 0, clock.now());
        let setup = Arc::new(Setup {
            config,
            mesh,
            clock,
            datagrams: Arc::new(Mutex::new(datagrams)),
            closed: Arc::new(Mutex::new(closed)),
            view: watch::Sender::new(Arc::new(alone.view())),
            counters: watch::Sender::default(),
            checkpoint: watch::Sender::new(alone.checkpoint()),
        });
        let (view, counters) = (setup.view.subscribe(), setup.counters.subscribe());
        let inbox = Inbox::new(INBOX_CAPACITY);
        let actor = ChildSpec::actor_with_inbox("membership", &inbox, move |cx| {
            MembershipActor::new(Arc::clone(&setup), cx)
        });
        Ok((Self { inbox, view, counters }, actor))
    }

    /// What is known now.
    pub fn view(&self) -> Arc<MembershipView> {
        self.view.borrow().clone()
    }

    /// Follows what is known.
    pub fn watch(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.view.clone()
    }

    /// Answers the call by which a peer exchanges its state; the handler of the
    /// configured service.
    ///
    /// # Errors
    /// When the body is malformed or not the peer's own, or the actor does not reply.
    pub async fn exchange(&self, from: NodeId, body: Bytes) -> Result<Bytes, ExchangeError> {
        let request = |reply| Message::Exchange { from, body, reply };
        Ok(self.inbox.call(request, EXCHANGE_DEADLINE).await??)
    }

    /// Contacts a node at an address that was learned from outside the protocol.
    pub async fn introduce(&self, seed: Seed) {
        // The actor refuses messages only when the node is stopping.
        let _ = self.inbox.send(Message::Introduce(seed)).await;
    }

    /// Reports that a suspect's process has exited, so that it gets no allowance for overload.
    pub async fn process_exited(&self, node: NodeId) {
        // As above.
        let _ = self.inbox.send(Message::ProcessExited(node)).await;
    }

    /// Spreads that a node was removed from the cluster.
    pub async fn remove(&self, node: NodeId) {
        // As above.
        let _ = self.inbox.send(Message::Remove(node)).await;
    }

    /// Announces that this node leaves. Returns when peers know, or after two seconds.
    pub async fn leave(&self) {
        if let Err(error) = self.inbox.call(Message::Leave, EXCHANGE_DEADLINE).await {
            tracing::warn!(
                %error,
                "this node left the cluster, but not every notified peer has confirmed it"
            );
        }
    }

    /// What was counted since the start.
    pub fn counters(&self) -> Counters {
        *self.counters.borrow()
    }
}

#[cfg(test)]
mod tests;
