//! Load balancers and servers as events. The decisions are those of the real [`Admission`] and
//! [`Limiter`]; this file stands in for the sockets and timers around them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::admission::{Admission, Applicant, Grant};
use super::super::fair_queue::Ticket;
use super::super::limiter::{Limiter, Reading};
use super::super::window::{Entry, SLOW_MS};
use super::sites::{Request, Server, Site};

const TIMEOUT: u64 = 60_000;
const OVERLOADED_TIMEOUT: u64 = 3_000;
const TICK: u64 = 250;

/// A balancer and an instance.
type Link = (usize, usize);

#[derive(Clone, Copy)]
enum Event {
    Arrive(usize),
    Tick(usize),
    Slow(usize),
    Leave(usize),
    Respond(usize),
    StartProbe(Link),
    PollProbe(Link, u64),
    Resume(usize),
}

#[derive(Clone, Copy)]
enum Job {
    Request(usize),
    Probe(Link, u64),
}

#[derive(Clone, Copy)]
enum State {
    Queued(Ticket),
    Sent { instance: usize, entry: Entry, has_left: bool },
    Ended(Option<u64>),
}

#[derive(Default)]
struct Slots {
    limiter: Limiter,
    used: usize,
    finished: usize,
    /// The start of the probe, and `used` and `finished` at that time.
    probe: Option<(u64, usize, usize)>,
    is_probing: bool,
    next_probe: u64,
    answered: u64,
}

struct Model<'a> {
    site: &'a Site,
    requests: &'a [Request],
    has_queue: bool,
    now: u64,
    events: BTreeMap<u64, VecDeque<Event>>,
    states: Vec<State>,
    queues: Vec<Admission<usize>>,
    slots: Vec<Vec<Slots>>,
    /// The busy workers and the backlog of each pool.
    pools: Vec<(usize, VecDeque<Job>)>,
}

/// Returns the latency of each request that was served.
pub fn run(site: &Site, requests: &[Request], has_queue: bool) -> Vec<Option<u64>> {
    let slots = |_| Vec::from_iter((0..site.instances).map(|_| Slots::default()));
    let mut model = Model {
        site,
        requests,
        has_queue,
        now: 0,
        events: BTreeMap::new(),
        states: vec![State::Ended(None); requests.len()],
        queues: (0..site.balancers).map(|_| Admission::default()).collect(),
        slots: (0..site.balancers).map(slots).collect(),
        pools: vec![(0, VecDeque::new()); site.pools()],
    };
    requests.iter().enumerate().for_each(|(id, it)| model.after(it.at, Event::Arrive(id)));
    site.pauses.iter().for_each(|(_, end, pool)| model.after(*end, Event::Resume(*pool)));
    while let Some((now, events)) = model.events.pop_first() {
        model.now = now;
        events.into_iter().for_each(|event| model.handle(event));
    }
    let latency = |state: &State| match state {
        State::Ended(latency) => *latency,
        _ => panic!("a request never ended"),
    };
    model.states.iter().map(latency).collect()
}

