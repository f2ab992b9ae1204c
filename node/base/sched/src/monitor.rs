//! Measures the scheduling delay of this process and the CPU contention on its machine.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::delay::{DelayEstimate, allowance_for};
use crate::saturation::Saturation;
use crate::threads::enter_core;

const SAMPLE_PERIOD: Duration = Duration::from_millis(100);
const SAMPLES_PER_RUN_QUEUE: u32 = 5;
/// The approximate time for which the kernel lets each runnable thread run.
pub(crate) const TIME_SLICE: Duration = Duration::from_millis(3);
/// Runnable threads per CPU that long timeouts tolerate unchanged.
const TOLERATED_RUN_QUEUE: u32 = 8;
const MAX_STRETCH: u32 = 4;

static DELAY_MICROS: AtomicU32 = AtomicU32::new(0);
/// Runnable threads per CPU.
static RUN_QUEUE: AtomicU32 = AtomicU32::new(0);

/// The delay that a task of this process must currently expect.
pub fn scheduling_delay() -> Duration {
    Duration::from_micros(DELAY_MICROS.load(Ordering::Relaxed).into())
}

/// The time to add to the timeout of a failure detector; zero without overload.
///
/// Never add it to a lease: the other side of the lease measures a different value.
pub fn allowance() -> Duration {
    allowance_for(scheduling_delay())
}

/// Adapts a timeout for work that needs CPU time, such as a health check. Such work slows down
/// in proportion to the run queue, even when this process is scheduled promptly.
pub fn stretch(timeout: Duration) -> Duration {
    stretch_for(timeout, RUN_QUEUE.load(Ordering::Relaxed)) + allowance()
}

fn stretch_for(timeout: Duration, run_queue: u32) -> Duration {
    let run_queue = run_queue.clamp(TOLERATED_RUN_QUEUE, TOLERATED_RUN_QUEUE * MAX_STRETCH);
    timeout * run_queue / TOLERATED_RUN_QUEUE
}

/// Keeps the measurements current. Run it as a task of the core runtime; it never returns.
pub async fn monitor() {
    let cpus = count_cpus(&fs::read_to_string("/proc/stat").unwrap_or_default());
    let (started, mut estimate, mut run_queue) = (Instant::now(), DelayEstimate::default(), 0);
    let mut saturation = Saturation::new();
    crate::ticks::ORIGIN.get_or_init(|| started);
    loop {
        for _ in 0..SAMPLES_PER_RUN_QUEUE {
            let due = crate::tick_within(SAMPLE_PERIOD);
            crate::sleep_until(due).await;
            // A saturated worker never parks, which is where it is otherwise raised.
            enter_core();
            let now = started.elapsed();
            estimate.observe(now, due.elapsed());
            // The run queue announces a stall before the first one has been measured.
            let delay = estimate.delay(now).max(TIME_SLICE * run_queue);
            let micros = u32::try_from(delay.as_micros()).unwrap_or(u32::MAX);
            DELAY_MICROS.store(micros, Ordering::Relaxed);
        }
        let runnable = fs::read_to_string("/proc/loadavg").ok().and_then(|it| runnable(&it));
        run_queue = (run_queue + runnable.unwrap_or(0) / cpus) / 2;
        RUN_QUEUE.store(run_queue, Ordering::Relaxed);
        saturation.sample(runnable.unwrap_or(0), cpus);
    }
}

/// Counts the CPUs of the machine, not those this process may use: `/proc/loadavg` is global.
fn count_cpus(stat: &str) -> u32 {
    let cpus = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    u32::try_from(cpus.count()).unwrap_or(u32::MAX).max(1)
}

fn runnable(loadavg: &str) -> Option<u32> {
    loadavg.split(' ').nth(3)?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_queue_is_read_from_procfs() {
        assert_eq!(runnable("61.02 40.10 9.00 63/412 9001\n"), Some(63));
        assert_eq!(runnable(""), None);
        assert_eq!(count_cpus("cpu  1 2\ncpu0 1 1\ncpu1 0 1\nintr 5\n"), 2);
        assert_eq!(count_cpus(""), 1);
    }

    #[test]
    fn long_timeouts_grow_with_the_run_queue_up_to_a_limit() {
        let stretched = |run_queue| stretch_for(Duration::from_secs(5), run_queue).as_secs();
        assert_eq!([0, 8, 16, 32, 5000].map(stretched), [5, 5, 10, 20, 20]);
    }

    #[tokio::test]
    async fn a_blocked_event_loop_earns_an_allowance() {
        let stalls = async {
            while allowance() < Duration::from_secs(1) {
                std::thread::sleep(SAMPLE_PERIOD * 4);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = monitor() => panic!("the monitor returned"),
            result = tokio::time::timeout(Duration::from_secs(30), stalls) => result.unwrap(),
        }
    }
}
