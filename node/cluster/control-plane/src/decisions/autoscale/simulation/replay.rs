//! Replays a trace against simulated workers, which Rung's autoscaler or KEDA's rule scales.

use std::collections::VecDeque;

use rung_bundle::Instances;

use super::traces::{MAX_WORKERS, TARGET_WAIT_S, Trace};
use crate::decisions::autoscale::{Depth, Jobs, Load, Memory, Seen, decide};

const TICK_MS: u64 = 500;
/// The time from a decision to the start of a process, and from there until it counts as healthy.
const SPAWN_S: f64 = 0.2;
const HEALTHY_S: f64 = 1.0;
/// The default sync period and tolerance of the Horizontal Pod Autoscaler, which KEDA configures.
const HPA_PERIOD_MS: u64 = 15_000;
const HPA_TOLERANCE: f64 = 0.1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    Amqp,
    /// BullMQ and RQ.
    Redis,
    /// Sidekiq and Celery, whose running jobs are not counted.
    RedisWaiting,
    /// A query with `waiting` and `running`.
    Sql,
    /// A query that also returns `oldest`.
    SqlOldest,
}

impl Source {
    pub const ALL: [Self; 5] =
        [Self::Amqp, Self::Redis, Self::RedisWaiting, Self::Sql, Self::SqlOldest];

    fn interval_ms(self) -> u64 {
        match self {
            Self::Amqp => 500,
            Self::Redis | Self::RedisWaiting => 1_000,
            Self::Sql | Self::SqlOldest => 2_000,
        }
    }
}

#[derive(Default)]
pub struct Outcome {
    pub waits_s: Vec<f64>,
    pub worker_seconds: f64,
    /// The time and the new count of each change.
    pub changes: Vec<(f64, u32)>,
}

struct Worker {
    started_s: f64,
    /// When each slot can take its next job.
    free_s: Vec<f64>,
}

/// Workers that take jobs in order. A removed worker finishes its jobs.
struct Pool<'a> {
    trace: &'a Trace,
    now_ms: u64,
    workers: Vec<Worker>,
    arrived: usize,
    /// When each running job ends.
    running: Vec<f64>,
    next_start_s: f64,
    outcome: Outcome,
}

impl<'a> Pool<'a> {
    fn run(trace: &'a Trace, mut rule: impl FnMut(&Self) -> u32) -> Outcome {
        let workers = vec![Worker { started_s: f64::MIN, free_s: vec![0.0; trace.concurrency] }];
        let (running, outcome) = Default::default();
        let mut pool =
            Self { trace, now_ms: 0, workers, arrived: 0, running, next_start_s: 0.0, outcome };
        while pool.now_s() < trace.end_s || pool.started() < trace.jobs.len() {
            let wanted = rule(&pool);
            pool.resize(wanted);
            pool.advance();
        }
        pool.outcome
    }

    fn now_s(&self) -> f64 {
        self.now_ms as f64 / 1e3
    }

    fn started(&self) -> usize {
        self.outcome.waits_s.len()
    }

    fn waiting(&self) -> u64 {
        (self.arrived - self.started()) as u64
    }

    fn older_than(&self, age_s: f64) -> u32 {
        self.workers.iter().filter(|it| it.started_s + age_s <= self.now_s()).count() as u32
    }

    fn resize(&mut self, wanted: u32) {
        let (now_s, count) = (self.now_s(), wanted as usize);
        if count == self.workers.len() {
            return;
        }
        self.outcome.changes.push((now_s, wanted));
        for removed in self.workers.iter().skip(count) {
            if removed.started_s + self.trace.load_s <= now_s {
                self.outcome.worker_seconds +=
                    removed.free_s.iter().copied().fold(now_s, f64::max) - now_s;
            }
        }
        let started_s = now_s + SPAWN_S;
        let free_s = vec![started_s + self.trace.load_s; self.trace.concurrency];
        self.workers.resize_with(count, || Worker { started_s, free_s: free_s.clone() });
    }

