//! Heartbeats to external monitors. They follow an evaluation of the rules, so they stop whenever
//! the cluster cannot raise alerts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_alerts::{Notification, send};
use rung_api::{AlertEndpoint, ReceiverKind};
use rung_control_plane::State;

use crate::Alerting;
use crate::delivery::record_failure;

/// Longer than an attempt can take, and short enough for a monitor with a period of one minute.
const INTERVAL: Duration = Duration::from_secs(30);

/// The time of the last attempt, by receiver.
#[derive(Default)]
pub(crate) struct Heartbeats(BTreeMap<String, Instant>);

impl Heartbeats {
    /// Returns the receivers that are due, and starts their next interval.
    pub fn take_due(&mut self, state: &State) -> Vec<String> {
        self.0.retain(|_, sent| sent.elapsed() < INTERVAL);
        let mut due = Vec::new();
        for (name, record) in &state.alerting.receivers {
            if record.kind == ReceiverKind::Heartbeat && !self.0.contains_key(name) {
                self.0.insert(name.clone(), Instant::now());
                due.push(name.clone());
            }
        }
        due
    }
}

pub(crate) async fn attempt(alerting: Arc<Alerting>, receiver: String) {
    alerting.endpoints.refresh(&alerting.host).await;
    let state = alerting.host.control.state();
    let endpoint = alerting.endpoints.get(&state, &receiver);
    let Some(endpoint @ AlertEndpoint::Heartbeat { .. }) = endpoint else { return };
    let outcome = send(&endpoint, &Notification::default(), &alerting.environment).await;
    let error = outcome.err().map(|error| error.to_string());
    record_failure(&alerting, &state, &receiver, error).await;
}
