//! Soft state: what this node tells every peer of itself, and what they told it.
//!
//! Each change gets a version and is pushed to every peer that membership calls
//! alive, again and again until that peer acknowledges it or a newer one. A
//! balancer acknowledges only when it routes by it, which is what makes an
//! acknowledged removal mean that no new request comes.

pub mod actor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rung_api::soft::patch::{self, Patch, PatchError};
use rung_api::soft::{InstanceState, NodeSoftState, Shared};
use rung_proto::{Incarnation, InstanceId, NodeId, Role};
use rung_runtime::{CallError, Inbox};
use rung_transport::CallRefusal;
use tokio::sync::watch;
use tokio::time::timeout;

use actor::{Message, PUSH_DEADLINE};

const RETRY: Duration = Duration::from_millis(200);
/// Each peer has at most one push in flight.
const INBOX_CAPACITY: usize = 1024;

/// How soon a change reaches the peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Urgency {
    Immediate,
    /// For counters and positions, which change with every request.
    Batched,
}

impl Urgency {
    /// Batched, unless two lists differ in what `key` selects.
    pub fn of<'a, T, K: PartialEq>(old: &'a [T], new: &'a [T], key: impl Fn(&'a T) -> K) -> Self {
        if old.iter().map(&key).eq(new.iter().map(&key)) { Self::Batched } else { Self::Immediate }
    }
}

/// The published soft state, and the address of the actor that exchanges it. Clones are the same.
#[derive(Clone)]
pub struct SoftState {
    node: NodeId,
    inbox: Inbox<Message>,
    mine: watch::Sender<Shared>,
    /// A copy of `mine` for edits, so that one that changes nothing clones nothing.
    scratch: Arc<Mutex<Option<NodeSoftState>>>,
    /// Signals a change of `mine` that has no version yet.
    measured: watch::Sender<()>,
    others: watch::Sender<Arc<BTreeMap<NodeId, Shared>>>,
    receivers: Arc<Mutex<BTreeMap<(NodeId, Incarnation), patch::Receiver>>>,
    /// Which version of ours each peer has acknowledged.
    acknowledged: watch::Sender<BTreeMap<NodeId, (Incarnation, u64)>>,
    /// By which version each of this node's own balancers routes.
    routed_here: watch::Sender<BTreeMap<Role, u64>>,
}

