//! The alert `quorum-lost`.
//!
//! Nothing can be committed without a quorum, so one of the nodes that remain keeps this alert
//! and its delivery marks itself. When the quorum is back it submits them to the leader, which
//! resolves the alert like any other.

use rung_api::{Alert, AlertRule, Delivered};
use rung_control_plane::{State, View};
use rung_proto::NodeId;

use crate::text::stable_id;

/// Whether this node sees a leader and a majority of the voters.
pub fn has_quorum(view: &View) -> bool {
    view.leader.is_some_and(|leader| view.is_up(leader)) && voters_up(view) * 2 > view.voters.len()
}

fn voters_up(view: &View) -> usize {
    view.voters.iter().filter(|voter| view.is_up(**voter)).count()
}

/// One node's watch over the quorum.
#[derive(Default)]
pub struct QuorumWatch {
    lost_since_ms: Option<u64>,
    /// The alert that this node has raised and the leader does not have yet.
    pub alert: Option<Alert>,
}

impl QuorumWatch {
    /// Continues with the alert that the node had before a restart.
    pub fn resume(alert: Option<Alert>) -> Self {
        Self { lost_since_ms: None, alert }
    }

    /// Raises the alert when it is due and `me` is the sender. `may_send` is false if this node
    /// lacks the receivers' endpoints.
    ///
    /// Returns the alert once it is to be submitted to the leader; the caller then clears it.
    pub fn observe(
        &mut self,
        me: NodeId,
        may_send: bool,
        state: &State,
        view: &View,
    ) -> Option<Alert> {
        if has_quorum(view) {
            self.lost_since_ms = None;
            // A node that could reach no receiver was probably cut off itself, which the other
            // nodes report as `node-down`.
            let was_sent =
                |alert: &Alert| alert.deliveries.values().any(|it| *it != Delivered::Nothing);
            self.alert = self.alert.take().filter(was_sent);
            return self.alert.clone();
        }
        let since_ms = *self.lost_since_ms.get_or_insert(view.now_ms);
        let settings = state.alerting.rule(AlertRule::QuorumLost);
        let is_due = view.now_ms.saturating_sub(since_ms) >= settings.for_ms;
        let is_sender = may_send && sender(state, view) == Some(me);
        if self.alert.is_none() && settings.enabled && is_due && is_sender {
            let alert = raise(me, since_ms, state, view);
            self.alert = Some(alert).filter(|it| !state.alerting.is_silenced(it, view.now_ms));
        }
        None
    }

    /// Records that a receiver has accepted the notification of the alert `id`.
    pub fn mark_delivered(&mut self, id: &str, receiver: &str) {
        if let Some(alert) = self.alert.as_mut().filter(|alert| alert.id == id) {
            alert.deliveries.insert(receiver.to_owned(), Delivered::Firing);
        }
    }
}

/// Nodes that reach each other choose the same one. Voters come first, since they have the
/// endpoints even after a restart.
fn sender(state: &State, view: &View) -> Option<NodeId> {
    let up = state.nodes.keys().copied().filter(|node| view.is_up(*node));
    up.min_by_key(|node| (!view.voters.contains(node), *node))
}

fn raise(me: NodeId, started_ms: u64, state: &State, view: &View) -> Alert {
    let name = state.node_name(me);
    let (up, voters) = (voters_up(view), view.voters.len());
    let cause = match up * 2 > voters {
        true => format!("{name} sees no control leader"),
        false => format!("{name} reaches {up} of {voters} control voters"),
    };
    let receivers = state.alerting.notified_receivers();
    // The state does not advance without a quorum, so other senders compute the same ID.
    let key = format!("{} quorum {} {}", state.cluster.id, state.generation, state.index);
    Alert {
        id: stable_id(&key),
        rule: AlertRule::QuorumLost,
        subject: name.clone(),
        app: None,
        node: Some(name),
        release: None,
        summary: format!("{cause}; without a quorum, changes and all other alerts stop"),
        started_ms,
        fired_ms: view.now_ms,
        resolved: None,
        deliveries: receivers.map(|name| (name.clone(), Delivered::Nothing)).collect(),
    }
}
