//! How many web processes an app needs: as many as answer without delay.
//!
//! Nobody says how many requests at once an instance copes with: one that calculates
//! copes with one, one that waits for a database with hundreds. It is learnt. As long as
//! requests take about as long as they do when an instance has one alone, it copes with
//! what it has. When they take longer, more instances are tried; if that does not make
//! the app faster, the number of instances is not what it lacks, and how long requests
//! take is what they take.

use std::collections::BTreeMap;

use rung_proto::NodeId;

use super::meter::{Meter, Source, kept};
use super::spread::{Spread, Traffic};
use super::{DEAD_BAND, Need, Seen, whole};
use crate::state::words::{count, duration, rate};

/// How long all instances serve before their number is judged.
pub const SETTLE_MS: u64 = 6_000;
/// Figures are averaged over so many seconds.
const AVERAGE_S: f64 = 2.0;
/// Without a target a request may wait for as long as it takes, and for so long always.
const TARGET_WAIT_MS: f64 = 50.0;
/// What requests take when nothing delays them may change with what they ask for.
const PACE_S: f64 = 60.0;
/// Under overload, the share of capacity to add beyond the demand, so that the queue drains.
const HEADROOM: f64 = 0.25;
/// After a step that has added nothing, the next one waits this long, and twice as long each time.
const MIN_BACKOFF_MS: u64 = 60_000;
const MAX_BACKOFF_MS: u64 = 900_000;
/// The share of a database's connections that instances may use. The rest is for operators.
const USABLE_SESSIONS: f64 = 0.85;

/// The requests to an app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requests {
    /// When the latest of these figures was heard, on the observer's clock.
    pub at_ms: u64,
    pub balancers: Vec<Balancer>,
    /// The data centers in which instances may run, and how many serve in each.
    pub serving: BTreeMap<String, u32>,
    /// Whether running instances can move to the data center that needs them.
    pub are_movable: bool,
    /// Absent unless each instance has its own sessions on PostgreSQL.
    pub sessions: Option<Sessions>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sessions {
    pub used: u32,
    pub max: u32,
}

impl Sessions {
    /// The most instances, if each opens as many sessions as those that are `serving`.
    fn ceiling(self, serving: u32) -> Option<(u32, String)> {
        let Self { used, max } = self;
        let most = f64::from(max) * USABLE_SESSIONS * f64::from(serving) / f64::from(used);
        let why = format!(
            "the database has too few free connections: {used} of {max} are in use. Set \
             `pool = \"transaction\"` under [db], or raise max_connections."
        );
        (used > 0 && serving > 0).then_some((most as u32, why))
    }
}

impl Requests {
    fn in_flight(&self) -> u64 {
        self.balancers.iter().fold(0, |sum, told| sum.saturating_add(told.in_flight))
    }
}

/// What one load balancer tells of an app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Balancer {
    pub node: NodeId,
    /// The data center whose instances it prefers.
    pub dc: String,
    /// Since when it counts.
    pub since_ms: u64,
    pub in_flight: u64,
    /// Counters: requests that ended, and how long they took together.
    pub finished: u64,
    pub took_ms: u64,
    /// The part of `in_flight` that is queued, and a counter of rejected and abandoned requests.
    pub queued: u64,
    pub unserved: u64,
}

/// What was learnt of an app.
#[derive(Clone, Debug, Default)]
pub struct Pace {
    meter: Meter<3>,
    heard_ms: Option<u64>,
    /// Sums that forget, and an average.
    finished: f64,
    took_ms: f64,
    watched_s: f64,
    in_flight: f64,
    spread: Spread,
    pub(super) traffic: Traffic,
    /// How many instances the requests reach; see [`Spread::used`].
    used: f64,
    /// How long a request takes when an instance is not crowded, as far as it is known.
    alone_ms: Option<f64>,
    /// With how many requests at once an instance copes.
    copes: f64,
    trial: Option<Trial>,
    /// A sum that forgets: the unserved requests, and the growth of the queue.
    excess: f64,
    queued: u64,
    /// Whether the last two reports both had a queue.
    has_standing_queue: bool,
    /// Until when no instance is added, because more did not help, and the length of that pause.
    futile_until_ms: u64,
    backoff_ms: u64,
    undo_to: Option<u32>,
}

/// How it was before there were more instances.
#[derive(Clone, Copy, Debug)]
struct Trial {
    wanted: u32,
    /// Those that requests reached.
    instances: f64,
    a_second: f64,
    latency_ms: f64,
}