impl SoftState {
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            node,
            inbox: Inbox::new(INBOX_CAPACITY),
            mine: watch::Sender::new(NodeSoftState::new(node, incarnation).into()),
            scratch: Arc::default(),
            measured: watch::Sender::default(),
            others: watch::Sender::default(),
            receivers: Arc::default(),
            acknowledged: watch::Sender::default(),
            routed_here: watch::Sender::default(),
        }
    }

    /// Changes what this node says of itself. An edit that changes nothing is
    /// not told to anybody.
    pub fn update(&self, edit: impl FnOnce(&mut NodeSoftState)) {
        self.report(Urgency::Immediate, edit);
    }

    /// Like [`Self::update`]. Local reads see a batched change at once, watchers and peers later.
    pub fn report(&self, urgency: Urgency, edit: impl FnOnce(&mut NodeSoftState)) {
        self.mine.send_if_modified(|mine| {
            let mut scratch = self.scratch.lock();
            let current = scratch.take().filter(|it| it.version == mine.version);
            let mut next = current.unwrap_or_else(|| (**mine).clone());
            edit(&mut next);
            let is_changed = next != **mine;
            if is_changed {
                match urgency {
                    Urgency::Immediate => next.version = mine.version + 1,
                    Urgency::Batched => self.measured.send_replace(()),
                }
                *mine = next.clone().into();
            }
            *scratch = Some(next);
            is_changed && urgency == Urgency::Immediate
        });
    }

    /// Says whether a role that listens does so here.
    pub fn set_serving(&self, role: Role, serves: bool) {
        if self.mine().serving.contains(&role) == serves {
            return;
        }
        self.update(|mine| {
            mine.serving.retain(|other| *other != role);
            if serves {
                mine.serving.push(role);
                mine.serving.sort_unstable();
            }
        });
    }

    pub fn mine(&self) -> Shared {
        self.mine.borrow().clone()
    }

    pub fn watch_mine(&self) -> watch::Receiver<Shared> {
        self.mine.subscribe()
    }

    pub fn watch_others(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, Shared>>> {
        self.others.subscribe()
    }

    /// What every node says of itself, this one included.
    pub fn all(&self) -> BTreeMap<NodeId, Shared> {
        let mut all = (**self.others.borrow()).clone();
        all.insert(self.node, self.mine());
        all
    }

    /// Returns the peer's encoded state, unless more patches follow.
    pub fn apply_patch(
        &self,
        from: (NodeId, Incarnation),
        patch: &Patch,
    ) -> Result<Option<Bytes>, PatchError> {
        self.receivers.lock().entry(from).or_default().apply(patch)
    }

    /// Records the state that a peer has pushed. Returns once watchers can see it.
    pub async fn learn(&self, state: NodeSoftState) -> Result<(), CallError> {
        self.inbox.call(|reply| Message::Received(Box::new(state), reply), PUSH_DEADLINE).await
    }

    /// This node's own balancer of a role routes by this version, or by none any more.
    /// Where there are several, the one that is behind counts.
    pub fn acknowledge_here(&self, role: Role, version: Option<u64>) {
        let me = (self.node, self.mine().incarnation);
        self.routed_here.send_modify(|here| {
            match version {
                Some(version) => here.insert(role, version),
                None => here.remove(&role),
            };
            let Some(oldest) = here.values().min().map(|version| (me.1, *version)) else { return };
            self.acknowledged.send_if_modified(|all| all.insert(me.0, oldest) != Some(oldest));
        });
    }

    /// Waits until each of `peers` has acknowledged that the instance drains, or
    /// is none of `alive` any more, or the deadline has passed. Returns those
    /// that stayed silent.
    pub async fn drain_acknowledged(
        &self,
        instance: InstanceId,
        peers: impl Fn() -> Vec<NodeId>,
        deadline: Duration,
    ) -> Vec<NodeId> {
        let mut acknowledged = self.acknowledged.subscribe();
        let waiting = async {
            // The version in which the removal is told; pushed after it is made.
            let mut mine = self.mine.subscribe();
            let version = loop {
                let current = mine.borrow_and_update().clone();
                let draining = current
                    .instances
                    .iter()
                    .find(|status| status.id == instance)
                    .is_none_or(|status| status.state > InstanceState::Healthy);
                if draining {
                    break current.version;
                }
                if mine.changed().await.is_err() {
                    return;
                }
            };
            loop {
                let done = {
                    let acknowledged = acknowledged.borrow_and_update();
                    peers().iter().all(|peer| {
                        acknowledged.get(peer).is_some_and(|(_, told)| *told >= version)
                    })
                };
                if done {
                    return;
                }
                // Membership may have changed as well, so look from time to time.
                let _ = timeout(RETRY, acknowledged.changed()).await;
            }
        };
        if timeout(deadline, waiting).await.is_ok() {
            return Vec::new();
        }
        let version = self.mine().version;
        let acknowledged = self.acknowledged.borrow();
        let silent = |peer: &NodeId| acknowledged.get(peer).is_none_or(|(_, told)| *told < version);
        peers().into_iter().filter(silent).collect()
    }
}

/// Not generic, so that it is optimized even if its caller is not.
pub fn decode(body: &[u8]) -> Result<NodeSoftState, CallRefusal> {
    super::protocol::decode(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batched_change_is_readable_at_once_and_joins_the_next_version() {
        let soft = SoftState::new(NodeId(1), Incarnation(1));
        let (mine, measured) = (soft.watch_mine(), soft.measured.subscribe());
        let version = soft.mine().version;
        soft.report(Urgency::Batched, |mine| mine.host.cores = 4);
        assert_eq!((soft.mine().host.cores, soft.mine().version), (4, version));
        assert!(measured.has_changed().unwrap() && !mine.has_changed().unwrap());
        soft.update(|mine| mine.purged = 1);
        assert!(mine.has_changed().unwrap());
        assert_eq!((soft.mine().host.cores, soft.mine().version), (4, version + 1));
    }
}
