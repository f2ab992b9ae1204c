//! An app and its clients, of which each sends a request, waits for the answer, and sends
//! the next after a pause.

use std::collections::{BTreeMap, VecDeque};

use rung_proto::NodeId;

use super::{Group, LOOK_MS, Process, Processes, STEP_MS, TELL_MS, follow};
use crate::decisions::autoscale::{Balancer, Load, Requests};

/// What an instance does with many requests at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Nature {
    /// It answers one after the other.
    Calculates,
    /// It answers all at the same time.
    Waits,
    /// All instances wait for one database, which answers one after the other.
    SharesDatabase,
}

pub struct App {
    pub group: Group,
    pub nature: Nature,
    /// How long a request takes that nothing delays.
    pub takes_ms: f64,
    pub clients: usize,
    pub pause_ms: u64,
    /// Answers that go on for ever, as streams of events do.
    pub streams: u64,
    /// The recorded percentages of requests by data center.
    pub traffic: BTreeMap<String, u32>,
    /// Instances are placed in these data centers, in proportion to `traffic`.
    pub dcs: Vec<&'static str>,
    /// Clients come to the balancers of these by turns.
    pub entrances: Vec<&'static str>,
    /// When each client that pauses goes on.
    pauses: VecDeque<u64>,
    instances: BTreeMap<&'static str, VecDeque<Process<Vec<Request>>>>,
    counted: [u64; 2],
    /// The slowest answer since this was reset.
    pub slowest_ms: u64,
}

struct Request {
    entrance: &'static str,
    came_ms: u64,
    left_ms: f64,
}

impl App {
    pub fn new(group: Group, nature: Nature, takes_ms: u64) -> Self {
        Self {
            group,
            nature,
            takes_ms: takes_ms as f64,
            clients: 0,
            pause_ms: 0,
            streams: 0,
            traffic: BTreeMap::new(),
            dcs: vec!["east"],
            entrances: vec!["east"],
            pauses: VecDeque::new(),
            instances: BTreeMap::new(),
            counted: [0; 2],
            slowest_ms: 0,
        }
    }

    fn under_way(&self) -> usize {
        self.instances.values().flatten().map(|instance| instance.work.len()).sum()
    }

    fn under_way_at(&self, entrance: &str) -> u64 {
        let all = self.instances.values().flatten().flat_map(|instance| &instance.work);
        all.filter(|request| request.entrance == entrance).count() as u64
    }

    /// The places of the instances that serve, each with its data center.
    fn serving(&self, now_ms: u64) -> Vec<(usize, &'static str)> {
        let mut serving = Vec::new();
        for (dc, instances) in &self.instances {
            let all = instances.iter().enumerate();
            let ready = all.filter(|(_, it)| !it.drains && it.serves_ms <= now_ms);
            serving.extend(ready.map(|(place, _)| (place, *dc)));
        }
        serving
    }

    /// The wanted number of instances in each data center.
    fn quotas(&self) -> Vec<(&'static str, u32)> {
        let mut quotas: Vec<(&'static str, u32)> = self.dcs.iter().map(|dc| (*dc, 0)).collect();
        let percent = |dc: &str| self.traffic.get(dc).map_or(1, |it| (*it).max(1));
        for _ in 0..self.group.wanted {
            quotas.iter_mut().min_by_key(|it| it.1 * 10_000 / percent(it.0)).unwrap().1 += 1;
        }
        quotas
    }

    /// Lets time pass with so many clients.
    pub fn run(&mut self, seconds: u64, clients: usize) {
        self.clients = clients;
        for _ in 0..seconds * 1_000 / STEP_MS {
            self.step();
        }
    }

    fn step(&mut self) {
        let now_ms = self.group.now_ms;
        if now_ms.is_multiple_of(LOOK_MS) {
            for (dc, quota) in self.quotas() {
                let instances = self.instances.entry(dc).or_default();
                follow(instances, quota, now_ms + self.group.start_up_ms, Vec::is_empty);
            }
        }
        self.answer(now_ms);
        self.pauses.retain(|until_ms| *until_ms > now_ms);
        let busy = self.under_way() + self.pauses.len();
        let serving = self.serving(now_ms);
        for _ in busy..self.clients {
            let entrance = *self.entrances.iter().min_by_key(|it| self.under_way_at(it)).unwrap();
            let cost = |(place, dc): &&(usize, &str)| {
                (*dc != entrance, self.instances[*dc][*place].work.len())
            };
            let Some((place, dc)) = serving.iter().min_by_key(cost) else { break };
            let request = Request { entrance, came_ms: now_ms, left_ms: self.takes_ms };
            self.instances.get_mut(*dc).unwrap()[*place].work.push(request);
        }
        let stay = self.instances.values().flatten().filter(|instance| !instance.drains).count();
        let starting = (stay - serving.len()) as u32;
        let processes = Processes { serving: serving.len() as u32, starting, failing: 0 };
        let count = |dc: &str| serving.iter().filter(|(_, there)| *there == dc).count() as u32;
        let serving: BTreeMap<_, _> =
            self.dcs.iter().map(|dc| ((*dc).to_owned(), count(dc))).collect();
        let is_reported = (now_ms + STEP_MS).is_multiple_of(TELL_MS) || self.group.load.is_none();
        let balancers = if is_reported { self.balancers() } else { Vec::new() };
        let before = self.group.wanted;
        self.group.step(processes, |at_ms| {
            Load::Requests(Some(Requests {
                at_ms,
                balancers,
                serving,
                are_movable: true,
                sessions: None,
            }))
        });
        let Group { memory, wanted, now_ms, .. } = &mut self.group;
        if now_ms.is_multiple_of(LOOK_MS)
            && let Some(new) =
                memory.requests.traffic.revise(&self.traffic, *wanted != before, *now_ms)
        {
            self.traffic = new;
        }
    }

    /// The first one has the streams, and counts what has ended at all of them.
    fn balancers(&self) -> Vec<Balancer> {
        let told = |(number, dc): (u64, &&str)| {
            let [finished, took_ms] = if number == 1 { self.counted } else { [0; 2] };
            let in_flight = self.under_way_at(dc) + if number == 1 { self.streams } else { 0 };
            let (node, dc) = (NodeId(number), (*dc).to_owned());
            Balancer { node, dc, since_ms: 1, in_flight, finished, took_ms, queued: 0, unserved: 0 }
        };
        (1..).zip(&self.entrances).map(told).collect()
    }

    /// Works for one step of the clock.
    fn answer(&mut self, now_ms: u64) {
        let all = self.under_way() as f64;
        for instance in self.instances.values_mut().flatten() {
            let mut time = match self.nature {
                Nature::Calculates => STEP_MS as f64,
                Nature::Waits => f64::INFINITY,
                Nature::SharesDatabase => STEP_MS as f64 * instance.work.len() as f64 / all,
            };
            for request in &mut instance.work {
                let spent = time.min(request.left_ms).min(STEP_MS as f64);
                request.left_ms -= spent;
                time -= spent;
            }
            instance.work.retain(|request| {
                if request.left_ms > 0.0 {
                    return true;
                }
                let took_ms = now_ms - request.came_ms;
                self.counted[0] += 1;
                self.counted[1] += took_ms;
                self.slowest_ms = self.slowest_ms.max(took_ms);
                if self.pause_ms > 0 {
                    self.pauses.push_back(now_ms + self.pause_ms);
                }
                false
            });
        }
    }
}
