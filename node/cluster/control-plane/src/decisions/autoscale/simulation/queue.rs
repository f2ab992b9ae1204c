//! A queue and its workers, each of which has one job at a time.

use std::collections::VecDeque;

use rung_proto::NodeId;

use super::{Group, Process, Processes, STEP_MS, follow};
use crate::decisions::autoscale::{Depth, Jobs, Load};
use crate::samples::Random;

/// How long a worker that died is left alone.
const RESTART_MS: u64 = 2_000;

/// How jobs end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Well,
    /// Workers give every job back after a moment.
    GivesBack,
    /// Workers die when they have a job, and start again.
    Crashes,
}

/// What the autoscaler is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metrics {
    Broker,
    WaitingAndRunning,
    Waiting,
}

pub struct Queue {
    pub metrics: Metrics,
    last_empty_ms: u64,
    pub group: Group,
    pub random: Random,
    /// How long a job takes: from so many to so many milliseconds.
    pub takes_ms: (u64, u64),
    pub health: Health,
    /// When each waiting job came.
    pub ready: VecDeque<u64>,
    workers: VecDeque<Process<Option<Held>>>,
    counted: [u64; 3],
    /// The longest that a job has waited before a worker took it, since this was reset.
    pub longest_wait_ms: u64,
    /// Seconds of workers that were paid for.
    pub worker_ms: u64,
    /// The node that leads the queue counts anew since this.
    pub since_ms: u64,
}

struct Held {
    came_ms: u64,
    ends_ms: u64,
}

impl Queue {
    pub fn new(group: Group, takes_ms: (u64, u64)) -> Self {
        Self {
            metrics: Metrics::Broker,
            last_empty_ms: group.now_ms,
            group,
            random: Random(7),
            takes_ms,
            health: Health::Well,
            ready: VecDeque::new(),
            workers: VecDeque::new(),
            counted: [0; 3],
            longest_wait_ms: 0,
            worker_ms: 0,
            since_ms: 1,
        }
    }

    pub fn publish(&mut self, jobs: u64) {
        self.counted[0] += jobs;
        self.ready.extend((0..jobs).map(|_| self.group.now_ms));
    }

    pub fn held(&self) -> usize {
        self.workers.iter().filter(|worker| worker.work.is_some()).count()
    }

    pub fn is_done(&self) -> bool {
        self.ready.is_empty() && self.held() == 0
    }

    /// Lets time pass, with `a_second` jobs coming.
    pub fn run(&mut self, seconds: u64, a_second: f64) {
        let mut due = 0.0;
        for _ in 0..seconds * 1_000 / STEP_MS {
            due += a_second * STEP_MS as f64 / 1_000.0;
            self.publish(due as u64);
            due -= due.floor();
            self.step();
        }
    }

    /// Lets time pass until all is done. Returns for how long, in milliseconds.
    pub fn finish(&mut self, at_most_s: u64) -> u64 {
        let began_ms = self.group.now_ms;
        while !self.is_done() {
            self.step();
            let took_s = (self.group.now_ms - began_ms) / 1_000;
            assert!(took_s <= at_most_s, "{} jobs wait after {took_s} s", self.ready.len());
        }
        self.group.now_ms - began_ms
    }

    pub fn step(&mut self) {
        let now_ms = self.group.now_ms;
        follow(&mut self.workers, self.group.wanted, now_ms + self.group.start_up_ms, |held| {
            held.is_none()
        });
        let (mut processes, mut consumers) = (Processes::default(), 0);
        self.worker_ms += STEP_MS * self.workers.len() as u64;
        for worker in &mut self.workers {
            if let Some(held) = worker.work.take_if(|held| held.ends_ms <= now_ms) {
                match self.health {
                    Health::Well => self.counted[1] += 1,
                    Health::GivesBack => self.counted[2] += 1,
                    Health::Crashes => {
                        worker.serves_ms = now_ms + self.group.start_up_ms + RESTART_MS;
                    }
                }
                if self.health != Health::Well {
                    self.ready.push_front(held.came_ms);
                }
            }
            let serves = worker.serves_ms <= now_ms;
            if worker.drains {
                continue;
            }
            processes.serving += u32::from(serves);
            processes.starting += u32::from(!serves);
            processes.failing += u32::from(!serves && self.health == Health::Crashes);
            consumers += u32::from(serves);
            if serves
                && worker.work.is_none()
                && let Some(came_ms) = self.ready.pop_front()
            {
                self.longest_wait_ms = self.longest_wait_ms.max(now_ms - came_ms);
                let (from, to) = self.takes_ms;
                let takes =
                    if self.health == Health::Well { self.random.between(from, to) } else { 200 };
                worker.work = Some(Held { came_ms, ends_ms: now_ms + takes });
            }
        }
        let held = self.held() as u64;
        let [arrived, finished, returned] = self.counted;
        let (ready, since_ms) = (&self.ready, self.since_ms);
        if ready.is_empty() {
            self.last_empty_ms = now_ms;
        }
        let (metrics, oldest_ms) = (self.metrics, now_ms - self.last_empty_ms);
        self.group.step(processes, |at_ms| {
            if metrics != Metrics::Broker {
                let running = (metrics == Metrics::WaitingAndRunning).then_some(held);
                let waiting = ready.len() as u64;
                return Load::Depth(Some(Depth {
                    at_ms,
                    waiting,
                    running,
                    oldest_ms,
                    ..Depth::default()
                }));
            }
            Load::Jobs(Some(Jobs {
                at_ms,
                node: NodeId(since_ms),
                since_ms,
                arrived,
                finished,
                returned,
                ready: ready.len() as u64,
                held,
                oldest_ms: ready.front().map_or(0, |came_ms| at_ms - came_ms),
                consumers,
                ..Jobs::default()
            }))
        });
    }

    /// Another node leads the queue: it counts from zero.
    pub fn fail_over(&mut self) {
        self.counted = [0; 3];
        self.since_ms = self.group.now_ms;
    }
}
