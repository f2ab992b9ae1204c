//! Which requests a load balancer splits between the old and the new release of a rollout.
//!
//! A split harms a good release: its pages name assets that the old one lacks, and its migration
//! may have broken the old one. A route is therefore split only if it fails more often than before
//! the deploy, or nearly always. Once the old release has won there, all routes are split, because
//! the leader must know what a rollback would break. The leader's simulation runs this rule too.

use std::collections::BTreeMap;

/// Each new failure of a route splits this many of its requests.
pub const COMPARED_REQUESTS: u32 = 32;
/// The failures of the old release fade with this time constant.
const MEMORY_MS: f64 = 300_000.0;
/// A release loses a route once it has failed this often, and four times as often as the other.
const DECISIVE_FAILURES: u32 = 4;
/// The time without failures that is assumed before a route's first, so that a burst is no rate.
const QUIET_MS: f64 = 30_000.0;
const MAX_ROUTES: usize = 256;

/// The failures of a route before the deploy.
#[derive(Clone, Copy, Default)]
struct Record {
    /// Fading sums of the failures and the time since the first one.
    failures: f64,
    elapsed_ms: f64,
    at_ms: u64,
}

impl Record {
    fn advance(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.at_ms) as f64;
        let kept = (-elapsed_ms / MEMORY_MS).exp();
        (self.failures, self.elapsed_ms) =
            (self.failures * kept, self.elapsed_ms * kept + elapsed_ms);
        self.at_ms = now_ms;
    }
}

#[derive(Clone, Copy, Default)]
struct Trial {
    /// The requests and failures of the new release, and a bit for each of the latest failures.
    requests: u32,
    failures: u32,
    recent: u32,
    to_compare: u32,
    /// The failures among the compared requests, of the new and the old release.
    compared_failures: [u32; 2],
    old_successes: u32,
}

impl Trial {
    fn has_lost(&self, is_old: bool) -> bool {
        let [own, other] = [is_old, !is_old].map(|it| self.compared_failures[usize::from(it)]);
        own >= DECISIVE_FAILURES && own >= 4 * other
    }
}

/// How a request reached its release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arm {
    New,
    ComparedNew,
    ComparedOld,
}

/// The state of one app on one load balancer. Routes are identified by their key.
#[derive(Default)]
pub struct Trials {
    records: BTreeMap<u32, Record>,
    trials: BTreeMap<u32, Trial>,
    /// The watched rollout, and when it got its first request.
    watch: Option<(u32, u64)>,
    /// The requests of all routes that are still to be split.
    to_compare: u32,
}

impl Trials {
    /// Records a failure outside a watch.
    pub fn record_failure(&mut self, route: u32, now_ms: u64) {
        if self.records.len() >= MAX_ROUTES && !self.records.contains_key(&route) {
            let oldest = self.records.iter().min_by_key(|(_, record)| record.at_ms);
            let oldest = oldest.map_or(0, |(route, _)| *route);
            self.records.remove(&oldest);
        }
        let new = Record { at_ms: now_ms, elapsed_ms: QUIET_MS, ..Record::default() };
        let record = self.records.entry(route).or_insert(new);
        record.advance(now_ms);
        record.failures += 1.0;
    }

    /// Whether chance must decide which release gets a request that was meant for the new one.
    pub fn splits(&mut self, rollout: u32, route: u32, now_ms: u64) -> bool {
        if self.watch.is_none_or(|(watched, _)| watched != rollout) {
            (self.watch, self.to_compare) = (Some((rollout, now_ms)), 0);
            self.trials.clear();
            self.records.values_mut().for_each(|record| record.advance(now_ms));
        }
        let take = |left: &mut u32| left.checked_sub(1).map(|rest| *left = rest).is_some();
        match self.trials.get_mut(&route) {
            Some(trial) if trial.has_lost(true) => false,
            Some(trial) if trial.to_compare > 0 => take(&mut trial.to_compare),
            _ => take(&mut self.to_compare),
        }
    }

