//! Measures the memory, CPU and processes that an instance uses.

use std::fs;
use std::time::{Duration, Instant};

use rung_proto::run::Usage;

use crate::family::Family;
use crate::procfs;

const MEBIBYTE: u64 = 1 << 20;
/// Smaller changes are not reported, because every report is sent to all nodes.
const MIN_MEMORY_CHANGE: u64 = 2 * MEBIBYTE;
const MIN_MILLICPUS_CHANGE: u64 = 20;
const MIN_PROCESSES_CHANGE: u64 = 3;
const MIN_CHANGE_PERCENT: u64 = 5;
/// The time constant of the moving average.
const AVERAGE_WINDOW: Duration = Duration::from_secs(300);
/// The unit of times in `/proc` (`USER_HZ`).
const CLOCK_TICK_MILLIS: u64 = 10;

/// The exact counters at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    at: Instant,
    memory_bytes: u64,
    cpu_time: Duration,
    processes: u32,
}

impl Sample {
    /// Reads a few small files for each process. Blocks.
    pub fn take(family: &Family) -> Self {
        let (mut memory_bytes, mut ticks, mut processes) = (0, 0, 0);
        for process in family.processes() {
            let status = fs::read(format!("/proc/{}/status", process.pid)).unwrap_or_default();
            let field = |name| procfs::parse_status_field(&status, name).unwrap_or(0);
            memory_bytes += (field("RssAnon:") + field("RssShmem:")) * 1024;
            processes += field("Threads:");
            ticks += process.cpu_ticks;
        }
        // A cgroup counts shared pages once, and includes the time of processes that have exited.
        let groups = family.groups();
        Self {
            at: Instant::now(),
            memory_bytes: groups.memory_bytes().unwrap_or(memory_bytes),
            cpu_time: groups.cpu_time().unwrap_or(Duration::from_millis(ticks * CLOCK_TICK_MILLIS)),
            processes: u32::try_from(processes).unwrap_or(u32::MAX),
        }
    }
}

/// Turns the samples of one start into a [`Usage`] that is stable while the instance is idle.
#[derive(Debug)]
pub(crate) struct Meter {
    previous: Sample,
    usage: Option<Usage>,
    started: Instant,
    /// The exact moving averages of memory and millicpus, and their reported values.
    means: [f64; 2],
    average: Usage,
}

impl Meter {
    pub fn new(started: Instant) -> Self {
        let previous =
            Sample { at: started, memory_bytes: 0, cpu_time: Duration::ZERO, processes: 0 };
        Self { previous, usage: None, started, means: [0.0; 2], average: Usage::default() }
    }

    /// `None` before the first sample.
    pub fn usage(&self) -> Option<Usage> {
        self.usage
    }

    /// The moving average, which the scheduler uses so that a burst moves no process.
    pub fn average(&self) -> Option<Usage> {
        self.usage.map(|_| self.average)
    }

    pub fn add(&mut self, sample: Sample) {
        let previous = std::mem::replace(&mut self.previous, sample);
        let elapsed = sample.at.duration_since(previous.at).as_micros().max(1);
        let busy = sample.cpu_time.saturating_sub(previous.cpu_time).as_micros();
        let millicpus = u32::try_from(busy * 1000 / elapsed).unwrap_or(u32::MAX);
        let rounded = Usage {
            memory_bytes: sample.memory_bytes.next_multiple_of(MEBIBYTE),
            millicpus: millicpus.saturating_add(5) / 10 * 10,
            processes: sample.processes,
        };
        let window = sample.at.duration_since(self.started).min(AVERAGE_WINDOW).as_micros();
        let weight = elapsed as f64 / window.max(elapsed) as f64;
        let [memory, cpu] = &mut self.means;
        *memory += (sample.memory_bytes as f64 - *memory) * weight;
        *cpu += (f64::from(millicpus) - *cpu) * weight;
        update(&mut self.average.memory_bytes, *memory as u64, MIN_MEMORY_CHANGE);
        update(&mut self.average.millicpus, *cpu as u32, MIN_MILLICPUS_CHANGE);
        let usage = self.usage.get_or_insert(rounded);
        update(&mut usage.memory_bytes, rounded.memory_bytes, MIN_MEMORY_CHANGE);
        update(&mut usage.millicpus, rounded.millicpus, MIN_MILLICPUS_CHANGE);
        update(&mut usage.processes, rounded.processes, MIN_PROCESSES_CHANGE);
        // A small change counts once it lasts. Many servers start a thread for each health check.
        if sample.processes == previous.processes {
            usage.processes = sample.processes;
        }
    }
}

fn update<T: Copy + Into<u64>>(reported: &mut T, current: T, min_change: u64) {
    let before: u64 = (*reported).into();
    if before.abs_diff(current.into()) >= min_change.max(before * MIN_CHANGE_PERCENT / 100) {
        *reported = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_ignores_a_burst_and_follows_a_lasting_change() {
        let mut meter = Meter::new(Instant::now());
        let mut run = |seconds: u32, millicpus: u64| {
            for _ in 0..seconds {
                let at = meter.previous.at + Duration::from_secs(1);
                let cpu_time = meter.previous.cpu_time + Duration::from_millis(millicpus);
                meter.add(Sample { at, cpu_time, ..meter.previous });
            }
            meter.average().unwrap().millicpus
        };
        assert_eq!(run(600, 100), 100);
        assert!(run(10, 1_000) < 140);
        assert!(run(900, 1_000) > 900);
    }

    #[test]
    fn noise_is_not_reported_and_real_changes_are() {
        let mut at = Instant::now();
        let (mut meter, mut cpu_time) = (Meter::new(at), Duration::ZERO);
        let mut after_a_second = |kibibytes: u64, cpu_millis, processes| {
            at += Duration::from_secs(1);
            cpu_time += Duration::from_millis(cpu_millis);
            meter.add(Sample { at, memory_bytes: kibibytes << 10, cpu_time, processes });
            let usage = meter.usage().unwrap();
            (usage.memory_bytes >> 20, usage.millicpus, usage.processes)
        };
        assert_eq!(after_a_second(10_200, 2, 1), (10, 0, 1));
        assert_eq!(after_a_second(10_300, 12, 2), (10, 0, 1));
        assert_eq!(after_a_second(10_100, 4, 1), (10, 0, 1));
        assert_eq!(after_a_second(51_200, 1498, 9), (50, 1500, 9));
        assert_eq!(after_a_second(51_300, 1460, 8), (50, 1500, 9));
        assert_eq!(after_a_second(51_300, 1, 8), (50, 0, 8));
    }
}