impl Pace {
    pub(super) fn need(&mut self, seen: &Seen, requests: &Requests, settled: bool) -> Need {
        let passed_s = self.learn(requests);
        let now = requests.in_flight();
        let idle = now == 0 && self.finished < 0.01;
        self.used = self.spread.used(&requests.serving);
        let each = self.in_flight / self.used;
        let latency_ms = self.latency(each);
        let mut aim = "would handle the requests".to_owned();
        let mut under_way = self.in_flight;
        if let Some(latency_ms) = latency_ms
            && seen.serving > 0
        {
            // During a shift, `each` understates how crowded the instances are.
            self.learn_pace(latency_ms, each, passed_s, settled && !self.traffic.is_shifting());
            if self.is_slow(seen, latency_ms, each, settled) {
                under_way = under_way.max(now as f64);
            }
            let allowed_ms = allowed(seen, self.alone_ms.unwrap_or(latency_ms));
            aim = format!("would respond within {}", duration(allowed_ms as u64));
        }
        let futility = self.futility(seen.now_ms);
        let mut busy = under_way / self.copes.max(1.0);
        if let Some(factor) = self.overload().filter(|_| seen.serving > 0 && futility.is_none()) {
            // Latency misleads now: a bounded queue that serves the newest first hides the demand.
            busy = self.used * factor;
            aim = "would serve all requests".to_owned();
        }
        let processes = match busy {
            _ if idle => 0.0,
            // A request waits, and there is nobody to answer it.
            _ if seen.wanted == 0 => 1.0,
            processes => self.needed(processes, requests),
        };
        let sees = self.describe(seen, now, latency_ms);
        // Streams last for as long as clients like, however many instances there are.
        let useless = (latency_ms.is_none() && seen.serving > 0)
            .then(|| "No request has completed recently, so latency is unknown.".to_owned())
            .or(futility);
        let ceiling = requests.sessions.and_then(|sessions| sessions.ceiling(seen.serving));
        Need {
            processes,
            idle,
            late: false,
            useless,
            undo_to: self.undo_to.take(),
            ceiling,
            aim,
            sees,
        }
    }

    /// Why no instance is added for now, if the latest step was in vain.
    pub(super) fn futility(&self, now_ms: u64) -> Option<String> {
        let left_ms = self.futile_until_ms.checked_sub(now_ms).filter(|left| *left > 0)?;
        Some(format!(
            "More instances completed no more requests, so the bottleneck is something that they \
             share: the database, an outside service or the CPUs. `ctl top --routes` shows the slow \
             routes. The next attempt is in {} at the earliest.",
            duration(left_ms)
        ))
    }

    /// The factor by which the capacity must grow, while more requests arrive than are served.
    fn overload(&self) -> Option<f64> {
        let is_overloaded = self.has_standing_queue
            && self.finished > 0.1
            && self.excess > self.finished * DEAD_BAND;
        is_overloaded.then(|| (1.0 + self.excess / self.finished) * (1.0 + HEADROOM))
    }

    /// The instances that do the work of so many equally busy ones, over all data centers.
    fn needed(&mut self, equally_busy: f64, requests: &Requests) -> f64 {
        self.traffic.is_misplaced = false;
        let is_loaded = whole(equally_busy) > 1;
        self.traffic.observed = is_loaded.then(|| self.spread.percentages(&requests.serving));
        match &self.traffic.observed {
            Some(percentages) if requests.are_movable && !percentages.is_empty() => {
                let needed = |percent: &u32| whole(equally_busy * f64::from(*percent) / 100.0);
                let needed: Vec<u32> = percentages.values().map(|it| needed(it).max(1)).collect();
                let pairs = || needed.iter().zip(requests.serving.values());
                self.traffic.is_misplaced = pairs().any(|(needed, serving)| needed > serving)
                    && pairs().any(|(needed, serving)| needed < serving);
                needed.into_iter().map(f64::from).sum()
            }
            _ => self.spread.needed(equally_busy, &requests.serving),
        }
    }

    /// How long a request takes. Where many are under way, those that have ended began
    /// when there were fewer: the next ones take as long as it takes to answer them all. Twice
    /// as long at most is believed: among them may be streams, which never end.
    fn latency(&self, each: f64) -> Option<f64> {
        let ended = (self.finished > 0.1).then(|| self.took_ms / self.finished)?;
        let next = self.in_flight / self.a_second() * 1_000.0;
        Some(if each > 1.0 { next.clamp(ended, ended * 2.0) } else { ended })
    }

    /// Takes in new figures. Returns for how many seconds they speak.
    fn learn(&mut self, requests: &Requests) -> f64 {
        let heard_ms = self.heard_ms.replace(requests.at_ms);
        if heard_ms.is_some_and(|before| before >= requests.at_ms) {
            return 0.0;
        }
        let told = |one: &Balancer| -> (Source, [u64; 3]) {
            ((one.node, one.since_ms), [one.finished, one.took_ms, one.unserved])
        };
        let [finished, took_ms, unserved] = self.meter.added(requests.balancers.iter().map(told));
        let in_flight = requests.in_flight() as f64;
        let queued = requests.balancers.iter().fold(0_u64, |sum, it| sum.saturating_add(it.queued));
        let queued_before = std::mem::replace(&mut self.queued, queued);
        self.has_standing_queue = queued > 0 && queued_before > 0;
        let Some(before) = heard_ms else {
            self.in_flight = in_flight;
            return 0.0;
        };
        let passed = (requests.at_ms - before) as f64 / 1_000.0;
        self.spread.learn(requests, passed);
        let keep = kept(passed, AVERAGE_S);
        self.finished = self.finished * keep + finished as f64;
        self.took_ms = self.took_ms * keep + took_ms as f64;
        self.excess = self.excess * keep + unserved as f64 + queued as f64 - queued_before as f64;
        self.watched_s = self.watched_s * keep + passed;
        self.in_flight = self.in_flight * keep + in_flight * (1.0 - keep);
        passed
    }

