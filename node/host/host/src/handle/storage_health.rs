//! Whether this node's disk is alive and current; see `docs/design/storage-faults.md`.
//!
//! The node syncs a counter to its write-ahead log every second and then sends it to peers. A sync
//! that does not return means a stalled disk. A counter below what a peer remembers means that the
//! disk has lost writes.

mod history;
mod latency;
pub(crate) mod monitor;
mod reports;
pub mod startup;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rung_api::Finding;
use rung_api::soft::{Reversions, StorageFault};
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_runtime::{Inbox, Reply};
use rung_transport::{IncomingCall, join_request};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::cluster::protocol::{Contact, JoinRequest, Notice, service};
use crate::handle::host::Host;
use monitor::Message;

/// Part of the name of every file that holds writes which the cluster has lost.
pub const DIVERGED: &str = "diverged";
/// How long a fault stays visible after Rung has dealt with it.
const RETENTION: Duration = Duration::from_secs(600);
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);

/// The published state of the `storage-health` actor, and its address.
pub struct StorageHealth {
    inbox: Inbox<Message>,
    /// The peers that have compared this node's counter with their record since it started.
    verified_by: watch::Sender<BTreeSet<NodeId>>,
    pub is_isolated: watch::Sender<bool>,
    pub reversions: watch::Sender<Reversions>,
    faults: Mutex<Faults>,
}

/// By node and kind, each with its expiry.
type Faults = BTreeMap<(NodeId, String), (Finding, Instant)>;

impl StorageHealth {
    pub fn new(wal: &rung_wal::Wal) -> Self {
        let own = history::History::load(wal).reversion;
        Self {
            inbox: Inbox::new(1024),
            verified_by: watch::Sender::default(),
            is_isolated: watch::Sender::default(),
            reversions: watch::Sender::new(Reversions { own, of_peer: false }),
            faults: Mutex::default(),
        }
    }

    fn report(&self, node: NodeId, kind: &str, finding: Finding, lifetime: Duration) {
        self.faults.lock().insert((node, kind.to_owned()), (finding, Instant::now() + lifetime));
    }

    async fn call(&self, message: impl FnOnce(Reply<Bytes>) -> Message) -> Result<Bytes, Failure> {
        let reply = self.inbox.call(message, CALL_TIMEOUT).await;
        reply.map_err(|error| {
            Failure::new(Code::Precondition, "the request was refused").because(error)
        })
    }
}

impl Host {
    /// Reports damage in this node's replica of a store.
    pub fn report_damage(&self, store: &str, what: &str, is_rebuilt: bool) {
        let finding = reports::damage(self.name(), store, what, is_rebuilt);
        let lifetime = if is_rebuilt { RETENTION } else { RETENTION / 20 };
        self.storage_health.report(self.id, &format!("damage/{store}"), finding, lifetime);
        let _ = self.storage_health.inbox.try_send(Message::Publish);
    }

    /// Reports that a store's backup or archive has writes which the store lacks.
    pub fn report_diverged_backup(&self, store: &str) {
        let finding = reports::diverged_backup(store);
        tracing::warn!("{}", finding.message);
        self.storage_health.report(self.id, &format!("backup/{store}"), finding, RETENTION);
        let _ = self.storage_health.inbox.try_send(Message::Publish);
    }

    /// The report of a node that is down does not expire, because it explains why.
    fn publish_storage_faults(&self) {
        let members = self.membership.view();
        let mut faults = self.storage_health.faults.lock();
        faults.retain(|(node, _), (_, expiry)| {
            *expiry > Instant::now() || members.state(*node).is_some_and(|it| !it.is_active())
        });
        let list = Vec::from_iter(faults.iter().map(|((node, kind), (finding, _))| StorageFault {
            node: *node,
            kind: kind.clone(),
            finding: finding.clone(),
        }));
        drop(faults);
        if list != self.soft.mine().storage_faults {
            self.soft.update(|mine| mine.storage_faults = list);
        }
    }
}

/// Starts the actor. If a peer is up, waits briefly for its verdict before any replica is opened.
pub async fn start(host: &Arc<Host>, has_peer: bool) -> Result<(), Failure> {
    let verified = host.storage_health.verified_by.clone();
    host.consensus.guard_elections(move |peer| verified.borrow().contains(&peer));
    let here = Arc::clone(host);
    let serve = rung_runtime::service(move |call: IncomingCall| {
        let host = Arc::clone(&here);
        async move {
            let runs = crate::cluster::protocol::decode(&call.body)?;
            let message = |reply| Message::Heartbeat(call.from.node, runs, reply);
            Ok(host.storage_health.call(message).await?)
        }
    });
    host.serve_calls(service::DISK_HEARTBEAT, "disk-heartbeat", serve)?;
    host.supervise(monitor::spec(host)?).keep();
    if has_peer {
        let mut verified = host.storage_health.verified_by.subscribe();
        let _ = tokio::time::timeout(CALL_TIMEOUT, verified.wait_for(|it| !it.is_empty())).await;
    }
    Ok(())
}

pub async fn serve_notice(host: &Host, notice: Notice) -> Result<Bytes, Failure> {
    let Notice::Starting(node) = notice else {
        return host.storage_health.call(|reply| Message::Notice(notice, reply)).await;
    };
    let recorded = host.control.state().nodes.get(&node).map(|it| (it.incarnation, it.mesh));
    let seen = host.membership.view().members.get(&node).map(|it| (it.incarnation, it.address));
    let known = recorded.max(seen).map(|(incarnation, mesh)| Contact { node, mesh, incarnation });
    Ok(encoding::encode(&known).into())
}

/// Sends a notice from a socket of its own, so it needs neither the mesh nor the core runtime.
async fn notify<T: DeserializeOwned>(peer: SocketAddr, ca: [u8; 32], notice: Notice) -> Option<T> {
    let body = encoding::encode(&JoinRequest::Storage(notice)).into();
    encoding::decode(&join_request(peer, ca, body, CALL_TIMEOUT).await.ok()?).ok()
}
