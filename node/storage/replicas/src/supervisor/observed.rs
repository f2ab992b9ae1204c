//! The input of a reconcile pass.

use std::sync::Arc;

use rung_api::soft::Shared;
use rung_control_plane::{State, View};
use rung_host::Host;

/// The cluster as of one reconcile pass. It is computed once and shared by all replicas.
pub struct Observed {
    pub state: Arc<State>,
    pub view: View,
    /// The soft state of every node, including nodes that are down.
    pub reports: Vec<Shared>,
}

impl Observed {
    pub fn now(host: &Host) -> Self {
        let reports = host.soft.all().into_values().collect();
        Self { state: host.control.state(), view: host.view(), reports }
    }
}
