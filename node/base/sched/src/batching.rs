//! Turns off wakeup preemption for a thread while its request rate is high.
//!
//! A node has more CPU weight than its apps, so each response that an app writes would preempt the
//! app, at the cost of two context switches. With `SCHED_BATCH` the thread keeps its CPU share, but
//! on a busy CPU it waits until the running task blocks or uses up its time slice, and then serves
//! many connections at once.

use std::cell::Cell;
use std::time::{Duration, Instant};

use libc::{SCHED_BATCH, SCHED_OTHER, c_int, c_long};

const WINDOW: Duration = Duration::from_millis(100);
/// With a longer mean interval between requests, too few arrive in a time slice to form a batch.
const MAX_INTERVAL: Duration = Duration::from_micros(500);

thread_local! {
    /// The start of the current window, and its number of requests.
    static RATE: Cell<(Instant, u32)> = Cell::new((Instant::now(), 0));
}

/// Counts a request of the calling thread, and sets the thread's policy at the end of a window.
pub fn count_request(now: Instant) {
    let (start, requests) = RATE.get();
    let elapsed = now.saturating_duration_since(start);
    if elapsed < WINDOW {
        return RATE.set((start, requests + 1));
    }
    RATE.set((now, 1));
    if elapsed <= MAX_INTERVAL * requests {
        replace_policy(SCHED_OTHER, SCHED_BATCH);
    } else {
        replace_policy(SCHED_BATCH, SCHED_OTHER);
    }
}

/// Leaves any policy other than `old`, such as a real-time one that the operator chose. The change
/// needs no privilege and keeps the nice value. If a sandbox refuses it, only CPU time is lost.
#[allow(unsafe_code, reason = "rustix does not wrap these calls")]
fn replace_policy(old: c_int, new: c_int) {
    let priority: c_int = 0;
    // SAFETY: the kernel reads one integer through the pointer, which outlives the call.
    unsafe {
        if libc::syscall(libc::SYS_sched_getscheduler, 0) == c_long::from(old) {
            libc::syscall(libc::SYS_sched_setscheduler, 0, new, &raw const priority);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> c_int {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        stat.rsplit_once(") ").unwrap().1.split(' ').nth(38).unwrap().parse().unwrap()
    }

    #[test]
    fn a_thread_batches_only_while_it_is_busy() {
        let thread = std::thread::spawn(|| {
            let mut now = RATE.get().0;
            let mut policy_after = |requests: u32, interval_us: u64| {
                for _ in 0..requests {
                    now += Duration::from_micros(interval_us);
                    count_request(now);
                }
                policy()
            };
            assert_eq!(policy_after(1000, 600), SCHED_OTHER);
            assert_eq!(policy_after(1000, 400), SCHED_BATCH);
            assert_eq!(policy_after(1, 1_000_000), SCHED_OTHER);
            replace_policy(SCHED_OTHER, libc::SCHED_BATCH | libc::SCHED_RESET_ON_FORK);
            assert_eq!(policy_after(1000, 600), SCHED_BATCH, "another policy is not replaced");
        });
        thread.join().unwrap();
    }
}
