//! Converts the samples of a backlog into the counters of a queue, so that one rule scales both.
//!
//! Redis counts arrivals. For SQL, throughput is estimated from the changes between two samples.

use rung_api::backlog::Sample;

use super::jobs::target_ms;
use super::{Jobs, Seen};
use crate::state::words::count;

/// An equal sample is not reported again. After this time, every source has taken another.
const RESAMPLED_MS: u64 = 2_500;
/// How many scale-in delays the last worker stays for jobs that are too short to be sampled.
const LINGER_WINDOWS: u64 = 12;

/// The sum of a worker's queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Depth {
    /// When it was reported, on the observer's clock.
    pub at_ms: u64,
    pub waiting: u64,
    /// `None` if the source cannot count them.
    pub running: Option<u64>,
    pub nearly_due: u64,
    pub oldest_ms: u64,
    /// Whether `oldest_ms` is a job's age, and not the time since the backlog was last empty.
    pub has_ages: bool,
    /// A counter of arrivals, if the source has one.
    pub arrived: Option<u64>,
}

impl Depth {
    pub(super) fn of(sample: &Sample, at_ms: u64) -> Self {
        let mut sum =
            Self { at_ms, running: sample.counts_running.then_some(0), ..Self::default() };
        (sum.has_ages, sum.arrived) = (sample.has_ages, sample.arrived);
        for queue in &sample.queues {
            sum.waiting = sum.waiting.saturating_add(queue.ready);
            sum.running = sum.running.map(|running| running.saturating_add(queue.unacked));
            sum.nearly_due = sum.nearly_due.saturating_add(queue.scheduled);
            sum.oldest_ms = sum.oldest_ms.max(queue.oldest_ms);
        }
        sum
    }

    /// Whether only the change of the depth is known, in which arrivals and completions cancel out.
    pub(super) fn masks_throughput(&self) -> bool {
        self.arrived.is_none() && !self.has_ages
    }

    fn is_saturated(&self, seen: &Seen) -> bool {
        self.waiting > 0 && self.oldest_ms >= target_ms(seen) / 2
    }

    fn total(&self) -> u64 {
        self.waiting.saturating_add(self.running.unwrap_or(0))
    }

    /// The jobs that have arrived since an earlier sample; without a counter, a low estimate.
    fn arrivals_since(&self, before: &Self) -> u64 {
        let counted = match (before.arrived, self.arrived) {
            (Some(before), Some(now)) => now.saturating_sub(before),
            // Jobs start in order, so the age of the oldest shows which part is still waiting.
            _ if self.has_ages => {
                let left_ms = self.oldest_ms.saturating_sub(self.at_ms - before.at_ms);
                let left = (left_ms as f64 / before.oldest_ms.max(1) as f64).min(1.0);
                self.waiting.saturating_sub((before.waiting as f64 * left).ceil() as u64)
            }
            _ => 0,
        };
        counted.max(self.total().saturating_sub(before.total()))
    }

    pub(super) fn describe(&self) -> String {
        let mut text = format!("The backlog has {}", count(self.waiting, "waiting job"));
        text.extend(self.running.map(|running| format!(" and {running} in progress")));
        if self.nearly_due > 0 {
            text += &format!(", with {} nearly due", self.nearly_due);
        }
        text + "."
    }
}

/// Jobs per second: those that arrive, and those that one worker finishes.
#[derive(Clone, Copy)]
pub(super) struct Rates {
    pub arrivals: f64,
    pub speed: Option<f64>,
}

/// What earlier samples have shown.
#[derive(Clone, Debug, Default)]
pub struct Estimator {
    jobs: Jobs,
    /// The jobs that one worker was seen to run at once.
    concurrency: f64,
    /// The workers that may have a job, even if they are not healthy yet. Others are still loading.
    proven: u64,
    /// When a sample last had waiting jobs, when one had any, and when a worker was last wanted.
    waiting_ms: u64,
    nonempty_ms: u64,
    wanted_ms: Option<u64>,
    /// Whether the last worker was needed again soon after it had stopped.
    stopped_early: bool,
    /// By how many jobs the backlog grew between the last two samples.
    growth: i128,
}

