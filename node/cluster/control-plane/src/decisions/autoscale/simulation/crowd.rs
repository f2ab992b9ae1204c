//! Visitors that arrive at a fixed rate, at a load balancer whose queue serves the newest first.

use std::collections::VecDeque;

use rung_proto::NodeId;

use super::{Group, Processes, STEP_MS};
use crate::decisions::autoscale::{Balancer, Load, Requests, Sessions};

/// Each instance serves one request at a time.
const SERVICE_MS: u64 = 500;
const QUEUE_TIMEOUT_MS: u64 = 3_000;

struct Site {
    group: Group,
    /// Only so many instances can work at the same time, as with a shared database.
    max_parallel: usize,
    sessions_each: u32,
    /// When each instance is ready, and the arrival and end of its request.
    instances: Vec<(u64, Option<(u64, u64)>)>,
    queue: VecDeque<u64>,
    arrivals: u64,
    report: Balancer,
}

impl Site {
    fn new(max_parallel: usize) -> Self {
        let (node, dc) = (NodeId(1), "east".to_owned());
        let [since_ms, in_flight, finished, took_ms, queued, unserved] = [0; 6];
        Self {
            group: Group::new("2..100", None, 1_000),
            max_parallel,
            sessions_each: 0,
            instances: vec![(0, None); 2],
            queue: VecDeque::new(),
            arrivals: 0,
            report: Balancer { node, dc, since_ms, in_flight, finished, took_ms, queued, unserved },
        }
    }

    /// Returns the number of requests that were rejected.
    fn run(&mut self, seconds: u64, rate: u64) -> u64 {
        let before = self.report.unserved;
        (0..seconds * 1_000 / STEP_MS).for_each(|_| self.step(rate));
        self.report.unserved - before
    }

    fn step(&mut self, rate: u64) {
        let (now, report) = (self.group.now_ms, &mut self.report);
        self.instances.resize(self.group.wanted as usize, (now + self.group.start_up_ms, None));
        self.arrivals += rate * STEP_MS;
        self.queue.extend((0..self.arrivals / 1_000).map(|_| now));
        self.arrivals %= 1_000;
        while self.queue.front().is_some_and(|arrived| arrived + QUEUE_TIMEOUT_MS <= now) {
            self.queue.pop_front();
            report.unserved += 1;
        }
        let serving = self.instances.iter().filter(|(ready, _)| *ready <= now).count();
        for (_, request) in self.instances.iter_mut().take(serving.min(self.max_parallel)) {
            if let Some((arrived, _)) = request.take_if(|(_, end)| *end <= now) {
                report.finished += 1;
                report.took_ms += now - arrived;
            }
            *request = request.or_else(|| Some((self.queue.pop_back()?, now + SERVICE_MS)));
        }
        report.queued = self.queue.len() as u64;
        report.in_flight = report.queued + self.instances.iter().flat_map(|it| it.1).count() as u64;
        let (starting, serving) = ((self.instances.len() - serving) as u32, serving as u32);
        let sessions = Some(Sessions { used: serving * self.sessions_each, max: 200 });
        self.group.step(Processes { starting, serving, failing: 0 }, |at_ms| {
            let (balancers, serving) =
                (vec![report.clone()], [("east".to_owned(), serving)].into());
            Load::Requests(Some(Requests {
                at_ms,
                balancers,
                serving,
                are_movable: true,
                sessions,
            }))
        });
    }
}

#[test]
fn rejected_requests_are_demand() {
    let mut site = Site::new(usize::MAX);
    site.run(60, 2);
    site.run(30, 40);
    assert_eq!(site.run(120, 40), 0, "{:?}", site.group.changes);
    assert!((20..=32).contains(&site.group.peak()), "{:?}", site.group.changes);
}

#[test]
fn instances_stop_growing_when_they_do_not_shorten_the_queue() {
    let mut site = Site::new(2);
    site.run(60, 2);
    site.run(240, 40);
    assert!(site.group.peak() <= 12, "{:?}", site.group.changes);
}

#[test]
fn a_step_that_adds_nothing_is_undone_and_tried_again_later() {
    let mut site = Site::new(2);
    site.run(60, 2);
    site.run(30, 40);
    // The first step coincides with the crowd, which raises the completions by itself.
    assert_eq!((site.group.peak(), site.group.wanted), (10, 5), "{:?}", site.group.changes);
    assert!(site.group.why().contains("bottleneck"), "{}", site.group.why());
    site.max_parallel = usize::MAX;
    site.run(120, 40);
    assert_eq!(site.run(30, 40), 0, "{:?}", site.group.changes);
}

#[test]
fn instances_do_not_outgrow_the_connections_of_the_database() {
    let mut site = Site { sessions_each: 16, ..Site::new(usize::MAX) };
    site.run(60, 2);
    site.run(120, 40);
    assert_eq!(site.group.peak(), 10, "{:?}", site.group.changes);
    assert!(site.group.why().contains("160 of 200"), "{}", site.group.why());
}