impl Model<'_> {
    fn after(&mut self, delay: u64, event: Event) {
        self.events.entry(self.now + delay).or_default().push_back(event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Arrive(id) => self.arrive(id),
            Event::Tick(id) => self.tick(id),
            Event::Slow(id) => {
                if let State::Sent { entry, .. } = &mut self.states[id] {
                    let window = &mut self.queues[self.requests[id].balancer].window;
                    *entry = window.enter(entry.route, entry.sent_ms);
                }
            }
            Event::Leave(id) => self.leave(id),
            Event::Respond(id) => self.respond(id),
            Event::StartProbe(link) => self.send_probe(link),
            Event::PollProbe(link, start) => self.poll_probe(link, start, false),
            Event::Resume(pool) => self.work(pool),
        }
    }

    fn applicant(&self, id: usize) -> Applicant {
        Applicant { client: self.requests[id].client, cookie: None, route: self.requests[id].route }
    }

    fn is_full(&self, (balancer, instance): Link) -> bool {
        let slots = &self.slots[balancer][instance];
        self.has_queue && slots.used >= slots.limiter.limit()
    }

    fn free_instance(&self, balancer: usize) -> Option<usize> {
        let rotated =
            (0..self.site.instances).map(|it| (it + self.now as usize) % self.site.instances);
        let free = rotated.filter(|instance| !self.is_full((balancer, *instance)));
        free.min_by_key(|instance| self.slots[balancer][*instance].used)
    }

    fn try_send(&mut self, id: usize) -> bool {
        let (balancer, applicant) = (self.requests[id].balancer, self.applicant(id));
        let Some(instance) = self.free_instance(balancer) else { return false };
        let queue = &mut self.queues[balancer];
        let grant = match queue.window.size().filter(|_| self.has_queue) {
            Some(_) => queue.admit(applicant, self.now),
            None => Some(Grant::default()),
        };
        grant.map(|grant| self.send(id, instance, grant)).is_some()
    }

    fn arrive(&mut self, id: usize) {
        let Request { balancer, patience, .. } = self.requests[id];
        self.after(patience, Event::Leave(id));
        if !self.try_send(id) {
            let applicant = self.applicant(id);
            self.states[id] = State::Queued(self.queues[balancer].push(applicant, id, self.now));
            self.after(TICK, Event::Tick(id));
            self.dispatch(balancer);
            (0..self.site.instances).for_each(|instance| self.probe_if_due((balancer, instance)));
        }
    }

    fn tick(&mut self, id: usize) {
        let (State::Queued(ticket), request) = (self.states[id], self.requests[id]) else { return };
        let queue = &mut self.queues[request.balancer];
        let timeout = if queue.is_overloaded(self.now) { OVERLOADED_TIMEOUT } else { TIMEOUT };
        if self.now - request.at >= timeout {
            queue.remove(ticket);
            queue.rejected(request.client, self.now);
            self.states[id] = State::Ended(None);
        } else if self.try_send(id) {
            self.queues[request.balancer].remove(ticket);
        } else {
            self.after(TICK, Event::Tick(id));
            // The slot that the request could not use is passed on.
            self.dispatch(request.balancer);
        }
    }

    fn leave(&mut self, id: usize) {
        let Request { balancer, client, patience, .. } = self.requests[id];
        match &mut self.states[id] {
            State::Queued(ticket) => {
                self.queues[balancer].remove(*ticket);
                self.queues[balancer].left_queue(client, patience, self.now);
                self.states[id] = State::Ended(None);
            }
            State::Sent { entry, has_left, .. } => {
                *has_left = true;
                self.queues[balancer].left_in_flight(client, *entry, self.now);
                if self.site.is_http2 {
                    self.queues[balancer].window.remove(*entry);
                }
            }
            State::Ended(_) => {}
        }
    }

    fn send(&mut self, id: usize, instance: usize, grant: Grant) {
        let Request { balancer, route, takes, needs_worker, .. } = self.requests[id];
        let entry = grant.entry.unwrap_or(Entry { sent_ms: self.now, number: 0, route });
        self.states[id] = State::Sent { instance, entry, has_left: false };
        if grant.entry.is_none() {
            self.after(SLOW_MS, Event::Slow(id));
        }
        self.slots[balancer][instance].used += 1;
        self.probe_if_due((balancer, instance));
        if needs_worker {
            self.submit(instance, Job::Request(id));
        } else {
            self.after(takes, Event::Respond(id));
        }
    }

    fn submit(&mut self, instance: usize, job: Job) {
        let pool = instance % self.pools.len();
        self.pools[pool].1.push_back(job);
        self.work(pool);
    }

    fn work(&mut self, pool: usize) {
        let mut pauses = self.site.pauses.iter();
        if pauses.any(|(start, end, it)| *it == pool && (*start..*end).contains(&self.now)) {
            return;
        }
        while self.pools[pool].0 < self.site.workers {
            match self.pools[pool].1.pop_front() {
                Some(Job::Request(id)) => {
                    self.pools[pool].0 += 1;
                    self.after(self.requests[id].takes, Event::Respond(id));
                }
                Some(Job::Probe(link, start)) => self.poll_probe(link, start, true),
                None => break,
            }
        }
    }

    fn respond(&mut self, id: usize) {
        let State::Sent { instance, entry, has_left } = self.states[id] else { return };
        let Request { at, balancer, needs_worker, .. } = self.requests[id];
        self.states[id] = State::Ended((!has_left).then_some(self.now - at));
        let slots = &mut self.slots[balancer][instance];
        (slots.used, slots.finished) = (slots.used - 1, slots.finished + 1);
        slots.answered = slots.answered.max(entry.sent_ms);
        if !(has_left && self.site.is_http2) {
            self.queues[balancer].respond(entry, !has_left, self.now);
        }
        if needs_worker {
            let pool = instance % self.pools.len();
            self.pools[pool].0 -= 1;
            self.work(pool);
        }
        self.dispatch(balancer);
    }

    fn dispatch(&mut self, balancer: usize) {
        while let Some(instance) = self.free_instance(balancer)
            && let Some((id, grant)) = self.queues[balancer].pop(self.now, |_| true)
        {
            self.send(id, instance, grant);
        }
    }

    fn probe_if_due(&mut self, link: Link) {
        let holds_back = self.queues[link.0].len() > 0 && self.is_full(link);
        let slots = &mut self.slots[link.0][link.1];
        let is_due = slots.used > 2 && self.now >= slots.next_probe;
        if self.has_queue
            && (holds_back || is_due)
            && !std::mem::replace(&mut slots.is_probing, true)
        {
            let pause = if slots.limiter.is_congested() { 20 } else { 1 };
            self.after(pause, Event::StartProbe(link));
        }
    }

    fn send_probe(&mut self, link: Link) {
        let slots = &mut self.slots[link.0][link.1];
        slots.limiter.start(slots.used, Duration::from_millis(self.now));
        slots.probe = Some((self.now, slots.used, slots.finished));
        self.after(50, Event::PollProbe(link, self.now));
        match self.site.server {
            Server::AcceptsLate => self.submit(link.1, Job::Probe(link, self.now)),
            _ => self.poll_probe(link, self.now, true),
        }
    }

    fn poll_probe(&mut self, link: Link, start: u64, has_returned: bool) {
        let slots = &mut self.slots[link.0][link.1];
        let Some((_, ahead, before)) = slots.probe.filter(|it| it.0 == start) else { return };
        let (finished, elapsed) =
            (slots.finished - before, Duration::from_millis(self.now - start));
        let reading = Reading { ahead, finished, elapsed, rtt: Duration::ZERO };
        if has_returned {
            slots.limiter.returned(reading);
        } else if slots.answered > start {
            slots.limiter.overtaken();
        } else {
            slots.limiter.pending(reading);
            return self.after(50, Event::PollProbe(link, start));
        }
        (slots.probe, slots.is_probing, slots.next_probe) = (None, false, self.now + 200);
        self.dispatch(link.0);
        self.probe_if_due(link);
    }
}