impl Estimator {
    pub(super) fn jobs(&mut self, seen: &Seen, depth: &Depth, rates: Rates) -> Jobs {
        let (last, at_ms) = (self.jobs, depth.at_ms);
        let before = last.backlog.filter(|it| it.at_ms <= at_ms).unwrap_or(*depth);
        let is_repeated =
            Depth { at_ms, ..before } == *depth && at_ms - before.at_ms < RESAMPLED_MS;
        if is_repeated && last.backlog.is_some() {
            return last;
        }
        self.observe(seen, &before, depth);
        let arrived = depth.arrivals_since(&before).saturating_add(self.masked(&before, depth));
        let mut finished = before.total().saturating_add(arrived).saturating_sub(depth.total());
        let is_new_backlog = before.waiting == 0 || last.backlog.is_none();
        let proven = if is_new_backlog { seen.serving.into() } else { self.proven };
        self.proven = proven.saturating_add(finished).min(seen.wanted.into());
        let (held, consumers) = match depth.running {
            Some(running) => (running, (running as f64 / self.concurrency).ceil() as u32),
            None if is_new_backlog => {
                (self.busy(seen, depth, finished, seen.serving, rates), seen.serving)
            }
            None => {
                // Jobs that are taken beyond the usual rate are the first jobs of new workers.
                let each = rates.speed.unwrap_or(0.0) * (at_ms - before.at_ms) as f64 / 1e3;
                let first = (finished as f64 - each * f64::from(last.consumers)).round() as u32;
                let loaded = last.consumers.saturating_add(first).min(seen.serving);
                finished = finished.saturating_sub(loaded.saturating_sub(last.consumers).into());
                (self.busy(seen, depth, finished, loaded, rates), loaded)
            }
        };
        self.jobs = Jobs {
            at_ms,
            arrived: last.arrived.saturating_add(arrived),
            finished: last.finished.saturating_add(finished),
            ready: depth.waiting,
            held,
            oldest_ms: depth.oldest_ms,
            consumers,
            scheduled: depth.nearly_due,
            backlog: Some(*depth),
            ..Jobs::default()
        };
        self.jobs
    }

    /// Estimates the arrivals that as many completions have hidden. With random arrivals, a backlog
    /// swings by about the square root of its turnover.
    fn masked(&mut self, before: &Depth, depth: &Depth) -> u64 {
        let growth = i128::from(depth.total()) - i128::from(before.total());
        let last = std::mem::replace(&mut self.growth, growth);
        if !depth.masks_throughput() || growth.signum() * last.signum() >= 0 {
            return 0;
        }
        let swing = growth.abs().min(last.abs()) as u64;
        swing.saturating_mul(swing - 1).min(before.running.unwrap_or(0))
    }

    /// Estimates the busy workers for a source that does not count running jobs.
    fn busy(&self, seen: &Seen, depth: &Depth, finished: u64, loaded: u32, rates: Rates) -> u64 {
        let loaded = u64::from(loaded);
        if depth.is_saturated(seen) || depth.waiting > 0 && finished == 0 {
            return self.proven;
        }
        // Speed is measured only while jobs wait, so the estimate fades until some do.
        let windows =
            depth.at_ms.saturating_sub(self.waiting_ms) as f64 / seen.window_ms.max(1) as f64;
        let occupied = |speed: f64| (rates.arrivals / speed / (1.0 + windows)).round() as u64;
        depth.arrived.and(rates.speed).map_or(loaded / 2, occupied).min(loaded)
    }

    fn observe(&mut self, seen: &Seen, before: &Depth, depth: &Depth) {
        let each = depth.running.unwrap_or(0) as f64 / f64::from(seen.serving.max(1));
        self.concurrency =
            each.max(if depth.is_saturated(seen) { 1.0 } else { self.concurrency.max(1.0) });
        if depth.waiting > 0 {
            self.waiting_ms = depth.at_ms;
        }
        if depth.total() > 0 {
            self.nonempty_ms = depth.at_ms;
        }
        if seen.wanted > 0 {
            self.wanted_ms = Some(seen.now_ms);
            self.stopped_early &= before.running.min(depth.running) == Some(0);
        } else {
            self.stopped_early = depth.arrived.is_none()
                && depth.waiting > 0
                && self.wanted_ms.is_some_and(|at_ms| seen.now_ms - at_ms < seen.window_ms);
        }
    }

    pub(super) fn concurrency(&self) -> f64 {
        self.concurrency
    }

    /// Whether an empty backlog probably hides jobs that start and finish between two samples.
    pub(super) fn may_miss_jobs(&self, seen: &Seen) -> bool {
        self.stopped_early
            && seen.now_ms.saturating_sub(self.nonempty_ms) / LINGER_WINDOWS < seen.window_ms
    }
}
