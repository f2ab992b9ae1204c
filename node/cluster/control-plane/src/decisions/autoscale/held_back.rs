//! Detects jobs that wait although workers are idle, because of a rate limit, a lock or a pause.
//!
//! The idle workers are then removed, except for one, which shows when more jobs can start.

use super::{Jobs, Need, Seen};
use crate::state::words::{count, duration};

/// How long workers must be idle. It doubles, up to three times, if they were only slow to load.
const TRIAL_MS: u64 = 40_000;
const RETRY_MS: u64 = 600_000;
/// A rise of the running jobs that lasts this long is not noise.
const RISE_MS: u64 = 3_000;
/// The part of a limit's life in which its throughput is compared with that of the trial.
const CHECK_MS: std::ops::Range<u64> = 10_000..30_000;
/// A difference of fewer jobs is noise.
const MIN_JOBS: f64 = 5.0;

#[derive(Clone, Debug, Default)]
pub struct HeldBack {
    trial: Option<Trial>,
    limit: Option<Limit>,
    doublings: u32,
    /// Workers that poll look idle, yet add throughput. No trial starts before this time.
    exempt_until_ms: u64,
}

/// A period in which jobs are late and some workers take none.
#[derive(Clone, Copy, Debug)]
struct Trial {
    start: Jobs,
    peak_running: u64,
    /// The workers that sufficed for that peak, plus one.
    workers: u32,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    trial: Trial,
    start: Jobs,
    /// When the running jobs were last within the trial's peak.
    within_peak_ms: u64,
}

impl HeldBack {
    /// Limits `need` while jobs are held back.
    pub(super) fn apply(&mut self, seen: &Seen, jobs: &Jobs, need: &mut Need) {
        if jobs.ready == 0 || jobs.next_is_scheduled || self.should_lift(jobs) {
            (self.trial, self.limit) = (None, None);
            return;
        }
        self.observe(seen, jobs, need.late);
        let Some(Limit { trial, start, .. }) = self.limit else { return };
        need.undo_to = Some(trial.workers);
        // The need is unknown, and more than the present count.
        need.processes = f64::MAX;
        need.useless = Some(format!(
            "More workers took no more jobs: at most {} ran at once. A rate limit, a lock or a pause \
             may hold the jobs back. Scale-out is tried again when more jobs start, or in {}.",
            count(trial.peak_running, "job"),
            duration((start.at_ms + RETRY_MS).saturating_sub(seen.now_ms)),
        ));
    }

    /// Whether jobs are held back, and those that ran meanwhile were short.
    pub(super) fn has_short_jobs(&self) -> bool {
        self.limit.is_some_and(|it| {
            finished(&it.trial.start, &it.start) > MIN_JOBS * it.trial.peak_running as f64
        })
    }

    fn observe(&mut self, seen: &Seen, jobs: &Jobs, is_late: bool) {
        let loaded = match jobs.backlog {
            None => seen.serving.min(jobs.consumers),
            Some(depth) => depth.running.map_or(0, |_| seen.serving),
        };
        let workers = (jobs.held.min(loaded.into()) as u32).saturating_add(1);
        let fresh = Trial { start: *jobs, peak_running: jobs.held, workers };
        let trial = self.trial.get_or_insert(fresh);
        if jobs.held > trial.peak_running {
            let start = if jobs.held - trial.peak_running > 1 { *jobs } else { trial.start };
            *trial = Trial { start, ..fresh };
        }
        if trial.workers >= loaded || seen.failing > 0 || jobs.at_ms < self.exempt_until_ms {
            *trial = fresh;
        } else if jobs.at_ms.saturating_sub(trial.start.at_ms) >= TRIAL_MS << self.doublings {
            // Arrivals would mask the throughput, so a wrong limit would go unnoticed.
            let is_masked = jobs.ready > trial.start.ready && jobs.is_masked();
            if is_late && !is_masked {
                self.limit =
                    Some(Limit { trial: *trial, start: *jobs, within_peak_ms: jobs.at_ms });
            }
            trial.start = *jobs;
        }
    }

    fn should_lift(&mut self, jobs: &Jobs) -> bool {
        let Some(Limit { trial, start, within_peak_ms }) = &mut self.limit else { return false };
        if jobs.held <= trial.peak_running {
            *within_peak_ms = jobs.at_ms;
        } else if jobs.at_ms.saturating_sub(*within_peak_ms) >= RISE_MS {
            self.doublings = (self.doublings + u32::from(trial.peak_running > 0)).min(3);
            return true;
        }
        let (elapsed_ms, actual) = (jobs.at_ms.saturating_sub(start.at_ms), finished(start, jobs));
        let expected = finished(&trial.start, start) * elapsed_ms as f64
            / (start.at_ms - trial.start.at_ms) as f64;
        // A limiter that releases jobs in batches finishes none in between.
        let is_comparable = CHECK_MS.contains(&elapsed_ms) && (actual > 0.0 || jobs.is_estimate());
        if is_comparable && actual + MIN_JOBS < expected * 0.8 {
            self.exempt_until_ms = jobs.at_ms + RETRY_MS;
            return true;
        }
        if elapsed_ms >= RETRY_MS {
            self.doublings = 0;
        }
        elapsed_ms >= RETRY_MS || expected == 0.0 && actual >= MIN_JOBS
    }
}

fn finished(from: &Jobs, to: &Jobs) -> f64 {
    to.finished.saturating_sub(from.finished) as f64
}
