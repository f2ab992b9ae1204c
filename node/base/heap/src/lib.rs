//! Returns freed memory to the system, and measures the fragmentation that remains.
//!
//! glibc retains free pages that lie between allocations. Releasing them visits every free chunk
//! under the allocator's locks, which takes tens of milliseconds after many deletions. A
//! [`Trimmer`] therefore does it only when cheap counters have changed, and rarely otherwise.
//!
//! The state is process-wide, like the heap. Without a trimmer, the overhead is zero.

mod sys;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Smaller changes do not start a trim.
const MIN_CHANGE_BYTES: usize = 1 << 20;
/// The pause after a trim, as a multiple of its CPU time.
const PAUSE_FACTOR: u32 = 20;
/// Frees outside the stores change no counter. Trims at doubling intervals cover them.
const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// The stacks and free chunks of a node without keys, which are not attributed to stores.
const BASE_OVERHEAD_BYTES: usize = 32 << 20;

static STORED_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The resident free bytes per 1,000 allocated ones.
static OVERHEAD_PER_MILLE: AtomicUsize = AtomicUsize::new(0);

/// Limits glibc to one arena for each CPU, unless `MALLOC_ARENA_MAX` is set. Call it before
/// starting threads.
///
/// The default is eight for each CPU. Tasks move between threads, so each arena slowly grows to
/// the peak of its threads, and a trim cannot release the free end of any but the first.
pub fn limit_arenas() {
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        sys::set_max_arenas(cpus.max(2));
    }
}

/// The size of an in-memory store. The trimmer follows the sum of all.
#[derive(Default)]
pub struct StoreSize(AtomicUsize);

impl StoreSize {
    pub fn set(&self, bytes: usize) {
        STORED_BYTES.fetch_add(bytes.wrapping_sub(self.0.swap(bytes, Relaxed)), Relaxed);
    }

    /// The store's share of the free memory that could not be released.
    pub fn overhead(&self) -> usize {
        self.0.load(Relaxed) / 1000 * OVERHEAD_PER_MILLE.load(Relaxed)
    }
}

impl Drop for StoreSize {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    resident: usize,
    stored: usize,
}

impl Sample {
    fn now() -> Self {
        let (resident, stored) = (sys::resident_bytes(), STORED_BYTES.load(Relaxed));
        Self { at: Instant::now(), resident, stored }
    }

    fn differs_from(self, earlier: Self) -> bool {
        self.resident > earlier.resident + earlier.resident / 64 + MIN_CHANGE_BYTES
            || self.stored.abs_diff(earlier.stored) > earlier.stored / 8 + MIN_CHANGE_BYTES
    }
}

/// Schedules the trims of the heap. Poll it about once a second.
#[derive(Clone, Copy)]
pub struct Trimmer {
    /// Taken after the last trim.
    last: Sample,
    pause: Duration,
    interval: Duration,
}

impl Default for Trimmer {
    fn default() -> Self {
        Self { last: Sample::now(), pause: Duration::ZERO, interval: MIN_INTERVAL }
    }
}

impl Trimmer {
    /// Whether to call [`Trimmer::trim`]. The cost does not depend on the heap.
    pub fn is_due(&self) -> bool {
        self.is_due_at(Sample::now())
    }

    fn is_due_at(&self, now: Sample) -> bool {
        let elapsed = now.at - self.last.at;
        elapsed >= self.pause && (elapsed >= self.interval || now.differs_from(self.last))
    }

    /// Releases free pages, updates the overhead, and returns the new schedule. It blocks.
    #[must_use]
    pub fn trim(self) -> Self {
        let (before, started) = (Sample::now(), sys::thread_cpu_time());
        let (allocated, free) = sys::trim();
        let after = Sample { stored: before.stored, ..Sample::now() };
        // Large values have their own mappings, which `allocated` omits.
        let live = allocated.max(after.stored).max(1);
        let overhead = |sample: Sample| {
            sample.resident.saturating_sub(live + BASE_OVERHEAD_BYTES).min(free) * 1000 / live
        };
        // While values of changing sizes replace each other, the released pages return at once.
        let usual = OVERHEAD_PER_MILLE.load(Relaxed).midpoint(overhead(before).min(1000));
        let is_steady = before.stored.abs_diff(self.last.stored) <= self.last.stored / 8;
        OVERHEAD_PER_MILLE.store(overhead(after).max(if is_steady { usual } else { 0 }), Relaxed);
        self.rescheduled(before, after, sys::thread_cpu_time().saturating_sub(started))
    }

    fn rescheduled(self, before: Sample, after: Sample, cpu_time: Duration) -> Self {
        let is_idle = !before.differs_from(self.last);
        let interval = if is_idle { MAX_INTERVAL.min(self.interval * 2) } else { MIN_INTERVAL };
        Self { last: after, pause: cpu_time * PAUSE_FACTOR, interval }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of an hour in which a trim of 200 ms starts, given the resident and stored MiB.
    fn trims(sizes: impl Fn(usize) -> (usize, usize)) -> Vec<usize> {
        let start = Instant::now();
        let sample = |second: usize| Sample {
            at: start + Duration::from_secs(second as u64),
            resident: sizes(second).0 << 20,
            stored: sizes(second).1 << 20,
        };
        let mut trimmer = Trimmer { last: sample(0), ..Trimmer::default() };
        let mut seconds = Vec::new();
        for (second, now) in (1..3600).map(|second| (second, sample(second))) {
            if trimmer.is_due_at(now) {
                trimmer = trimmer.rescheduled(now, now, Duration::from_millis(200));
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn trims_follow_changes_and_become_rare_on_an_idle_node() {
        let after_deletion = trims(|second| (500, if second < 10 { 400 } else { 200 }));
        assert_eq!(after_deletion, [10, 40, 100, 220, 460, 940, 1540, 2140, 2740, 3340]);
        assert_eq!(trims(|second| (second * 100, 0))[..4], [1, 5, 9, 13]);
    }

    #[cfg(target_env = "gnu")]
    #[test]
    fn whole_free_pages_are_released_and_the_rest_is_overhead() {
        const BYTES: usize = 200 << 20;
        for (size, is_released) in [(60_000, true), (1_000, false)] {
            let store = StoreSize::default();
            let mut values: Vec<_> = (0..BYTES / size).map(|_| vec![1_u8; size]).collect();
            store.set(BYTES);
            let full = Trimmer::default();
            values.iter_mut().step_by(2).for_each(|value| *value = Vec::new());
            store.set(BYTES / 2);
            assert!(full.is_due());
            let resident = full.trim().last.resident;
            assert_eq!(resident < full.last.resident - BYTES / 3, is_released, "{size}");
            assert_eq!(store.overhead() < BYTES / 5, is_released, "{size}");
            std::hint::black_box(values);
        }
    }
}
