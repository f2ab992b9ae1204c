//! How many workers a backlog needs when only its depth is known.
//!
//! Job libraries have no timely throughput counter for each queue. So workers are added while the
//! depth falls too slowly, and removed according to the jobs in progress.

use rung_api::backlog::Sample;

use super::jobs::target_ms;
use super::{Need, Seen};
use crate::state::words::{count, duration};

/// The longest time for which a number of workers is observed before it may grow.
const MAX_TRIAL_MS: u64 = 15_000;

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
}

impl Depth {
    pub(super) fn of(sample: &Sample, at_ms: u64) -> Self {
        let mut sum =
            Self { at_ms, running: sample.counts_running.then_some(0), ..Self::default() };
        for queue in &sample.queues {
            sum.waiting = sum.waiting.saturating_add(queue.ready);
            sum.running = sum.running.map(|running| running.saturating_add(queue.unacked));
            sum.nearly_due = sum.nearly_due.saturating_add(queue.scheduled);
            sum.oldest_ms = sum.oldest_ms.max(queue.oldest_ms);
        }
        sum
    }

    fn describe(&self) -> String {
        let mut text = format!("The backlog has {}", count(self.waiting, "waiting job"));
        text.extend(self.running.map(|running| format!(" and {running} in progress")));
        if self.nearly_due > 0 {
            text += &format!(", with {} nearly due", self.nearly_due);
        }
        text + "."
    }
}

/// What earlier samples have shown.
#[derive(Clone, Debug, Default)]
pub struct Trend {
    /// The jobs that one worker was seen to run at once.
    concurrency: f64,
    /// The workers at the time when a job was last taken, or none waited. Later ones may still be
    /// loading, and must not be mistaken for busy.
    proven: u32,
    last_waiting: u64,
    trial: Option<Trial>,
}

/// A period in which jobs wait, and the number of workers is constant.
#[derive(Clone, Copy, Debug)]
struct Trial {
    since_ms: u64,
    workers: u32,
    peak: u64,
}

impl Trend {
    pub(super) fn need(&mut self, seen: &Seen, depth: &Depth) -> Need {
        // Half of the target is left for new workers to start.
        let budget_ms = target_ms(seen).div_ceil(2);
        let late = depth.waiting > 0 && depth.oldest_ms >= budget_ms;
        self.observe(seen, depth, late);
        let (waiting, wanted) = (depth.waiting as f64, f64::from(seen.wanted));
        let for_all_jobs = match depth.running {
            Some(running) => (waiting + running as f64) / self.concurrency,
            None if depth.waiting > 0 => waiting + f64::from(self.proven),
            // Utilization is unknown, so scale-in is gradual.
            None => wanted / 2.0,
        };
        let growth = self.trial.filter(|_| late).map_or(1.0, |trial| {
            let elapsed_ms = seen.now_ms.saturating_sub(trial.since_ms);
            if elapsed_ms < budget_ms.min(MAX_TRIAL_MS) {
                return 1.0;
            }
            let drained_per_ms = (trial.peak - depth.waiting) as f64 / elapsed_ms as f64;
            (waiting / drained_per_ms / budget_ms as f64).max(1.0)
        });
        let idle = depth.waiting == 0 && depth.running == Some(0) && depth.nearly_due == 0;
        let processes = for_all_jobs.min(wanted.max(1.0) * growth).ceil().max(1.0);
        let aim = match seen.wanted {
            0 => "would run the jobs".to_owned(),
            _ => format!("would start all waiting jobs within {}", duration(target_ms(seen))),
        };
        let (processes, sees) = (if idle { 0.0 } else { processes }, depth.describe());
        Need { processes, idle, late, useless: None, undo_to: None, ceiling: None, aim, sees }
    }

    fn observe(&mut self, seen: &Seen, depth: &Depth, is_saturated: bool) {
        let each = depth.running.unwrap_or(0) as f64 / f64::from(seen.serving.max(1));
        self.concurrency = each.max(if is_saturated { 1.0 } else { self.concurrency.max(1.0) });
        if self.last_waiting == 0 || depth.waiting < self.last_waiting {
            self.proven = seen.serving;
        }
        self.last_waiting = depth.waiting;
        self.trial = match self.trial {
            _ if depth.waiting == 0 => None,
            Some(trial) if trial.workers == seen.wanted => {
                Some(Trial { peak: trial.peak.max(depth.waiting), ..trial })
            }
            _ => Some(Trial { since_ms: seen.now_ms, workers: seen.wanted, peak: depth.waiting }),
        };
    }
}
