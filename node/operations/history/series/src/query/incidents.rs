//! Finds the periods in which an app failed, at the resolution of the tier, whatever the step.

use std::collections::BTreeMap;

use rung_api::Incident;

use super::range::Range;
use crate::catalog::{HTTP_ERRORS, HTTP_REQUESTS};
use crate::key;
use crate::tier::{MINUTE_MS, floor};

const MIN_ERROR_RATIO: f64 = 0.05;
const MIN_ERRORS: f64 = 5.0;
/// Failures that are closer together belong to one incident.
const MAX_PAUSE_MS: u64 = MINUTE_MS;
const MAX_INCIDENTS: usize = 200;

/// Whether so many errors are worth an operator's attention.
pub fn is_error_rate_high(requests: f64, errors: f64) -> bool {
    errors >= MIN_ERRORS && errors >= requests * MIN_ERROR_RATIO
}

#[derive(Default)]
struct Counts {
    requests: f64,
    /// By release.
    errors: BTreeMap<u32, f64>,
}

impl Counts {
    fn errors(&self) -> f64 {
        self.errors.values().sum()
    }

    fn is_failing(&self) -> bool {
        self.errors() >= self.requests * MIN_ERROR_RATIO
    }
}

pub struct Incidents {
    range: Range,
    /// By app and time. Steps without requests are absent.
    apps: BTreeMap<String, BTreeMap<u64, Counts>>,
}

impl Incidents {
    pub fn new(range: Range) -> Self {
        Self { range, apps: BTreeMap::new() }
    }

    /// Adds a cell of the series `http`.
    pub fn add(&mut self, key: &str, start_ms: u64, values: &[f64]) {
        let value = |position: usize| values.get(position).copied().filter(|it| *it > 0.0);
        let (Some(app), Some(requests)) = (key::label(key, "app"), value(HTTP_REQUESTS)) else {
            return;
        };
        let steps = self.apps.entry(app.to_owned()).or_default();
        let counts = steps.entry(floor(start_ms, self.range.tier.step_ms())).or_default();
        counts.requests += requests;
        if let Some(errors) = value(HTTP_ERRORS) {
            let release = key::label(key, "release").and_then(|it| it.parse().ok());
            *counts.errors.entry(release.unwrap_or(0)).or_default() += errors;
        }
    }

    /// The most recent incidents, the oldest first.
    pub fn finish(&self) -> Vec<Incident> {
        let step_ms = self.range.tier.step_ms();
        let mut incidents = Vec::new();
        for (app, steps) in &self.apps {
            let failing = steps.iter().filter(|(_, counts)| counts.is_failing());
            let starts = Vec::from_iter(failing.map(|(start_ms, _)| *start_ms));
            for run in starts.chunk_by(|a, b| b - a < step_ms + MAX_PAUSE_MS) {
                let to_ms = self.range.end_ms.min(run[run.len() - 1] + step_ms);
                incidents.push(self.incident(app, steps, run[0], to_ms));
            }
        }
        incidents.retain(|it| is_error_rate_high(it.requests as f64, it.errors as f64));
        incidents.sort_by_key(|incident| incident.from_ms);
        incidents.split_off(incidents.len().saturating_sub(MAX_INCIDENTS))
    }

    fn incident(
        &self,
        app: &str,
        steps: &BTreeMap<u64, Counts>,
        from_ms: u64,
        to_ms: u64,
    ) -> Incident {
        let mut total = Counts::default();
        for (_, counts) in steps.range(from_ms..to_ms) {
            total.requests += counts.requests;
            for (release, errors) in &counts.errors {
                *total.errors.entry(*release).or_default() += errors;
            }
        }
        let mut releases = Vec::from_iter(&total.errors);
        releases.sort_by(|a, b| b.1.total_cmp(a.1));
        Incident {
            app: app.to_owned(),
            from_ms,
            to_ms,
            ongoing: self.range.is_live
                && self.range.end_ms - to_ms < MAX_PAUSE_MS
                && steps.range(to_ms..).next().is_none(),
            releases: releases.into_iter().map(|(release, _)| *release).collect(),
            requests: total.requests.round() as u64,
            errors: total.errors().round() as u64,
        }
    }
}
