//! The receivers' URLs and passwords, in memory only.

use parking_lot::Mutex;
use rung_api::AlertEndpoint;
use rung_control_plane::State;
use rung_host::Host;
use rung_host::cluster::protocol::{AlertEndpoints, LeaderAnswer, LeaderRequest};

#[derive(Default)]
pub(crate) struct Endpoints(Mutex<AlertEndpoints>);

impl Endpoints {
    /// The endpoint that a receiver has in `state`, if this node has it.
    pub fn get(&self, state: &State, receiver: &str) -> Option<AlertEndpoint> {
        let wanted = state.alerting.receivers.get(receiver)?.version;
        let (version, endpoint) = self.0.lock().get(receiver).cloned()?;
        (version == wanted).then_some(endpoint)
    }

    /// Loads the endpoints that are missing, and drops those of removed receivers.
    pub async fn refresh(&self, host: &Host) {
        let state = host.control.state();
        let receivers = &state.alerting.receivers;
        self.0.lock().retain(|name, _| receivers.contains_key(name));
        let is_complete = || receivers.keys().all(|name| self.get(&state, name).is_some());
        if is_complete() {
            return;
        }
        // A voter has them itself, also without a quorum.
        if let Ok(endpoints) = host.leader_requests.alert_endpoints() {
            self.0.lock().extend(endpoints);
        }
        if is_complete() {
            return;
        }
        match host.ask_leader(&LeaderRequest::AlertEndpoints).await {
            Ok(LeaderAnswer::AlertEndpoints(endpoints)) => self.0.lock().extend(endpoints),
            Ok(_) => {}
            Err(failure) => tracing::debug!(%failure, "the alert receivers are not known yet"),
        }
    }
}