    fn advance(&mut self) {
        self.now_ms += TICK_MS;
        self.outcome.worker_seconds += self.workers.len() as f64 * TICK_MS as f64 / 1e3;
        let (now_s, jobs) = (self.now_s(), &self.trace.jobs);
        self.arrived += jobs[self.arrived..].iter().take_while(|job| job.0 <= now_s).count();
        for (arrival_s, duration_s) in &jobs[self.started()..self.arrived] {
            let slots = self.workers.iter_mut().flat_map(|worker| &mut worker.free_s);
            let Some(free_s) = slots.min_by(|a, b| a.total_cmp(b)) else { break };
            let start_s = arrival_s.max(*free_s).max(self.next_start_s);
            if start_s > now_s {
                break;
            }
            *free_s = start_s + duration_s;
            self.running.push(*free_s);
            self.next_start_s = start_s + self.trace.spacing_s;
            self.outcome.waits_s.push(start_s - arrival_s);
        }
        self.running.retain(|end_s| *end_s > now_s);
    }

    /// What a source reports. `nonempty_ms` is the first of the consecutive samples with jobs.
    fn sample(&self, source: Source, nonempty_ms: Option<u64>) -> Load {
        let (at_ms, running) = (self.now_ms, self.running.len() as u64);
        let has_ages = matches!(source, Source::Amqp | Source::SqlOldest);
        let oldest_ms = match nonempty_ms {
            None => 0,
            Some(_) if has_ages => at_ms - (self.trace.jobs[self.started()].0 * 1e3) as u64,
            Some(since_ms) => at_ms - since_ms,
        };
        if source != Source::Amqp {
            return Load::Depth(Some(Depth {
                at_ms,
                waiting: self.waiting(),
                running: (source != Source::RedisWaiting).then_some(running),
                oldest_ms,
                has_ages,
                arrived: matches!(source, Source::Redis | Source::RedisWaiting)
                    .then_some(self.arrived as u64),
                ..Depth::default()
            }));
        }
        Load::Jobs(Some(Jobs {
            at_ms,
            arrived: self.arrived as u64,
            finished: self.started() as u64 - running,
            ready: self.waiting(),
            held: running,
            oldest_ms,
            consumers: self.older_than(self.trace.load_s),
            ..Jobs::default()
        }))
    }
}

pub fn rung(trace: &Trace, source: Source, min: u32) -> Outcome {
    let (mut memory, mut load, mut nonempty_ms) = (Memory::default(), Load::Jobs(None), None);
    Pool::run(trace, |pool| {
        if pool.now_ms.is_multiple_of(source.interval_ms()) {
            nonempty_ms = nonempty_ms.or(Some(pool.now_ms)).filter(|_| pool.waiting() > 0);
            load = pool.sample(source, nonempty_ms);
        }
        // Any other report of the node makes its last sample look new.
        if let Load::Depth(Some(depth)) = &mut load {
            depth.at_ms = pool.now_ms;
        }
        let (wanted, serving) = (pool.workers.len() as u32, pool.older_than(HEALTHY_S));
        let seen = Seen {
            now_ms: pool.now_ms,
            window_ms: (trace.scale_in_delay_s * 1e3) as u64,
            bounds: Instances { min, max: MAX_WORKERS },
            target_wait_ms: Some((TARGET_WAIT_S * 1e3) as u64),
            wanted,
            starting: wanted - serving,
            serving,
            failing: 0,
            start_up_ms: (serving > 0).then_some(((SPAWN_S + HEALTHY_S) * 1e3) as u64),
            load: load.clone(),
        };
        decide(&seen, &mut memory).wanted
    })
}

/// One worker for each `list_length` jobs, including running jobs wherever Rung can count them.
pub fn keda(trace: &Trace, source: Source, list_length: u32) -> Outcome {
    let mut recommendations = VecDeque::new();
    Pool::run(trace, |pool| {
        let current = pool.workers.len() as u32;
        if !pool.now_ms.is_multiple_of(HPA_PERIOD_MS) {
            return current;
        }
        let running = if source == Source::RedisWaiting { 0 } else { pool.running.len() as u64 };
        let exact = (pool.waiting() + running) as f64 / f64::from(list_length);
        let is_tolerated = (exact / f64::from(current) - 1.0).abs() <= HPA_TOLERANCE;
        let desired = if is_tolerated { current } else { (exact.ceil() as u32).max(1) };
        recommendations.retain(|(at_s, _)| pool.now_s() - at_s < trace.scale_in_delay_s);
        recommendations.push_back((pool.now_s(), desired));
        if desired > current {
            return desired.min((current * 2).max(current + 4)).min(MAX_WORKERS);
        }
        recommendations.iter().map(|(_, count)| *count).fold(1, u32::max).min(current)
    })
}
