//! The rule `error-rate`.
//!
//! Its windows are extended into the past until they hold enough requests, so that it also works
//! for an app with a few requests a minute.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rung_api::{AlertRule, History, HistoryQuery};
use rung_control_plane::{State, View};
use rung_proto::Role;

use super::{Breach, Inputs, Verdict, Verdicts};

const STEP_MS: u64 = 10_000;
const FIRING_WINDOW_MS: u64 = 60_000;
const RESOLVING_WINDOW_MS: u64 = 20_000;
const MAX_WINDOW: Duration = Duration::from_secs(300);
/// A window with fewer requests is extended.
const MIN_REQUESTS: u64 = 20;
const MIN_ERRORS: u64 = 5;

/// The query whose result [`apps_to_examine`] takes.
pub fn errors_query() -> HistoryQuery {
    HistoryQuery::recent(
        &["errors", "abandoned"],
        &["app"],
        Duration::from_millis(FIRING_WINDOW_MS),
    )
}

/// The apps that had errors recently, or have a firing alert.
pub fn apps_to_examine(errors: &History, state: &State) -> BTreeSet<String> {
    let failing = errors.series.iter().filter(|it| it.overall.is_some_and(|rate| rate > 0.0));
    let firing = state.firing_alerts().filter(|alert| alert.rule == AlertRule::ErrorRate);
    let failing = failing.filter_map(|series| series.labels.get("app"));
    failing.chain(firing.map(|alert| &alert.subject)).cloned().collect()
}

/// The query for an app's entry in [`Inputs::traffic`].
pub fn traffic_query(app: &str) -> HistoryQuery {
    let query = HistoryQuery::recent(
        &["requests", "errors", "rejected", "abandoned"],
        &["release"],
        MAX_WINDOW,
    );
    HistoryQuery { app: Some(app.to_owned()), step_ms: Some(STEP_MS), ..query }
}

#[derive(Default)]
struct Step {
    start_ms: u64,
    requests: u64,
    /// Includes the abandoned requests.
    errors: u64,
    rejected: u64,
    abandoned: u64,
    errors_by_release: BTreeMap<u32, u64>,
    /// Whether any series has a value.
    has_data: bool,
}

pub(super) fn evaluate(inputs: Inputs<'_>, max_percent: u64, for_ms: u64) -> Verdicts {
    let Inputs { state, view, traffic } = inputs;
    let judge = |(name, history): (&String, &History)| {
        state.apps.get(name).filter(|app| !app.removing && !app.maintenance)?;
        let steps = steps(history);
        let recent = window(&steps, history.end_ms, RESOLVING_WINDOW_MS);
        let (requests, errors) = totals(recent);
        let verdict = if errors == 0 || errors * 200 < requests * max_percent {
            let is_complete =
                recent.iter().any(|step| step.has_data) && !lacks_a_balancer(history, state, view);
            is_complete.then(|| Verdict::Clear(describe(name, requests, errors)))?
        } else {
            let steps = window(&steps, history.end_ms, FIRING_WINDOW_MS);
            Verdict::Breached(breach(name, steps, max_percent, for_ms)?)
        };
        Some((name.clone(), verdict))
    };
    traffic.iter().filter_map(judge).collect()
}

/// The steps since the app's last maintenance, whose 503 responses are intended.
fn steps(history: &History) -> Vec<Step> {
    let count = history.series.iter().map(|series| series.values.len()).max().unwrap_or(0);
    let starts = (0..count as u64).map(|index| history.start_ms + index * history.step_ms);
    let mut steps: Vec<_> = starts.map(|start_ms| Step { start_ms, ..Step::default() }).collect();
    for series in &history.series {
        let release = series.labels.get("release").and_then(|it| it.parse::<u32>().ok());
        for (step, rate) in steps.iter_mut().zip(&series.values) {
            let Some(rate) = rate else { continue };
            let count = (rate * history.step_ms as f64 / 1000.0).round() as u64;
            step.has_data = true;
            match series.metric.as_str() {
                "errors" => step.errors += count,
                "rejected" => step.rejected += count,
                "abandoned" => {
                    (step.abandoned, step.errors) = (step.abandoned + count, step.errors + count)
                }
                _ => step.requests += count,
            }
            if let Some(release) =
                release.filter(|it| *it > 0 && count > 0 && series.metric == "errors")
            {
                *step.errors_by_release.entry(release).or_default() += count;
            }
        }
    }
    let maintenance = history.markers.iter().filter(|marker| marker.kind == "maintenance");
    let after_ms = maintenance.map(|marker| marker.at_ms).max().unwrap_or(0);
    steps.retain(|step| step.start_ms >= after_ms);
    steps
}

