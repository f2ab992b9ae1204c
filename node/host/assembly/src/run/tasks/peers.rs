//! Applies membership changes and node removals to the mesh.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_host::Host;
use rung_membership::MemberState;
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("peers", move |cx| {
        cx.watch(host.membership.watch(), || Message::MembersChanged);
        cx.watch(host.control.watch_state(), || Message::StateChanged);
        cx.notify(Message::MembersChanged);
        cx.notify(Message::StateChanged);
        Peers { host: Arc::clone(&host), down: BTreeSet::new(), removed: BTreeSet::new() }
    })
}

enum Message {
    MembersChanged,
    StateChanged,
}

struct Peers {
    host: Arc<Host>,
    /// Peers that were disconnected because they are down.
    down: BTreeSet<NodeId>,
    /// Peers that were removed from membership and the mesh.
    removed: BTreeSet<NodeId>,
}

impl Actor for Peers {
    type Message = Message;

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        match message {
            Message::MembersChanged => self.disconnect_down_peers(),
            Message::StateChanged => self.forget_removed_peers().await,
        }
        Ok(())
    }
}

impl Peers {
    fn disconnect_down_peers(&mut self) {
        let view = self.host.membership.view();
        if let Some(other) = view.superseded_by {
            // Two processes with one identity would both be trusted.
            tracing::error!(
                %other,
                "a newer incarnation of this node is running elsewhere; the process exits"
            );
            std::process::exit(1);
        }
        let down = view.members.values().filter(|member| member.state == MemberState::Down);
        let down: BTreeSet<NodeId> = down.map(|member| member.node).collect();
        // Their transactions abort now rather than when the connections time out, because others
        // may be waiting for their locks.
        down.difference(&self.down).for_each(|node| self.host.mesh.disconnect(*node));
        self.down = down;
    }

    async fn forget_removed_peers(&mut self) {
        let state = self.host.control.state();
        if state.removed.contains_key(&self.host.id) {
            crate::run::removal::exit(&self.host);
        }
        if let Some(me) =
            state.nodes.get(&self.host.id).filter(|me| me.incarnation > self.host.incarnation)
        {
            // No peer was reachable when this reverted directory was started.
            let _ = self.host.data.next_incarnation(me.incarnation);
            tracing::error!("the cluster knows a later start of this node; the process exits");
            std::process::exit(1);
        }
        for &node in state.removed.keys() {
            if self.removed.insert(node) {
                self.host.membership.remove(node).await;
                self.host.mesh.remove_peer(node);
            }
        }
    }
}
