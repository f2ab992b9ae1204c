//! The workloads of the comparison with KEDA. They are frozen: add a trace instead of changing one.

use std::f64::consts::TAU;

use crate::samples::Random;

pub const TARGET_WAIT_S: f64 = 5.0;
pub const MAX_WORKERS: u32 = 50;
const HOUR_S: f64 = 3_600.0;

pub struct Trace {
    pub name: &'static str,
    /// The arrival and the duration of each job in seconds, ordered by arrival.
    pub jobs: Vec<(f64, f64)>,
    /// Worker-seconds are counted until this time, or until the last job has started.
    pub end_s: f64,
    pub scale_in_delay_s: f64,
    /// The time from a worker's start to its first job.
    pub load_s: f64,
    /// The jobs that a worker runs at once.
    pub concurrency: usize,
    /// The minimum time between two job starts, across all workers.
    pub spacing_s: f64,
}

impl Trace {
    pub fn new(name: &'static str, mut jobs: Vec<(f64, f64)>) -> Self {
        jobs.sort_by(|a, b| a.0.total_cmp(&b.0));
        Self {
            name,
            jobs,
            end_s: HOUR_S,
            scale_in_delay_s: 300.0,
            load_s: 2.0,
            concurrency: 1,
            spacing_s: 0.0,
        }
    }
}

pub struct Generator(pub Random);

impl Generator {
    fn uniform(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * (self.0.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn job(&mut self, at_s: f64, mean_s: f64) -> (f64, f64) {
        (at_s, mean_s * self.uniform(0.5, 1.5))
    }

    /// Poisson arrivals, at a rate per second that is a function of the time.
    pub fn stream(
        &mut self,
        end_s: f64,
        mean_s: f64,
        rate: impl Fn(f64) -> f64,
    ) -> Vec<(f64, f64)> {
        let mut jobs = Vec::new();
        for second in (0..end_s as u32).map(f64::from) {
            let mut at_s = second;
            loop {
                at_s -= self.uniform(1.0, 0.0).ln() / rate(second);
                if at_s >= second + 1.0 {
                    break;
                }
                jobs.push(self.job(at_s, mean_s));
            }
        }
        jobs
    }

    /// An hour of steady arrivals, with one batch of about `size` jobs in each period.
    fn batches(&mut self, mean_s: f64, rate: f64, period_s: usize, size: f64) -> Vec<(f64, f64)> {
        let mut jobs = self.stream(HOUR_S, mean_s, |_| rate);
        for start_s in (0..HOUR_S as usize).step_by(period_s) {
            let at_s = start_s as f64 + self.uniform(0.0, period_s as f64 / 2.0);
            let count = (size * self.uniform(0.5, 1.5)) as u32;
            jobs.extend((0..count).map(|_| self.job(at_s, mean_s)));
        }
        jobs
    }
}

pub fn all(seed: u64) -> [Trace; 6] {
    let mut random = Generator(Random(seed));
    // A day is compressed into two hours.
    let day_s = 2.0 * HOUR_S;
    let wave = random.stream(day_s, 8.0, |at_s| 2.7 - 2.5 * (TAU * at_s / day_s).cos());
    let rising = random.stream(HOUR_S, 3.0, |at_s| 0.2 + at_s % 1_800.0 / 300.0);
    [
        Trace::new("bursts", random.batches(1.0, 0.5, 600, 80.0)),
        Trace { end_s: day_s, concurrency: 4, ..Trace::new("daily wave", wave) },
        Trace::new("short jobs", random.batches(0.05, 4.0, 120, 100.0)),
        Trace::new("long jobs", random.batches(120.0, 0.03, 1_200, 10.0)),
        Trace { load_s: 30.0, ..Trace::new("slow starts", rising) },
        Trace {
            spacing_s: 0.5,
            ..Trace::new("rate limit", random.batches(0.2, 0.5, 1_800, 600.0))
        },
    ]
}

/// Four minutes with two batches and a busy period, short enough to replay on a real cluster.
pub fn for_cluster(seed: u64) -> Trace {
    let mut random = Generator(Random(seed));
    let rate = |at_s| if (70.0..150.0).contains(&at_s) { 3.0 } else { 0.3 };
    let mut jobs = random.stream(230.0, 1.0, rate);
    jobs.extend([[15.0; 30], [195.0; 30]].concat().into_iter().map(|at_s| random.job(at_s, 1.0)));
    Trace { end_s: 240.0, scale_in_delay_s: 30.0, ..Trace::new("cluster", jobs) }
}