/// The most recent steps that cover `min_ms` and hold [`MIN_REQUESTS`], or all of them.
fn window(steps: &[Step], end_ms: u64, min_ms: u64) -> &[Step] {
    let mut requests = 0;
    for (index, step) in steps.iter().enumerate().rev() {
        requests += step.requests;
        if requests >= MIN_REQUESTS && end_ms.saturating_sub(step.start_ms) >= min_ms {
            return &steps[index..];
        }
    }
    steps
}

/// Requests and errors.
fn totals(steps: &[Step]) -> (u64, u64) {
    steps.iter().fold((0, 0), |sum, step| (sum.0 + step.requests, sum.1 + step.errors))
}

fn breach(app: &str, steps: &[Step], max_percent: u64, for_ms: u64) -> Option<Breach> {
    let exceeds = |(requests, errors): (u64, u64)| errors * 100 >= requests * max_percent;
    let is_bad = |step: &Step| step.errors > 0 && exceeds((step.requests, step.errors));
    let (first, last) = (steps.iter().position(is_bad)?, steps.iter().rposition(is_bad)?);
    // One short burst stays in the window for longer than the rule's delay.
    let is_burst = first == last && for_ms > STEP_MS;
    let (requests, errors) = totals(&steps[first..]);
    if is_burst || errors < MIN_ERRORS || !exceeds(totals(steps)) {
        return None;
    }
    let mut by_release: BTreeMap<u32, u64> = BTreeMap::new();
    for (release, count) in steps[first..].iter().flat_map(|step| &step.errors_by_release) {
        *by_release.entry(*release).or_default() += count;
    }
    let release = by_release.into_iter().max_by_key(|(_, count)| *count).map(|it| it.0);
    let sum = |count: fn(&Step) -> u64| steps[first..].iter().map(count).sum::<u64>();
    let summary = match (sum(|step| step.rejected), sum(|step| step.abandoned)) {
        (0, 0) => {
            let release = release.map(|release| format!(" (release {release})"));
            describe(app, requests, errors) + &release.unwrap_or_default()
        }
        (rejected, abandoned) => format!(
            "{app} is overloaded: {errors} of {requests} requests failed, of which {rejected} were \
             rejected and {abandoned} abandoned"
        ),
    };
    let (since_ms, app) = (Some(steps[first].start_ms), Some(app.to_owned()));
    Some(Breach { summary, since_ms, app, release, ..Breach::default() })
}

fn describe(app: &str, requests: u64, errors: u64) -> String {
    match (errors * 100).checked_div(requests) {
        Some(percent) => format!("{percent}% of {requests} requests to {app} got a 5xx status"),
        None => format!("{app} receives no requests"),
    }
}

/// Whether recent samples are missing from a node that serves requests. A node that is down
/// serves none, so its gap must not keep an alert firing.
fn lacks_a_balancer(history: &History, state: &State, view: &View) -> bool {
    let since_ms = history.end_ms.saturating_sub(RESOLVING_WINDOW_MS);
    let gaps = history.gaps.iter().filter(|gap| gap.to_ms > since_ms);
    gaps.filter_map(|gap| state.node_named(&gap.node)).any(|node| {
        view.is_up(node.id) && (state.owns(node.id, Role::Lb) || state.owns(node.id, Role::Cdn))
    })
}
