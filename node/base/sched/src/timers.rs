//! Timers that wake their thread once.
//!
//! Tokio's timer wheel also wakes a thread at the start of the 64 ms slot that holds a deadline.
//! These timers share one `timerfd` per runtime instead. A change of its earliest deadline costs a
//! system call, so the timeouts of requests belong on the wheel.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustix::time::{self, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;
use tokio::time::Instant;

static QUEUES: LazyLock<RwLock<HashMap<Id, Weak<Queue>>>> = LazyLock::new(RwLock::default);

/// Like Tokio's function, which it calls unless [`crate::monitor`] runs. The runtime needs I/O.
pub async fn sleep_until(deadline: Instant) {
    let origin = crate::ticks::ORIGIN.get().filter(|_| deadline > Instant::now());
    let Some((origin, Ok(queue))) = origin.map(|it| (*it, Queue::current())) else {
        return tokio::time::sleep_until(deadline).await;
    };
    // Deadlines within a millisecond share a wakeup.
    let millis = (deadline - origin).as_nanos().div_ceil(1_000_000);
    queue.wait(origin + Duration::from_millis(millis as u64)).await;
}

/// Of equal deadlines the newest is first, so heartbeats run before work with longer periods.
type Key = (Instant, Reverse<u64>);

struct Queue {
    timer: AsyncFd<OwnedFd>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Dropping a sender wakes its task.
    waiters: BTreeMap<Key, oneshot::Sender<()>>,
    sequence: u64,
    armed: Option<Instant>,
}

impl Queue {
    fn current() -> io::Result<Arc<Self>> {
        let runtime = Handle::current().id();
        let known = QUEUES.read().get(&runtime).cloned();
        if let Some(queue) = known.and_then(|it| it.upgrade()) {
            return Ok(queue);
        }
        let timer = time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        #[allow(deprecated, reason = "an `OwnedFd` stays open, and the replacement is unsafe")]
        let timer = AsyncFd::with_interest(timer, Interest::READABLE)?;
        let queue = Arc::new(Self { timer, state: Mutex::default() });
        #[allow(clippy::disallowed_methods, reason = "it lives as long as its runtime")]
        tokio::spawn(Arc::clone(&queue).run());
        let mut queues = QUEUES.write();
        queues.retain(|_, it| it.strong_count() > 0);
        queues.insert(runtime, Arc::downgrade(&queue));
        Ok(queue)
    }

    async fn run(self: Arc<Self>) {
        while let Ok(mut ready) = self.timer.readable().await {
            // Every expiry is a new edge, so the descriptor need not be read.
            ready.clear_ready();
            let expired = self.update(|state| {
                let pending = state.waiters.split_off(&(Instant::now(), Reverse(0)));
                std::mem::replace(&mut state.waiters, pending)
            });
            drop(expired);
        }
    }

    async fn wait(&self, deadline: Instant) {
        let (sender, expired) = oneshot::channel();
        let _registration = self.update(|state| {
            state.sequence += 1;
            let key = (deadline, Reverse(state.sequence));
            state.waiters.insert(key, sender);
            Registration(self, key)
        });
        let _ = expired.await;
    }

    /// Changes the waiters, and sets the timer to their earliest deadline.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let earliest = state.waiters.keys().next().map(|key| key.0);
        if std::mem::replace(&mut state.armed, earliest) != earliest {
            // Zero disarms the timer.
            let left = earliest.map(|at| at - Instant::now() + Duration::from_nanos(1));
            let it_value = left.and_then(|it| Timespec::try_from(it).ok()).unwrap_or_default();
            let value = Itimerspec { it_interval: Timespec::default(), it_value };
            time::timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &value)
                .expect("the descriptor and the time are valid");
        }
        result
    }
}

struct Registration<'a>(&'a Queue, Key);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.update(|state| state.waiters.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::timeout;

    use super::*;

    fn after(millis: u64) -> Instant {
        Instant::now() + Duration::from_millis(millis)
    }

    fn wakeups() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let count = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse().unwrap()
    }

    #[tokio::test]
    async fn an_expiry_costs_one_wakeup_and_a_canceled_timer_none() {
        let (queue, before) = (Queue::current().unwrap(), wakeups());
        for _ in 0..20 {
            tokio::select! {
                biased;
                () = queue.wait(after(30)) => {}
                () = std::future::ready(()) => {}
            }
            queue.wait(after(70)).await;
        }
        // Page faults count too.
        let count = wakeups() - before;
        assert!(count < 32, "{count} wakeups");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn concurrent_timers_all_expire_and_none_early() {
        let (queue, mut tasks) = (Queue::current().unwrap(), JoinSet::new());
        for task in 0..16 {
            let queue = Arc::clone(&queue);
            tasks.spawn(async move {
                for round in 0..50 {
                    let deadlines = [after(task * round % 3), after((task + round) % 5)];
                    let deadline = tokio::select! {
                        () = queue.wait(deadlines[0]) => deadlines[0],
                        () = queue.wait(deadlines[1]) => deadlines[1],
                    };
                    assert!(Instant::now() >= deadline);
                }
            });
        }
        timeout(Duration::from_secs(60), tasks.join_all()).await.unwrap();
        assert_eq!(queue.update(|state| state.armed), None);
    }

    #[test]
    fn a_queue_is_closed_with_its_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let queue = runtime.block_on(async { Arc::downgrade(&Queue::current().unwrap()) });
        assert!(queue.upgrade().is_some());
        drop(runtime);
        assert!(queue.upgrade().is_none());
    }
}