    /// Learns how long a request takes when an instance is not crowded.
    fn learn_pace(&mut self, latency_ms: f64, each: f64, passed_s: f64, settled: bool) {
        // One after the other, each would have taken so long: it cannot be less.
        let at_least = latency_ms / each.max(1.0);
        let alone_ms = match self.alone_ms {
            None => at_least,
            Some(alone) if latency_ms < alone => latency_ms,
            // Whoever is alone and slow is slow by nature.
            Some(alone) if each <= 1.0 => {
                alone + (latency_ms - alone) * (1.0 - kept(passed_s, PACE_S))
            }
            Some(alone) if settled => alone.max(at_least),
            Some(alone) => alone,
        };
        self.alone_ms = Some(alone_ms);
    }

    /// Whether requests wait for each other, and learns with how many at once an instance
    /// copes.
    fn is_slow(&mut self, seen: &Seen, latency_ms: f64, each: f64, settled: bool) -> bool {
        let allowed_ms = allowed(seen, self.alone_ms.unwrap_or(latency_ms));
        let is_slow = latency_ms > allowed_ms;
        self.copes = if is_slow { each * allowed_ms / latency_ms } else { self.copes.max(each) };
        // Under overload, the requests that are served can be fast.
        if !is_slow && self.overload().is_none() {
            self.trial = None;
        }
        if let Some(trial) = self.trial
            && settled
        {
            self.trial = None;
            if self.was_in_vain(&trial, latency_ms) {
                let is_repeated = seen.now_ms < self.futile_until_ms + self.backoff_ms;
                let backoff_ms = if is_repeated { self.backoff_ms * 2 } else { 0 };
                self.backoff_ms = backoff_ms.clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS);
                self.futile_until_ms = seen.now_ms + self.backoff_ms;
                self.undo_to = Some(trial.wanted);
                self.alone_ms = Some(latency_ms);
                self.copes = self.in_flight / trial.instances;
                return false;
            }
        }
        is_slow
    }

    /// Whether requests reach more instances, which answer neither more of them nor sooner.
    fn was_in_vain(&self, trial: &Trial, latency_ms: f64) -> bool {
        let sooner = (trial.latency_ms / latency_ms).max(1.0);
        let gain = self.a_second() / trial.a_second * sooner;
        let more = self.used / trial.instances - 1.0;
        more >= DEAD_BAND && gain < 1.0 + more / 4.0
    }

    /// There will be more instances: remembers how it was without them.
    pub(super) fn try_more(&mut self, seen: &Seen) {
        let latency_ms = self.latency(self.in_flight / self.used);
        self.trial = latency_ms.filter(|_| seen.serving > 0).map(|latency_ms| Trial {
            wanted: seen.wanted,
            instances: self.used,
            a_second: self.a_second(),
            latency_ms,
        });
    }

    fn a_second(&self) -> f64 {
        self.finished / self.watched_s.max(0.001)
    }

    fn describe(&self, seen: &Seen, in_flight: u64, latency_ms: Option<f64>) -> String {
        let are = if in_flight == 1 { "is" } else { "are" };
        let requests = count(in_flight, "request");
        let serves = if seen.serving == 1 { "is ready" } else { "are ready" };
        let mut text = format!("{requests} {are} in flight");
        if self.queued > 0 {
            text.push_str(&format!(" ({} queued)", self.queued));
        }
        if let Some(latency_ms) = latency_ms {
            text.push_str(&format!(", with a latency of {}", duration(latency_ms as u64)));
            if let Some(alone_ms) = self.alone_ms {
                text.push_str(&format!(" ({} without queueing)", duration(alone_ms as u64)));
            }
        }
        text.push_str(&format!(". {} {serves}", seen.count(seen.serving)));
        if latency_ms.is_some() && seen.serving > 0 {
            let used = self.used.round() as u32;
            if used < seen.serving {
                text.push_str(&format!(", but most requests go to {used} of them"));
            }
            let each = self.a_second() / self.used;
            text.push_str(&format!("; each handles {}", rate(each)));
        }
        text.push('.');
        text
    }
}

/// How long a request may take of which nothing delays.
fn allowed(seen: &Seen, alone_ms: f64) -> f64 {
    let wait = match seen.target_wait_ms {
        Some(target) => target as f64,
        None => alone_ms.max(TARGET_WAIT_MS),
    };
    alone_ms + wait
}
