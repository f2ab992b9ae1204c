//! Tests whether a new release fails clearly more requests than the old one.
//!
//! The test is repeated as requests arrive, so its significance level is far below the tolerated
//! rate of false rollbacks. The simulation in `tests` checks both kinds of error.

use std::collections::{BTreeMap, BTreeSet};

use std::fmt;

/// Pairs of a factor between the error rates and the significance level that it needs. Most of the
/// tolerated risk goes to large differences, which must be found quickly.
const LEVELS: [(f64, f64); 2] = [(8.0, 0.001), (1.5, 0.000_05)];
/// A release with a lower error rate is never rolled back.
const MIN_ERROR_RATE: f64 = 0.02;
/// A release passes early once it has served this many requests with at most 1% errors.
const CLEAN_REQUESTS: u64 = 100;

/// The outcome of one request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sample {
    /// Only requests that could equally have gone to the new release.
    Old {
        node: u64,
        has_failed: bool,
    },
    New {
        instance: u64,
        node: u64,
        has_failed: bool,
        is_compared: bool,
        is_warming_up: bool,
    },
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

    fn exceeds(self, old: Counts) -> bool {
        let level = LEVELS.iter().find(|(factor, _)| self.rate() >= old.rate() * factor);
        level.is_some_and(|(_, significance)| p_value(self, old) < *significance)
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

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Comparison {
    /// All requests of the new release.
    pub total: Counts,
    /// The requests that were compared.
    pub new: Counts,
    pub old: Counts,
    pub is_worse: bool,
}

impl Comparison {
    /// `samples` are in the order of time. The new release runs on so many `nodes`.
    pub(super) fn of(samples: impl Iterator<Item = Sample>, nodes: usize) -> Self {
        let (mut total, mut new, mut old) = <(Counts, Counts, Counts)>::default();
        let mut by_node: BTreeMap<u64, Counts> = BTreeMap::new();
        let [mut used, mut warm, mut paired] = <[BTreeSet<u64>; 3]>::default();
        let mut is_cold_start = false;
        for sample in samples {
            match sample {
                // Both releases lose the same period, or a later burst would weigh more on one.
                Sample::Old { .. } if is_cold_start => {}
                Sample::Old { node, has_failed } => {
                    old.add(has_failed);
                    paired.insert(node);
                }
                Sample::New { instance, node, has_failed, is_compared, is_warming_up } => {
                    total.add(has_failed);
                    let is_early = used.insert(instance) || is_warming_up;
                    if !has_failed {
                        warm.insert(instance);
                    }
                    is_cold_start = is_early && !warm.contains(&instance);
                    if is_compared && !is_cold_start {
                        new.add(has_failed);
                        by_node.entry(node).or_default().add(has_failed);
                    }
                }
            }
        }
        // The errors on a node without the old release may be the node's fault.
        by_node.retain(|node, _| !paired.contains(node));
        let fails_without = |node: &Counts| {
            let rest =
                Counts { requests: new.requests - node.requests, errors: new.errors - node.errors };
            rest.exceeds(old)
        };
        let is_worse = total.rate() >= MIN_ERROR_RATE
            && new.exceeds(old)
            && (nodes < 2 || by_node.values().all(fails_without));
        Self { total, new, old, is_worse }
    }

    pub(super) fn is_clean(&self) -> bool {
        self.total.requests >= CLEAN_REQUESTS && self.total.errors * 100 <= self.total.requests
    }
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
