//! Turns the verdicts of rules into commands that fire and resolve alerts.

use std::collections::BTreeMap;

use rung_api::{Alert, AlertRule};
use rung_control_plane::State;
use rung_control_plane::state::MAX_FIRING_PER_RULE;
use rung_control_plane::state::command::AlertCommand;

use crate::rules::{self, Backlogs, Breach, Inputs, Verdict, Verdicts};
use crate::text::{one_line, stable_id};

/// Alerts that were resolved within this period count as flapping.
const FLAP_WINDOW_MS: u64 = 3_600_000;
const MIN_FLAP_DELAY_MS: u64 = 15_000;
const MAX_RESOLVE_DELAY_MS: u64 = 900_000;

/// The timers of the rules. Losing them, as a change of the leader does, only delays a transition.
#[derive(Default)]
pub struct Evaluator {
    timers: BTreeMap<AlertRule, Timers>,
    backlogs: Backlogs,
}

/// Since when each subject has had the same verdict without interruption.
#[derive(Default)]
struct Timers {
    breached: BTreeMap<String, u64>,
    clear: BTreeMap<String, u64>,
}

impl Evaluator {
    /// Returns the commands that are due. It returns them again until the state reflects them.
    pub fn evaluate(&mut self, inputs: Inputs<'_>) -> Vec<AlertCommand> {
        let (state, now_ms) = (inputs.state, inputs.view.now_ms);
        let mut commands = Vec::new();
        for rule in AlertRule::ALL {
            let settings = state.alerting.rule(rule);
            let verdicts = match settings.enabled {
                true => rules::evaluate(rule, settings, inputs, &mut self.backlogs),
                false => Verdicts::new(),
            };
            let previous = self.timers.remove(&rule).unwrap_or_default();
            let mut pass = Pass { rule, state, now_ms, previous, timers: Timers::default() };
            let firing: Vec<&Alert> = state.firing_alerts().filter(|it| it.rule == rule).collect();
            for alert in &firing {
                commands.extend(pass.review(alert, verdicts.get(&alert.subject)));
            }
            let new = verdicts.into_iter().filter_map(|(subject, verdict)| match verdict {
                Verdict::Breached(breach) if firing.iter().all(|it| it.subject != subject) => {
                    pass.fire(subject, breach)
                }
                _ => None,
            });
            commands.extend(new.take(MAX_FIRING_PER_RULE.saturating_sub(firing.len())));
            self.timers.insert(rule, pass.timers);
        }
        commands
    }
}

/// One evaluation of one rule.
struct Pass<'a> {
    rule: AlertRule,
    state: &'a State,
    now_ms: u64,
    previous: Timers,
    timers: Timers,
}

impl Pass<'_> {
    fn fire(&mut self, subject: String, breach: Breach) -> Option<AlertCommand> {
        let (rule, now_ms) = (self.rule, self.now_ms);
        let seen_ms = self.previous.breached.get(&subject).copied().unwrap_or(now_ms);
        // The data may reach back into the previous alert.
        let floor_ms = self.resolutions(&subject).max().unwrap_or(0);
        let started_ms = breach.since_ms.map_or(seen_ms, |ms| ms.max(floor_ms).min(seen_ms));
        self.timers.breached.insert(subject.clone(), started_ms);
        let delay_ms = self.state.alerting.rule(rule).for_ms + breach.extra_delay_ms;
        if now_ms.saturating_sub(started_ms) < delay_ms {
            return None;
        }
        Some(AlertCommand::Fire(Box::new(Alert {
            id: stable_id(&format!("{} {rule} {subject} {started_ms}", self.state.cluster.id)),
            rule,
            subject,
            app: breach.app,
            node: breach.node,
            release: breach.release,
            summary: one_line(&breach.summary),
            started_ms,
            fired_ms: now_ms,
            resolved: None,
            deliveries: BTreeMap::new(),
        })))
    }

    /// Resolves a firing alert, or announces it after a silence or to a new receiver.
    fn review(&mut self, alert: &Alert, verdict: Option<&Verdict>) -> Option<AlertCommand> {
        let (id, settings) = (alert.id.clone(), &self.state.alerting);
        if let Some(reason) = self.resolution(alert, verdict) {
            return Some(AlertCommand::Resolve { id, reason: one_line(&reason) });
        }
        let lacks_mark = settings.notified_receivers().any(|it| !alert.deliveries.contains_key(it));
        let is_recovering = matches!(verdict, Some(Verdict::Clear(_)));
        (lacks_mark && !is_recovering && !settings.is_silenced(alert, self.now_ms))
            .then_some(AlertCommand::Announce { id })
    }

    fn resolution(&mut self, alert: &Alert, verdict: Option<&Verdict>) -> Option<String> {
        if !self.state.alerting.rule(self.rule).enabled {
            return Some("the rule was disabled".to_owned());
        }
        if let Some(reason) = rules::removal(alert, self.state) {
            return Some(reason.to_owned());
        }
        let Some(Verdict::Clear(reason)) = verdict else { return None };
        let since_ms = self.previous.clear.get(&alert.id).map_or(self.now_ms, |ms| *ms);
        let since_ms = since_ms.min(self.now_ms);
        self.timers.clear.insert(alert.id.clone(), since_ms);
        (self.now_ms - since_ms >= self.resolve_delay_ms(alert)).then(|| reason.clone())
    }

    /// The rule's delay, times four for each recent resolution of the same subject.
    fn resolve_delay_ms(&self, alert: &Alert) -> u64 {
        let base_ms = rules::resolve_delay_ms(self.rule);
        let is_recent = |at_ms: &u64| alert.fired_ms.saturating_sub(*at_ms) < FLAP_WINDOW_MS;
        let flaps = self.resolutions(&alert.subject).filter(is_recent).take(3).count();
        // `quorum-lost` enters the state only when it is over.
        if flaps == 0 || self.rule == AlertRule::QuorumLost {
            return base_ms;
        }
        (base_ms.max(MIN_FLAP_DELAY_MS) << (2 * flaps)).min(MAX_RESOLVE_DELAY_MS)
    }

    /// When the retained alerts of this rule about a subject were resolved.
    fn resolutions(&self, subject: &str) -> impl Iterator<Item = u64> {
        let alerts = self.state.alerts.values();
        let same = alerts.filter(move |it| it.rule == self.rule && it.subject == subject);
        same.filter_map(|alert| Some(alert.resolved.as_ref()?.at_ms))
    }
}
