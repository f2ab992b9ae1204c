//! Notices when this process is a large part of a load that saturates the machine. Work that waits
//! for a shared tick then saves more CPU time than the wait costs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::monitor::TIME_SLICE;

/// Runnable threads per CPU from which the machine is saturated.
const MIN_RUN_QUEUE: f64 = 2.0;
/// Below this share of the machine's CPU time, the load is that of other processes.
const MIN_SHARE: f64 = 0.15;
const MAX_PERIOD: Duration = Duration::from_millis(20);

/// Zero without saturation.
static PERIOD_MILLIS: AtomicU64 = AtomicU64::new(0);

/// The next tick, if the machine is saturated. Its period is the time that a thread waits for a CPU.
pub fn saturation_tick() -> Option<Instant> {
    let millis = PERIOD_MILLIS.load(Ordering::Relaxed);
    (millis > 0).then(|| crate::tick_within(Duration::from_millis(millis)))
}

fn period(run_queue: f64, share: f64) -> Duration {
    let is_saturated = run_queue >= MIN_RUN_QUEUE && share >= MIN_SHARE;
    if is_saturated { TIME_SLICE.mul_f64(run_queue).min(MAX_PERIOD) } else { Duration::ZERO }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

pub(crate) struct Saturation {
    sampled: (Instant, Duration),
    run_queue: f64,
}

impl Saturation {
    pub(crate) fn new() -> Self {
        Self { sampled: (Instant::now(), cpu_time()), run_queue: 0.0 }
    }

    pub(crate) fn sample(&mut self, runnable: u32, cpus: u32) {
        let (at, used) = std::mem::replace(&mut self.sampled, (Instant::now(), cpu_time()));
        let share = self.sampled.1.saturating_sub(used).div_duration_f64(at.elapsed() * cpus);
        self.run_queue = self.run_queue.midpoint(f64::from(runnable) / f64::from(cpus));
        PERIOD_MILLIS.store(period(self.run_queue, share).as_millis() as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_process_on_a_saturated_machine_has_a_tick() {
        let cases = [(1.5, 0.9), (30.0, 0.05), (2.0, 0.3), (30.0, 0.3)];
        assert_eq!(cases.map(|(queue, share)| period(queue, share).as_millis()), [0, 0, 6, 20]);
    }
}
