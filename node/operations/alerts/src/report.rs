//! Alerts as `ctl alert ls` and `ctl doctor` show them.

use std::cmp::Reverse;

use rung_control_plane::State;
use rung_proto::api::{AlertRule, Alerts, Finding, ListedAlert, ListedReceiver, Severity};

use crate::outbox::due;
use crate::text::span;

pub fn list(state: &State, now_ms: u64) -> Alerts {
    let settings = &state.alerting;
    let alerts = state.alerts.values().map(|alert| ListedAlert {
        alert: alert.clone(),
        silenced: settings.is_silenced(alert, now_ms),
    });
    let mut alerts: Vec<_> = alerts.collect();
    alerts.sort_by_key(|listed| (!listed.alert.is_firing(), Reverse(listed.alert.fired_ms)));
    let receivers = settings.receivers.iter().map(|(name, record)| {
        let pending = due(state.alerts.values(), name, settings, now_ms).len();
        ListedReceiver {
            name: name.clone(),
            kind: record.kind.clone(),
            pending: u32::try_from(pending).unwrap_or(u32::MAX),
            failure: record.failure.clone(),
        }
    });
    Alerts {
        alerts,
        receivers: receivers.collect(),
        rules: AlertRule::ALL.into_iter().map(|rule| (rule, settings.rule(rule))).collect(),
        silences: settings.active_silences(now_ms).cloned().collect(),
    }
}

/// A problem for each receiver whose deliveries fail.
pub fn findings(state: &State, now_ms: u64) -> Vec<Finding> {
    let failing = state.alerting.receivers.iter().filter_map(|(name, record)| {
        let failure = record.failure.as_ref()?;
        let since = span(now_ms.saturating_sub(failure.since_ms));
        Some(Finding {
            severity: Severity::Problem,
            check: "alerts".to_owned(),
            message: format!("deliveries to {name} have failed for {since}: {}", failure.error),
            next: format!("repair or replace the receiver, then `ctl alert test {name}`"),
        })
    });
    failing.collect()
}
