//! The limiter in front of models of servers, in steps of one millisecond.

use std::collections::VecDeque;

use super::*;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn reading(ahead: usize, finished: usize, elapsed: u64) -> Reading {
    Reading { ahead, finished, elapsed: ms(elapsed), rtt: Duration::ZERO }
}

enum Job {
    /// With its service time and the time at which it was sent.
    Request(u64, u64),
    Probe,
}

#[derive(Default)]
struct Balancer {
    limiter: Limiter,
    queue: VecDeque<u64>,
    open: usize,
    finished: usize,
    /// The start of the probe, and `open` and `finished` at that time.
    probe: Option<(u64, usize, usize)>,
    next_probe: u64,
}

impl Balancer {
    fn reading(&self, now: u64) -> Option<Reading> {
        let (start, ahead, finished) = self.probe?;
        Some(reading(ahead, self.finished - finished, now - start))
    }
}

/// A server whose workers take jobs in the order of arrival.
struct Model {
    now: u64,
    workers: usize,
    /// The end of each running request, and its balancer.
    running: Vec<(u64, usize)>,
    backlog: VecDeque<(usize, Job)>,
    balancers: Vec<Balancer>,
    busy_ms: u64,
    max_wait: u64,
}

impl Model {
    fn new(workers: usize, balancers: usize) -> Self {
        let balancers = (0..balancers).map(|_| Balancer::default()).collect();
        let (running, backlog) = Default::default();
        Self { now: 0, workers, running, backlog, balancers, busy_ms: 0, max_wait: 0 }
    }

    fn step(&mut self) {
        self.now += 1;
        let now = self.now;
        for (_, owner) in self.running.extract_if(.., |(end, _)| *end <= now) {
            self.balancers[owner].open -= 1;
            self.balancers[owner].finished += 1;
        }
        while self.running.len() < self.workers {
            match self.backlog.pop_front() {
                Some((owner, Job::Request(takes, sent))) => {
                    self.running.push((now + takes, owner));
                    self.max_wait = self.max_wait.max(now - sent);
                }
                Some((owner, Job::Probe)) => {
                    let balancer = &mut self.balancers[owner];
                    balancer.limiter.returned(balancer.reading(now).unwrap());
                    let pause = if balancer.limiter.is_congested() { 20 } else { 1 };
                    (balancer.probe, balancer.next_probe) = (None, now + pause);
                }
                None => break,
            }
        }
        self.busy_ms += self.running.len() as u64;
        for (owner, balancer) in self.balancers.iter_mut().enumerate() {
            if let Some(reading) = balancer.reading(now) {
                balancer.limiter.pending(reading);
            }
            while balancer.open < balancer.limiter.limit() {
                let Some(takes) = balancer.queue.pop_front() else { break };
                self.backlog.push_back((owner, Job::Request(takes, now)));
                balancer.open += 1;
            }
            let pause = if balancer.queue.is_empty() { 200 } else { 0 };
            if balancer.probe.is_none() && balancer.open > 2 - usize::from(pause == 0) {
                if now < balancer.next_probe + pause {
                    continue;
                }
                balancer.limiter.start(balancer.open, ms(now));
                balancer.probe = Some((now, balancer.open, balancer.finished));
                self.backlog.push_back((owner, Job::Probe));
            }
        }
    }

    /// Keeps all queues filled. Returns the utilization, and the longest wait inside the server.
    fn overload(&mut self, seconds: u64, mut takes: impl FnMut() -> u64) -> (f64, u64) {
        (self.busy_ms, self.max_wait) = (0, 0);
        for _ in 0..seconds * 1000 {
            for balancer in &mut self.balancers {
                balancer.queue.resize_with(1000, &mut takes);
            }
            self.step();
        }
        (self.busy_ms as f64 / (seconds * 1000 * self.workers as u64) as f64, self.max_wait)
    }
}

/// Service times from half to one and a half of `mean`.
fn around(mean: u64) -> impl FnMut() -> u64 {
    let mut state = mean;
    move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        mean / 2 + (state >> 33) % (mean + 1)
    }
}

#[test]
fn an_overloaded_server_stays_busy_with_a_short_backlog() {
    for workers in [1, 5, 8, 64] {
        for mean in [4, 50, 500] {
            for balancers in [1, 2, 5] {
                let mut model = Model::new(workers, balancers);
                model.overload(12, around(mean));
                let (utilization, wait) = model.overload(8, around(mean));
                let case = format!("{workers} workers, {mean} ms, {balancers} balancers");
                assert!(utilization > 0.98, "{case}: utilization {utilization}");
                let bound = 400 + mean * 3 / 2 + 2 * balancers as u64 * mean / workers as u64;
                assert!(wait <= bound, "{case}: a request waited {wait} ms");
            }
        }
    }
}

#[test]
fn the_limit_follows_a_change_of_the_service_time_both_ways() {
    let mut model = Model::new(4, 2);
    model.overload(5, around(20));
    model.overload(15, around(400));
    let (utilization, wait) = model.overload(5, around(400));
    assert!(utilization > 0.98 && wait < 1500, "{utilization}, {wait} ms");
    let (utilization, _) = model.overload(5, around(20));
    assert!(utilization > 0.98, "{utilization}");
}

#[test]
fn long_polls_that_arrive_at_once_all_reach_an_asynchronous_server() {
    let mut model = Model::new(usize::MAX, 1);
    model.balancers[0].queue.resize(2000, 60_000);
    (0..30).for_each(|_| model.step());
    assert_eq!(model.running.len(), 2000);
}

#[test]
fn long_polls_that_hold_workers_leave_the_other_workers_usable() {
    let mut model = Model::new(50, 1);
    model.balancers[0].queue.resize(40, 600_000);
    (0..100).for_each(|_| model.step());
    model.overload(5, around(100));
    let (utilization, wait) = model.overload(5, around(100));
    assert!(utilization > 0.99 && wait < 1000, "{utilization}, {wait} ms");
}

#[test]
fn a_hung_server_gets_no_more_than_the_initial_limit() {
    let mut model = Model::new(1, 1);
    model.overload(9, || 600_000);
    assert_eq!(model.balancers[0].open, INITIAL_LIMIT);
}

#[test]
fn a_limit_that_is_not_needed_expires() {
    let mut limiter = Limiter::default();
    limiter.start(100, ms(1000));
    limiter.returned(reading(100, 0, 1));
    limiter.start(3, ms(5000));
    assert_eq!(limiter.limit(), 200);
    limiter.start(3, ms(11_000));
    assert_eq!(limiter.limit(), 6);
}

#[test]
fn the_round_trip_to_a_distant_instance_is_no_congestion() {
    let mut limiter = Limiter::default();
    let distant = Reading { rtt: ms(150), ..reading(4, 4, 160) };
    limiter.pending(distant);
    limiter.returned(distant);
    assert_eq!((limiter.limit(), limiter.is_congested()), (8, false));
}

#[test]
fn an_overtaken_probe_leaves_the_limit_unless_none_has_ever_returned() {
    let (mut ignoring, mut known) = <(Limiter, Limiter)>::default();
    known.returned(reading(8, 0, 1));
    for limiter in [&mut ignoring, &mut known] {
        for _ in 0..MAX_IGNORED {
            limiter.start(8, ms(0));
            limiter.pending(reading(8, 8, 300));
            limiter.overtaken();
        }
    }
    assert!(ignoring.is_disabled());
    assert_eq!((known.limit(), known.is_congested()), (16, false));
}
