//! Commands about alerts.

use rung_api::{Alert, AlertResolution, Delivered, ReceiverFailure, ReceiverKind};
use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::command::AlertCommand;
use crate::state::{
    MAX_FIRING_PER_RULE, MAX_RECEIVERS, MAX_RESOLVED_ALERTS, MAX_SILENCES, ReceiverRecord, Update,
};

impl Attempt<'_> {
    pub(super) fn alert(&mut self, command: &AlertCommand) -> Result<(), Failure> {
        let mut settings = self.machine.state.alerting.clone();
        settings.silences.retain(|silence| silence.until_ms > self.proposal.at_ms);
        match command {
            AlertCommand::PutReceiver { name, kind, endpoint } => {
                let record =
                    ReceiverRecord { kind: kind.clone(), version: self.index, failure: None };
                settings.receivers.insert(name.clone(), record);
                self.machine.secrets.alert_endpoints.insert(name.clone(), endpoint.clone());
                if *kind == ReceiverKind::Heartbeat {
                    self.remove_delivery_marks(name);
                }
            }
            AlertCommand::RemoveReceiver { name } => {
                settings.receivers.remove(name);
                self.machine.secrets.alert_endpoints.remove(name);
                self.remove_delivery_marks(name);
            }
            AlertCommand::SetRule { rule, settings: new } => {
                settings.rules.insert(*rule, *new);
                settings.rules.retain(|rule, settings| *settings != rule.defaults());
            }
            AlertCommand::Silence(silence) => {
                settings.silences.retain(|other| other.matcher != silence.matcher);
                settings.silences.push(silence.clone());
            }
            AlertCommand::Unsilence(matcher) => {
                settings.silences.retain(|silence| silence.matcher != *matcher);
            }
            AlertCommand::Fire(alert) => self.fire_alert(alert),
            AlertCommand::Announce { id } => self.announce_alert(id),
            AlertCommand::Resolve { id, reason } => self.resolve_alert(id, reason),
            AlertCommand::MarkDelivered { id, receiver, delivered } => {
                self.mark_delivered(id, receiver, *delivered);
                if let Some(record) = settings.receivers.get_mut(receiver) {
                    record.failure = None;
                }
            }
            AlertCommand::SetFailure { receiver, version, error } => {
                let record = settings.receivers.get_mut(receiver);
                if let Some(record) = record.filter(|record| record.version == *version) {
                    self.set_receiver_failure(receiver, record, error.clone());
                }
            }
        }
        if settings.receivers.len() > MAX_RECEIVERS || settings.silences.len() > MAX_SILENCES {
            let what = format!(
                "a cluster has at most {MAX_RECEIVERS} receivers and {MAX_SILENCES} silences"
            );
            return refuse(Code::Precondition, what);
        }
        if settings != self.machine.state.alerting {
            self.put(Update::Alerting(Box::new(settings)));
        }
        Ok(())
    }

    fn put_alert(&mut self, alert: Alert) {
        self.put(Update::Alert(alert.id.clone(), Some(Box::new(alert))));
    }

    fn fire_alert(&mut self, alert: &Alert) {
        let state = &self.machine.state;
        let same_rule: Vec<&Alert> =
            state.firing_alerts().filter(|other| other.rule == alert.rule).collect();
        if state.alerts.contains_key(&alert.id)
            || same_rule.len() >= MAX_FIRING_PER_RULE
            || same_rule.iter().any(|other| other.subject == alert.subject)
        {
            return;
        }
        let mut alert = Alert { resolved: None, ..alert.clone() };
        alert.deliveries.retain(|name, _| state.alerting.notified_receivers().any(|it| it == name));
        let (id, message) = (alert.id.clone(), format!("{}: {}", alert.rule, alert.summary));
        self.event("alert-firing", message, alert.node.clone(), alert.app.clone());
        self.put_alert(alert);
        self.announce_alert(&id);
    }

    fn announce_alert(&mut self, id: &str) {
        let state = &self.machine.state;
        let Some(mut alert) = state.alerts.get(id).cloned() else { return };
        if !alert.is_firing() || state.alerting.is_silenced(&alert, self.proposal.at_ms) {
            return;
        }
        for name in state.alerting.notified_receivers() {
            alert.deliveries.entry(name.clone()).or_insert(Delivered::Nothing);
        }
        self.put_alert(alert);
    }

    fn resolve_alert(&mut self, id: &str, reason: &str) {
        let firing = self.machine.state.alerts.get(id).filter(|alert| alert.is_firing());
        let Some(mut alert) = firing.cloned() else { return };
        let at_ms = self.proposal.at_ms.max(alert.fired_ms);
        alert.resolved = Some(AlertResolution { at_ms, reason: reason.to_owned() });
        let message = format!("{} {}: {reason}", alert.rule, alert.subject);
        self.event("alert-resolved", message, alert.node.clone(), alert.app.clone());
        self.trim_resolved_alerts();
        self.put_alert(alert);
    }

    /// Frees one slot, preferring the oldest alert that every receiver has seen resolved.
    fn trim_resolved_alerts(&mut self) {
        let alerts = self.machine.state.alerts.values();
        let resolved: Vec<&Alert> = alerts.filter(|alert| !alert.is_firing()).collect();
        if resolved.len() < MAX_RESOLVED_ALERTS {
            return;
        }
        let oldest = resolved.into_iter().min_by_key(|alert| {
            let is_pending = alert.deliveries.values().any(|mark| *mark != Delivered::Resolved);
            (is_pending, alert.resolved.as_ref().map(|resolution| resolution.at_ms))
        });
        if let Some(id) = oldest.map(|alert| alert.id.clone()) {
            self.put(Update::Alert(id, None));
        }
    }

    fn mark_delivered(&mut self, id: &str, receiver: &str, delivered: Delivered) {
        let Some(mut alert) = self.machine.state.alerts.get(id).cloned() else { return };
        if let Some(mark) = alert.deliveries.get_mut(receiver).filter(|mark| **mark < delivered) {
            *mark = delivered;
            self.put_alert(alert);
        }
    }

    fn remove_delivery_marks(&mut self, receiver: &str) {
        for mut alert in self.machine.state.alerts.clone().into_values() {
            if alert.deliveries.remove(receiver).is_some() {
                self.put_alert(alert);
            }
        }
    }

    fn set_receiver_failure(
        &mut self,
        name: &str,
        record: &mut ReceiverRecord,
        error: Option<String>,
    ) {
        if let (None, Some(error)) = (&record.failure, &error) {
            let message = format!("alerts cannot be delivered to {name}: {error}");
            self.event("alert-delivery", message, None, None);
        }
        let since_ms = record.failure.as_ref().map_or(self.proposal.at_ms, |it| it.since_ms);
        record.failure = error.map(|error| ReceiverFailure { since_ms, error });
    }
}
