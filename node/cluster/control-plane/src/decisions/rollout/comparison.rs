//! Tests whether a new release fails clearly more requests than the old one, route by route.
//!
//! The test is repeated as requests arrive, so its significance level is far below the tolerated
//! rate of false rollbacks. The simulation in `tests` checks both kinds of error.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rung_proto::outcome::Outcome;
use rung_proto::trials::Arm;

/// Pairs of a factor between the error rates and the significance level that it needs. Most of the
/// tolerated risk goes to large differences, which must be found quickly.
const LEVELS: [(f64, f64); 2] = [(8.0, 0.001), (1.5, 0.000_02)];
/// A route with a lower error rate causes no rollback.
const MIN_ERROR_RATE: f64 = 0.02;
/// A release passes early once it has served this many requests with at most 1% errors.
const CLEAN_REQUESTS: u64 = 100;
/// Before a rollback, the old release must have served this many requests of each route that has
/// this share of the traffic.
const MIN_TRIALS: u64 = 3;
const MIN_SHARE: f64 = 0.02;
/// The longest that a request can be open before the access log shows it.
const UNLOGGED_MS: u64 = 5_000;
/// A route is slower if its median latency has grown by this factor and this time.
const SLOWER: (u64, u64) = (5, 250_000);

/// One request.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    pub route: String,
    pub outcome: Outcome,
    /// `None` for a request from before the deploy.
    pub arm: Option<Arm>,
    pub instance: u64,
    pub node: u64,
    pub is_warming_up: bool,
    /// The time since it arrived, and how long the instance took.
    pub age_ms: u64,
    pub service_us: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    pub requests: u64,
    pub errors: u64,
}

impl Counts {
    fn add(&mut self, has_failed: bool) {
        self.requests += 1;
        self.errors += u64::from(has_failed);
    }

    fn plus(self, other: Counts) -> Counts {
        Counts { requests: self.requests + other.requests, errors: self.errors + other.errors }
    }

    fn exceeds(self, old: Counts) -> bool {
        let level = LEVELS.iter().find(|(factor, _)| self.rate() >= old.rate() * factor);
        level.is_some_and(|(_, significance)| p_value(self, old) < *significance)
    }

    /// A weaker test, for a warning and against a rollback.
    fn seems_to_exceed(self, other: Counts) -> bool {
        self.errors >= MIN_TRIALS
            && self.rate() >= other.rate() * 2.0 + 0.2
            && p_value(self, other) < 0.01
    }

    fn rate(self) -> f64 {
        self.errors as f64 / self.requests.max(1) as f64
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} requests failed", self.errors, self.requests)
    }
}

/// The requests of a route, before the deploy or on the new release.
#[derive(Default)]
struct Record {
    failures: Counts,
    client_errors: Counts,
    has_hangs: bool,
    service_us: Vec<u64>,
}

impl Record {
    fn add(&mut self, sample: &Sample) {
        self.failures.add(sample.outcome.is_failure());
        self.client_errors.add(sample.outcome == Outcome::ClientError);
        self.has_hangs |= sample.outcome.is_failure() && sample.outcome != Outcome::ServerError;
        self.service_us.extend((sample.outcome == Outcome::Served).then_some(sample.service_us));
    }

    fn median_us(&self) -> Option<u64> {
        let mut times = self.service_us.clone();
        times.sort_unstable();
        times.get(times.len() / 2).copied().filter(|_| times.len() >= 10)
    }
}

/// The requests that could equally have gone to either release.
#[derive(Default)]
struct Trial {
    new: Counts,
    old: Counts,
    by_node: BTreeMap<u64, Counts>,
}

impl Trial {
    fn add(&mut self, sample: &Sample, is_old: bool) {
        let has_failed = sample.outcome.is_failure();
        if is_old {
            return self.old.add(has_failed);
        }
        self.new.add(has_failed);
        self.by_node.entry(sample.node).or_default().add(has_failed);
    }