    /// Records a result during a watch.
    pub fn record(&mut self, route: u32, arm: Arm, has_failed: bool, now_ms: u64) {
        if self.trials.len() >= MAX_ROUTES && !self.trials.contains_key(&route) {
            // The routes that fail must find a place among the many that do not.
            let passing = self.trials.iter().find(|(_, it)| has_failed && it.failures == 0);
            let Some((&passing, _)) = passing else { return };
            self.trials.remove(&passing);
        }
        let trial = self.trials.entry(route).or_default();
        if arm != Arm::New {
            trial.compared_failures[usize::from(arm == Arm::ComparedOld)] += u32::from(has_failed);
        }
        if arm == Arm::ComparedOld {
            trial.old_successes += u32::from(!has_failed);
            return;
        }
        trial.requests += 1;
        trial.failures += u32::from(has_failed);
        trial.recent = trial.recent << 1 | u32::from(has_failed);
        let watched_ms = self.watch.map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms));
        let rate = self.records.get(&route).map_or(0.0, |it| it.failures / it.elapsed_ms);
        let expected = rate * (watched_ms as f64 + 1_000.0);
        let is_new = f64::from(trial.failures) > 2.0 * expected + 2.0 * expected.sqrt();
        let is_frequent = trial.recent.count_ones() * 16 >= trial.requests.min(u32::BITS);
        // A split cannot harm such a route, and its history may be an outage that has ended.
        let is_broken = trial.recent as u8 == u8::MAX;
        if has_failed && (is_new && is_frequent || is_broken) {
            trial.to_compare = COMPARED_REQUESTS;
            // If both always fail, chance alone can give the new release most of the failures.
            if trial.has_lost(false) && trial.old_successes > trial.compared_failures[1] {
                self.to_compare = 4 * COMPARED_REQUESTS;
            }
        }
    }

    /// Keeps a route split while one of its requests hangs.
    pub fn prolong(&mut self, route: u32) {
        if let Some(trial) = self.trials.get_mut(&route).filter(|it| it.to_compare > 0) {
            trial.to_compare = COMPARED_REQUESTS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FEED: u32 = 1;
    const PAGE: u32 = 2;

    #[test]
    fn a_route_that_fails_as_often_as_before_is_not_split() {
        let mut trials = Trials::default();
        (0..60).for_each(|second| trials.record_failure(FEED, second * 1_000));
        for ms in (60_000..90_000).step_by(250) {
            assert!(!trials.splits(2, FEED, ms));
            trials.record(FEED, Arm::New, ms % 1_000 == 0, ms);
        }
    }

    #[test]
    fn an_outage_just_before_the_deploy_does_not_hide_a_broken_route() {
        let mut trials = Trials::default();
        (0..10_000).for_each(|_| trials.record_failure(FEED, 0));
        for second in 1..=8 {
            assert!(!trials.splits(2, FEED, second * 1_000));
            trials.record(FEED, Arm::New, true, second * 1_000);
        }
        assert!(trials.splits(2, FEED, 9_000) && !trials.splits(2, PAGE, 9_000));
    }

    #[test]
    fn other_routes_are_split_only_after_the_old_release_has_won_one() {
        let mut trials = Trials::default();
        assert!(!trials.splits(2, FEED, 0));
        trials.record(FEED, Arm::New, true, 0);
        trials.record(FEED, Arm::ComparedOld, false, 0);
        for _ in 0..DECISIVE_FAILURES {
            assert!(trials.splits(2, FEED, 0) && !trials.splits(2, PAGE, 0));
            trials.record(FEED, Arm::ComparedNew, true, 0);
        }
        for _ in 0..DECISIVE_FAILURES {
            assert!(trials.splits(2, PAGE, 0));
            trials.record(PAGE, Arm::ComparedOld, true, 0);
        }
        assert!(!trials.splits(2, PAGE, 0), "the old release has lost it");
        assert!(!trials.splits(3, FEED, 0), "another release starts afresh");
    }
}
