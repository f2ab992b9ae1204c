//! Alerts as `ctl alert ls` and `ctl doctor` show them.

use std::cmp::Reverse;

use rung_api::{AlertRule, Alerts, Finding, ListedAlert, ListedReceiver, Severity};
use rung_control_plane::{State, View};
use rung_proto::Role;

use crate::outbox::due;
use crate::rules::{Verdict, processes, tiers};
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
        let message = format!("deliveries to {name} have failed for {since}: {}", failure.error);
        let next = format!("repair or replace the receiver, then `ctl alert test {name}`");
        Some(Finding::new(Severity::Problem, "alerts", message, &next))
    });
    failing.collect()
}

/// The failures that only the rules detect. Those that can be transient count once their alert fires.
pub fn outages(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    let fires = |rule: AlertRule, subject: &str| {
        state.firing_alerts().any(|it| it.rule == rule && it.subject == subject)
    };
    for (subject, verdict) in processes::evaluate(state, view) {
        let Verdict::Breached(breach) = verdict else { continue };
        if breach.extra_delay_ms == 0 || fires(AlertRule::ProcessDown, &subject) {
            let (app, error) =
                (breach.app.unwrap_or_default(), breach.last_error.unwrap_or_default());
            let next = format!("see `ctl logs {app}`; after the repair, `ctl restart {app}`");
            let finding = Finding::new(Severity::Problem, "processes", breach.summary, &next);
            findings.push(finding.of_app(&app).quoting(": ", &error));
        }
    }
    let roles = Role::ALL.into_iter().filter(|role| fires(AlertRule::RoleDown, role.name()));
    for message in roles.filter_map(|role| tiers::unserved(role, state, view)) {
        let next = "start or uncordon a node; see `ctl status`";
        findings.push(Finding::new(Severity::Problem, "roles", message, next));
    }
    for alert in state.firing_alerts() {
        let (check, next) = match alert.rule {
            AlertRule::ErrorRate => ("errors", format!("`ctl logs {}`", alert.subject)),
            AlertRule::QueueGrowing => ("backlog", "`ctl queue ls`".to_owned()),
            _ => continue,
        };
        // Only warnings: scripts rely on `ctl doctor` succeeding while an app is slow or has bugs.
        let finding = Finding::new(Severity::Warning, check, alert.summary.clone(), &next);
        findings.push(Finding { app: alert.app.clone(), failing: true, ..finding });
    }
    findings
}
