//! Spaces out the expensive queries of one app, so that all of them run for at most 1% of the time.

use std::collections::BTreeMap;
use std::time::Duration;

/// The mean time for which an app's queries may run in each minute.
const BUDGET: Duration = Duration::from_millis(600);

#[derive(Default)]
pub struct Schedule(BTreeMap<String, Entry>);

#[derive(Default)]
struct Entry {
    /// The durations of the last two runs.
    durations: [Duration; 2],
    minutes_since_run: u32,
    reported_minutes: u32,
    /// Whether the last run failed, and took longer than was recorded.
    is_backing_off: bool,
}

impl Entry {
    /// One slow run, as after a failover or with a cold cache, is not held against a query.
    fn cost(&self) -> Duration {
        self.durations[0].min(self.durations[1])
    }
}

/// A query whose interval has at least doubled since it was last reported.
#[derive(PartialEq, Eq, Debug)]
pub struct Slowed {
    pub name: String,
    pub cost: Duration,
    pub minutes: u32,
}

impl Schedule {
    pub fn record(&mut self, name: &str, duration: Duration) {
        let entry = self.0.entry(name.to_owned()).or_default();
        entry.durations = [duration, entry.durations[0]];
        entry.minutes_since_run = 0;
        entry.is_backing_off = false;
    }

    /// A query that times out may only have waited for a lock or a primary. Its interval therefore
    /// doubles with each failure, and an outage delays it by at most the outage's own length.
    pub fn record_failure(&mut self, name: &str, duration: Duration) {
        let limit = self.0.get(name).map_or(BUDGET, |it| it.durations[0].max(BUDGET)) * 2;
        self.record(name, duration.min(limit));
        self.0.entry(name.to_owned()).or_default().is_backing_off = duration > limit;
    }

    /// Advances by one minute.
    pub fn tick(&mut self) {
        for entry in self.0.values_mut() {
            entry.minutes_since_run = entry.minutes_since_run.saturating_add(1);
        }
    }

    /// The slowed queries that are not due.
    pub fn waiting(&self) -> impl Iterator<Item = &str> {
        let slowed = self.intervals().filter(|(_, minutes)| *minutes > 1);
        slowed.filter(|(name, minutes)| self.0[*name].minutes_since_run < *minutes).map(|it| it.0)
    }

    /// The minutes between two runs of each query. Each gets an equal part of the budget, and the
    /// cheaper ones leave what they do not use to the others.
    pub fn intervals(&self) -> impl Iterator<Item = (&str, u32)> {
        let mut costs = Vec::from_iter(self.0.iter().map(|(name, it)| (it.cost(), name.as_str())));
        costs.sort();
        let (mut left, sharers) = (BUDGET, (1..=costs.len() as u32).rev());
        costs.into_iter().zip(sharers).map(move |((cost, name), sharers)| {
            let minutes = (cost.div_duration_f64(left / sharers).ceil() as u32).max(1);
            left = left.saturating_sub(cost / minutes);
            (name, minutes)
        })
    }

    pub fn take_slowed(&mut self) -> Vec<Slowed> {
        let slowed = Vec::from_iter(self.intervals().filter_map(|(name, minutes)| {
            let entry = &self.0[name];
            let is_new = !entry.is_backing_off && minutes / 2 >= entry.reported_minutes.max(1);
            is_new.then(|| Slowed { name: name.to_owned(), cost: entry.cost(), minutes })
        }));
        for it in &slowed {
            self.0.entry(it.name.clone()).or_default().reported_minutes = it.minutes;
        }
        slowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs queries with these costs in milliseconds, and counts the runs of each.
    fn run(schedule: &mut Schedule, costs: &[u64], minutes: u32) -> Vec<u64> {
        let mut runs = vec![0; costs.len()];
        for _ in 0..minutes {
            schedule.tick();
            let waiting = Vec::from_iter(schedule.waiting().map(str::to_owned));
            for (number, cost) in costs.iter().enumerate() {
                if !waiting.contains(&number.to_string()) {
                    schedule.record(&number.to_string(), Duration::from_millis(*cost));
                    runs[number] += 1;
                }
            }
        }
        runs
    }

    #[test]
    fn queries_stay_within_the_budget_and_cheap_ones_run_every_minute() {
        let cases: [&[u64]; 5] =
            [&[0, 599], &[5, 1_800, 1_800], &[1, 20_000], &[400; 50], &[2, 90, 300, 700, 9_000]];
        for costs in cases {
            let mut schedule = Schedule::default();
            run(&mut schedule, costs, 2);
            let runs = run(&mut schedule, costs, 600);
            let total_ms: u64 = runs.iter().zip(costs).map(|(runs, cost)| runs * cost).sum();
            assert!((300..=600).contains(&(total_ms / 600)), "{costs:?}: {runs:?}");
            let is_regular = |(runs, cost): (&u64, &u64)| *runs == 600 || *runs > 0 && *cost > 100;
            assert!(runs.iter().zip(costs).all(is_regular), "{costs:?}: {runs:?}");
        }
    }

    #[test]
    fn one_slow_run_changes_nothing_and_one_fast_run_restores_the_interval() {
        let mut schedule = Schedule::default();
        for (cost, minutes, runs) in [(20_000, 1, 1), (5, 3, 3), (6_000, 11, 2), (5, 4, 4)] {
            assert_eq!(run(&mut schedule, &[cost], minutes), [runs], "{cost} ms");
        }
    }

    /// Times out in every run, and counts the runs.
    fn time_out(schedule: &mut Schedule, minutes: u32) -> u32 {
        let mut runs = 0;
        for _ in 0..minutes {
            schedule.tick();
            if schedule.waiting().next().is_none() {
                schedule.record_failure("0", Duration::from_secs(20));
                runs += 1;
            }
        }
        runs
    }

    #[test]
    fn a_cheap_query_resumes_within_the_length_of_an_outage() {
        for outage in 1..30 {
            let mut schedule = Schedule::default();
            run(&mut schedule, &[5], 3);
            time_out(&mut schedule, outage);
            assert_eq!(schedule.take_slowed(), [], "{outage} min");
            assert_ne!(run(&mut schedule, &[5], outage), [0], "{outage} min");
            assert_eq!(run(&mut schedule, &[5], 3), [3], "{outage} min");
        }
    }

    #[test]
    fn a_query_that_always_times_out_settles_within_the_budget() {
        let mut schedule = Schedule::default();
        time_out(&mut schedule, 120);
        assert_eq!(schedule.take_slowed().pop().map(|it| it.minutes), Some(34));
        assert_eq!(time_out(&mut schedule, 340), 10);
    }

    #[test]
    fn a_slowdown_is_reported_again_only_when_it_has_doubled() {
        let mut schedule = Schedule::default();
        let reports = [500, 1_500, 100, 3_000, 3_500].map(|cost| {
            run(&mut schedule, &[cost], 30);
            schedule.take_slowed().pop().map(|it| it.minutes)
        });
        assert_eq!(reports, [None, Some(3), None, None, Some(6)]);
    }
}
