//! The rule `queue-growing`.

use std::collections::BTreeMap;

use rung_api::AlertRule;
use rung_api::soft::{CopyState, QueueStatus};
use rung_control_plane::queries::backlogs;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};

use super::{Breach, Verdict, Verdicts};
use crate::text::{one_line, span};

/// For each queue whose oldest job is overdue, its lowest depth since then. A backlog that is
/// being worked off stays at that depth, and a growing one exceeds it.
#[derive(Default)]
pub(crate) struct Backlogs(BTreeMap<String, u64>);

impl Backlogs {
    pub(super) fn evaluate(&mut self, state: &State, view: &View, threshold_ms: u64) -> Verdicts {
        let previous = std::mem::take(&mut self.0);
        let mut verdicts = Verdicts::new();
        for alert in state.firing_alerts().filter(|alert| alert.rule == AlertRule::QueueGrowing) {
            // Replaced or removed below if the queue is reported.
            let is_reported = |app| has_broker(app, state, view) && has_samples(app, state, view);
            if alert.app.as_deref().is_some_and(is_reported) {
                let reason = "the queue was deleted".to_owned();
                verdicts.insert(alert.subject.clone(), Verdict::Clear(reason));
            }
        }
        for queue in reported(state, view) {
            let QueueStatus { app, name, ready, consumers, .. } = queue;
            let subject = one_line(&format!("{app}/{name}"));
            let jobs = if *ready == 1 { "job" } else { "jobs" };
            let summary = format!("the queue {name} of {app} has {ready} waiting {jobs}");
            if *ready == 0 || queue.next_is_scheduled || queue.oldest_ms < threshold_ms {
                verdicts.insert(subject, Verdict::Clear(summary));
                continue;
            }
            let lowest = previous.get(&subject).map_or(*ready, |lowest| *lowest.min(ready));
            verdicts.remove(&subject);
            if *ready > lowest {
                let waited = span(queue.oldest_ms);
                let noun = if *consumers == 1 { "consumer" } else { "consumers" };
                let summary =
                    format!("{summary} and {consumers} {noun}; the oldest has waited {waited}");
                let breach = Breach { summary, app: Some(app.clone()), ..Breach::default() };
                verdicts.insert(subject.clone(), Verdict::Breached(breach));
            }
            self.0.insert(subject, lowest);
        }
        verdicts
    }
}

/// The durable queues of existing apps. During a failover, the newest broker's report comes last.
fn reported<'a>(state: &State, view: &'a View) -> Vec<&'a QueueStatus> {
    let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    let mut queues: Vec<_> = up.flat_map(|(_, soft)| &soft.queues).collect();
    queues.extend(backlogs::queues(view).into_iter().map(|(_, _, queue)| queue));
    queues.retain(|it| !it.temporary && state.apps.get(&it.app).is_some_and(|app| !app.removing));
    queues.sort_by_key(|queue| queue.since_ms);
    queues
}

/// Whether all backlogs of the app in Redis and SQL are being measured.
fn has_samples(app: &str, state: &State, view: &View) -> bool {
    let manifest = state.apps.get(app).and_then(|app| app.manifest());
    let mut declared = manifest.into_iter().flat_map(|manifest| manifest.backlogs());
    declared.all(|(worker, _)| {
        backlogs::report(app, worker, view).is_some_and(|(_, it)| it.error.is_none())
    })
}

fn has_broker(app: &str, state: &State, view: &View) -> bool {
    let store = state.databases.get(&StoreKind::Queue.name_for(app));
    let shard = store.and_then(|store| store.shards.values().next());
    let primary = shard.and_then(|shard| view.primary(shard.group));
    primary.is_some_and(|(_, replica)| replica.state == CopyState::Serving)
}