    /// The errors on a `suspect` node may be the node's fault.
    fn is_lost(&self, is_suspect: impl Fn(u64) -> bool) -> bool {
        let Self { new, old, by_node } = self;
        let fails_without = |(_, node): (_, &Counts)| {
            Counts { requests: new.requests - node.requests, errors: new.errors - node.errors }
                .exceeds(*old)
        };
        new.rate() >= MIN_ERROR_RATE
            && new.exceeds(*old)
            && by_node.iter().filter(|(node, _)| is_suspect(**node)).all(fails_without)
    }
}

#[derive(Default)]
struct Route {
    before: Record,
    after: Record,
    trial: Trial,
    /// Uncompared requests that have been open for long.
    stuck: Vec<Sample>,
}

impl Route {
    /// How it has become worse since before the deploy.
    fn regression(&self) -> Option<String> {
        let (before, after) = (&self.before, &self.after);
        let (client_errors, earlier) = (after.client_errors, before.client_errors);
        if after.failures.seems_to_exceed(before.failures) {
            Some(format!(
                "{}, and {} of {} before",
                after.failures, before.failures.errors, before.failures.requests
            ))
        } else if client_errors.seems_to_exceed(earlier) {
            Some(format!(
                "{} of {} requests got a 4xx status, and {} of {} before",
                client_errors.errors, client_errors.requests, earlier.errors, earlier.requests
            ))
        } else {
            let (now, then) = after.median_us().zip(before.median_us())?;
            (now >= (then * SLOWER.0).max(then + SLOWER.1)).then(|| {
                format!("the median takes {} ms, and {} ms before", now / 1_000, then / 1_000)
            })
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Comparison {
    /// All requests of the new release.
    pub total: Counts,
    /// The compared requests of the routes that the new release has lost.
    pub new: Counts,
    pub old: Counts,
    pub is_worse: bool,
    /// The routes on which the old release does worse now, as after a migration.
    pub broken_by_rollback: Vec<String>,
    /// The routes on which the old release has not been tried enough to know.
    pub untried: Vec<String>,
    /// The routes that are worse than before the deploy, each with its figures.
    pub regressions: Vec<String>,
    /// Like `total`, without the routes that mostly failed before the deploy.
    expected: Counts,
    /// A route in `expected` has only failed so far.
    has_failing_route: bool,
}

impl Comparison {
    /// `samples` are in the order of time. The new release runs on so many `nodes`.
    pub(super) fn of<'a>(samples: impl Iterator<Item = &'a Sample>, nodes: usize) -> Self {
        let (mut routes, mut all) = (BTreeMap::<&str, Route>::new(), Trial::default());
        let [mut used, mut warm, mut paired] = <[BTreeSet<u64>; 3]>::default();
        let mut is_cold_start = false;
        for sample in samples {
            let route = routes.entry(&sample.route).or_default();
            let Some(arm) = sample.arm else {
                route.before.add(sample);
                continue;
            };
            if arm == Arm::ComparedOld {
                paired.insert(sample.node);
            } else {
                route.after.add(sample);
                let is_early = used.insert(sample.instance) || sample.is_warming_up;
                if !sample.outcome.is_failure() {
                    warm.insert(sample.instance);
                }
                is_cold_start = is_early && !warm.contains(&sample.instance);
            }
            // Quick errors reach the log before hangs do, and would look worse for that time.
            let is_too_recent = route.before.has_hangs && sample.age_ms < UNLOGGED_MS;
            // Both releases lose the same period, or a later burst would weigh more on one.
            if arm != Arm::New && !is_cold_start && !is_too_recent {
                route.trial.add(sample, arm == Arm::ComparedOld);
                all.add(sample, arm == Arm::ComparedOld);
            } else if sample.outcome == Outcome::Overdue && sample.age_ms > UNLOGGED_MS + 2_000 {
                route.stuck.extend((arm == Arm::New).then(|| sample.clone()));
            }
        }
        // A release whose few workers all hang gets no compared request.
        for route in routes.values_mut().filter(|route| route.after.service_us.is_empty()) {
            route.stuck.iter().for_each(|sample| route.trial.add(sample, false));
        }
        Self::summarize(&routes, &all, |node| nodes > 1 && !paired.contains(&node))
    }

    fn summarize(
        routes: &BTreeMap<&str, Route>,
        all: &Trial,
        is_suspect: impl Fn(u64) -> bool,
    ) -> Self {
        let mut result = Self::default();
        let sum = |of: fn(&Route) -> Counts| {
            routes.values().map(of).fold(Counts::default(), Counts::plus)
        };
        let earlier = sum(|route| route.before.failures);
        result.total = sum(|route| route.after.failures);
        for (name, route) in routes {
            let (after, trial) = (route.after.failures, &route.trial);
            if route.before.failures.rate() < 0.5 {
                result.expected = result.expected.plus(after);
                result.has_failing_route |= after.errors > 0 && after.errors == after.requests;
            }
            if trial.is_lost(&is_suspect) {
                (result.new, result.old) = (result.new.plus(trial.new), result.old.plus(trial.old));
                result.is_worse = true;
            }
            let is_common = (route.before.failures.requests + after.requests) as f64
                >= (earlier.requests + result.total.requests) as f64 * MIN_SHARE;
            let is_served = match after.requests {
                MIN_TRIALS.. => after.rate() < 0.5,
                _ => after.errors == 0 && result.total.rate() < 0.75,
            };
            let is_unsure = trial.old.requests < MIN_TRIALS
                || (trial.old.errors > 0 && trial.old.requests < 3 * MIN_TRIALS);
            if trial.old.seems_to_exceed(after) {
                result.broken_by_rollback.push((*name).to_owned());
            } else if is_common && is_served && is_unsure {
                result.untried.push((*name).to_owned());
            }
            result.regressions.extend(route.regression().map(|how| format!("{name}: {how}")));
        }
        if !result.is_worse && all.is_lost(&is_suspect) {
            (result.new, result.old, result.is_worse) = (all.new, all.old, true);
        }
        result
    }

    /// `None` while the watch continues. No release passes before `may_pass`.
    pub(super) fn decision(&self, may_pass: bool, is_over: bool) -> Option<Decision> {
        let Counts { requests, errors } = self.expected;
        let is_clean =
            requests >= CLEAN_REQUESTS && errors * 100 <= requests && !self.has_failing_route;
        if self.is_worse && !self.broken_by_rollback.is_empty() {
            Some(Decision::Warn)
        } else if self.is_worse {
            (is_over || self.untried.is_empty()).then_some(Decision::RollBack)
        } else if !self.regressions.is_empty() {
            is_over.then_some(Decision::Warn)
        } else {
            (is_over || (may_pass && is_clean)).then_some(Decision::Pass)
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    RollBack,
    Warn,
    Pass,
}

/// Fisher's exact test: the probability that chance gives `new` at least its share of the errors.
fn p_value(new: Counts, old: Counts) -> f64 {
    let ln_choose =
        |n: u64, k: u64| (0..k).map(|i| ((n - i) as f64 / (k - i) as f64).ln()).sum::<f64>();
    let errors = new.errors + old.errors;
    let mut ln_term = ln_choose(new.requests, new.errors) + ln_choose(old.requests, old.errors)
        - ln_choose(new.requests + old.requests, errors);
    let mut sum = ln_term.exp();
    for count in new.errors..errors.min(new.requests) {
        let numerator = (new.requests - count) * (errors - count);
        let denominator = (count + 1) * (old.requests + count + 1 - errors);
        ln_term += (numerator as f64 / denominator as f64).ln();
        sum += ln_term.exp();
    }
    sum
}

#[cfg(test)]
mod tests;
