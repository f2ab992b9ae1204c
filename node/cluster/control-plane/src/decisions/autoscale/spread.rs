//! How the requests to an app fall on its instances.
//!
//! A balancer sends requests to the instances of its own data center while there is one. So each
//! data center needs instances in proportion to its requests, and placement follows the
//! percentages that [`Traffic`] reports.

use std::collections::BTreeMap;

use super::meter::kept;
use super::requests::Requests;
use super::whole;

/// Where requests come changes slowly; how many are under way at a moment is chance.
const AVERAGE_S: f64 = 10.0;
/// A shift of this many percentage points is followed once it has lasted so long.
const MIN_SHIFT_PERCENT: u32 = 20;
const MIN_SHIFT_MS: u64 = 15_000;

/// Decides when to record new percentages of requests by data center.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    /// Absent while one instance could handle the load: so few requests are no reliable sample.
    pub observed: Option<BTreeMap<String, u32>>,
    /// Whether one data center lacks instances that another can spare. This counts as a shift.
    pub is_misplaced: bool,
    shifted_since_ms: Option<u64>,
    /// The average lags behind a shift, so it is recorded a second time.
    needs_correction: bool,
}

impl Traffic {
    pub fn is_shifting(&self) -> bool {
        self.shifted_since_ms.is_some()
    }

    /// The percentages that should replace the recorded ones, if any.
    pub fn revise(
        &mut self,
        recorded: &BTreeMap<String, u32>,
        is_scaling: bool,
        now_ms: u64,
    ) -> Option<BTreeMap<String, u32>> {
        let since_ms = self.shifted_since_ms.take().unwrap_or(now_ms);
        let observed = self.observed.take().filter(|observed| observed != recorded)?;
        let has_shifted = self.is_misplaced
            || observed.len() != recorded.len()
            || observed.iter().any(|(dc, percent)| {
                recorded.get(dc).is_none_or(|it| it.abs_diff(*percent) >= MIN_SHIFT_PERCENT)
            });
        let is_outdated = has_shifted || self.needs_correction;
        if is_scaling || (is_outdated && now_ms.saturating_sub(since_ms) >= MIN_SHIFT_MS) {
            self.needs_correction = has_shifted;
            return Some(observed);
        }
        self.shifted_since_ms = is_outdated.then_some(since_ms);
        None
    }
}

/// Requests under way at the balancers of each data center, as sums that forget.
#[derive(Clone, Debug, Default)]
pub struct Spread(BTreeMap<String, f64>);

impl Spread {
    pub fn learn(&mut self, requests: &Requests, passed_s: f64) {
        let keep = kept(passed_s, AVERAGE_S);
        self.0.values_mut().for_each(|load| *load *= keep);
        self.0.retain(|_, load| *load > 1e-3);
        for told in requests.balancers.iter().filter(|told| told.in_flight > 0) {
            *self.0.entry(told.dc.clone()).or_default() += told.in_flight as f64 * passed_s;
        }
    }

    /// How many instances would do the work of those that serve, were each as busy as the busiest.
    pub fn used(&self, serving: &BTreeMap<String, u32>) -> f64 {
        1.0 / self.largest_share(|dc| serving.get(dc).copied().unwrap_or(0), serving)
    }

    /// The percentage of requests in each data center with instances. Empty if there is only one.
    pub fn percentages(&self, serving: &BTreeMap<String, u32>) -> BTreeMap<String, u32> {
        let load = |dc: &String| self.0.get(dc).copied().unwrap_or(0.0);
        let all: f64 = self.0.values().sum();
        if serving.len() < 2 || all == 0.0 {
            return BTreeMap::new();
        }
        let remote = (all - serving.keys().map(load).sum::<f64>()) / serving.len() as f64;
        let percent = |dc: &String| ((load(dc) + remote) / all * 100.0).round() as u32;
        serving.keys().map(|dc| (dc.clone(), percent(dc))).collect()
    }

    /// The instances that do the work of so many equally busy ones, if they are evenly distributed.
    pub fn needed(&self, equally_busy: f64, serving: &BTreeMap<String, u32>) -> f64 {
        // An only instance gets the requests of all data centers.
        if serving.len() < 2 || whole(equally_busy) < 2 {
            return equally_busy;
        }
        let busiest = self.largest_share(|dc| serving.contains_key(dc).into(), serving);
        f64::from(whole(equally_busy * busiest)) * serving.len() as f64
    }

    /// The share of all requests that the busiest instance gets, with so many in each data center.
    fn largest_share(&self, count: impl Fn(&str) -> u32, dcs: &BTreeMap<String, u32>) -> f64 {
        let instances = dcs.keys().map(|dc| f64::from(count(dc))).sum::<f64>().max(1.0);
        let all: f64 = self.0.values().sum();
        if all == 0.0 {
            return 1.0 / instances;
        }
        let (mut near, mut far) = (0.0_f64, 0.0);
        for (dc, load) in &self.0 {
            match count(dc) {
                0 => far += load / instances,
                count => near = near.max(load / f64::from(count)),
            }
        }
        (near + far) / all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named<T: Copy>(all: &[(&str, T)]) -> BTreeMap<String, T> {
        all.iter().map(|(dc, it)| ((*dc).to_owned(), *it)).collect()
    }

    #[test]
    fn instances_count_as_far_as_requests_reach_them() {
        let east = Spread(named(&[("east", 8.0)]));
        let both = Spread(named(&[("east", 4.0), ("west", 4.0)]));
        assert_eq!(east.used(&named(&[("east", 2), ("west", 2)])), 2.0);
        assert_eq!(east.used(&named(&[("east", 0), ("west", 2)])), 2.0);
        assert_eq!(both.used(&named(&[("east", 2), ("west", 2)])), 4.0);
        assert_eq!(both.used(&named(&[("east", 2), ("west", 1)])), 2.0);
        assert_eq!(both.used(&named(&[("east", 1), ("west", 0)])), 1.0);
        assert_eq!(Spread::default().used(&named(&[("east", 2), ("west", 2)])), 4.0);
    }

    #[test]
    fn every_data_center_gets_what_the_busiest_needs() {
        let dcs = named(&[("east", 1), ("west", 0)]);
        let east = Spread(named(&[("east", 8.0)]));
        assert_eq!([0.4, 1.0, 2.5].map(|it| east.needed(it, &dcs)), [0.4, 1.0, 6.0]);
        assert_eq!(east.needed(2.5, &named(&[("east", 1)])), 2.5);
        assert_eq!(Spread(named(&[("east", 4.0), ("west", 4.0)])).needed(3.5, &dcs), 4.0);
        // No instance can run where these requests come.
        assert_eq!(Spread(named(&[("north", 8.0)])).needed(3.5, &dcs), 4.0);
    }
}
