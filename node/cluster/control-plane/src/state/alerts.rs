//! Alerts, their delivery marks and their settings.

use std::collections::BTreeMap;

use rung_api::{
    Alert, AlertRule, FiringAlert, ReceiverFailure, ReceiverKind, RuleSettings, Silence,
};
use serde::{Deserialize, Serialize};

use super::State;

pub const MAX_RECEIVERS: usize = 16;
pub const MAX_SILENCES: usize = 64;
/// Firing alerts of one rule, so that one rule cannot crowd out the others.
pub const MAX_FIRING_PER_RULE: usize = 50;
/// Resolved alerts that are retained.
pub const MAX_RESOLVED_ALERTS: usize = 100;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertSettings {
    pub receivers: BTreeMap<String, ReceiverRecord>,
    /// Only the rules that differ from their defaults.
    pub rules: BTreeMap<AlertRule, RuleSettings>,
    /// May include expired ones.
    pub silences: Vec<Silence>,
}

/// Its endpoint is in [`crate::state::secrets::Secrets`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReceiverRecord {
    pub kind: ReceiverKind,
    /// The index of the entry that set its endpoint.
    pub version: u64,
    pub failure: Option<ReceiverFailure>,
}

impl AlertSettings {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn rule(&self, rule: AlertRule) -> RuleSettings {
        self.rules.get(&rule).copied().unwrap_or_else(|| rule.defaults())
    }

    /// The receivers that get alerts, which heartbeat monitors do not.
    pub fn notified_receivers(&self) -> impl Iterator<Item = &String> {
        let notified = self.receivers.iter().filter(|(_, it)| it.kind != ReceiverKind::Heartbeat);
        notified.map(|(name, _)| name)
    }

    pub fn active_silences(&self, now_ms: u64) -> impl Iterator<Item = &Silence> {
        self.silences.iter().filter(move |silence| silence.until_ms > now_ms)
    }

    pub fn is_silenced(&self, alert: &Alert, now_ms: u64) -> bool {
        alert.is_firing() && self.active_silences(now_ms).any(|it| it.matcher.matches(alert))
    }
}

impl State {
    pub fn firing_alerts(&self) -> impl Iterator<Item = &Alert> {
        self.alerts.values().filter(|alert| alert.is_firing())
    }

    /// The alerts in `ctl status`, the oldest first.
    pub fn alert_status(&self, now_ms: u64) -> Vec<FiringAlert> {
        let describe = |alert: &Alert| FiringAlert {
            id: alert.id.clone(),
            rule: alert.rule.name().to_owned(),
            subject: alert.subject.clone(),
            app: alert.app.clone(),
            summary: alert.summary.clone(),
            started_ms: alert.started_ms,
            silenced: self.alerting.is_silenced(alert, now_ms),
        };
        let mut alerts: Vec<_> = self.firing_alerts().map(describe).collect();
        alerts.sort_by_key(|alert| alert.started_ms);
        alerts
    }
}
