//! Limits the requests that wait inside an app which accepts all of them at once.
//!
//! Probes cannot see a backlog behind an idle event loop, such as the waiters of a database pool.
//! Responses can: each arrives later than the one before. The window then admits only as many
//! requests as complete in their usual time plus a target delay.
//!
//! That limit is an experiment. An outside API that slows down looks the same at first, but there
//! a limit reduces the completions, and is lifted. Routes that respond promptly are not limited.
//!
//! A slow route shows that result too late. Until clients leave, a request that has been held for
//! long can therefore pass on the [`Reserve`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::reserve::{Count, Reserve};

/// Without a limit, a request joins the backlog once it has taken this long.
pub const SLOW_MS: u64 = 250;
/// How long a request may wait inside the app.
const TARGET_DELAY_MS: f64 = 1_000.0;
/// A shorter delay is noise.
const MIN_DELAY_MS: f64 = 250.0;
/// A backlog is growing once its delay has risen this many times, by a step each.
const MIN_STEPS: u32 = 3;
const STEP_MS: f64 = 150.0;
/// A trend ends if the delay stops rising for this long, and a limit if it holds nothing back.
const QUIET_MS: u64 = 3_000;
/// The time constants of the completion rate, and of a rise in a route's usual latency.
const RATE_MS: f64 = 4_000.0;
const USUAL_MS: f64 = 60_000.0;
/// By how much a request of a backlog may be overtaken, beyond the other's latency.
const MARGIN_MS: u64 = 2_000;
/// The lateness of a route that is known to wait in the backlog.
const ESTABLISHED: i8 = 3;
const MIN_SIZE: f64 = 2.0;
const MAX_SCAN: usize = 64;
const MAX_ROUTES: usize = 256;

/// A hash of the method and the path pattern.
pub type RouteKey = u32;

/// A request that has been sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Entry {
    pub sent_ms: u64,
    /// Zero if it is not in the backlog.
    pub number: u64,
    pub route: RouteKey,
}

#[derive(Clone, Copy)]
struct Route {
    usual_ms: f64,
    /// When its newest answered request was sent, and when it last responded.
    answered_ms: u64,
    responded_ms: u64,
    /// Rises when it is as late as the app, and falls when it is prompt while the app is late.
    lateness: i8,
    requests: Count,
}

impl Route {
    fn bypasses_backlog(&self) -> bool {
        self.lateness < 0
    }
}

/// A rise of the delay.
#[derive(Clone, Copy)]
struct Trend {
    since_ms: u64,
    completed: f64,
    steps: u32,
    /// The delay at the latest step, its time, and when that request was sent.
    delay_ms: f64,
    step_ms: u64,
    step_sent_ms: u64,
}

impl Trend {
    fn new(entry: Entry, delay_ms: f64, now_ms: u64) -> Self {
        let (since_ms, step_ms, step_sent_ms) = (now_ms, now_ms, entry.sent_ms);
        Self { since_ms, completed: 0.0, steps: 1, delay_ms, step_ms, step_sent_ms }
    }
}

#[derive(Clone, Copy)]
struct Limit {
    since_ms: u64,
    held_ms: u64,
    responded_ms: u64,
    /// The completions per millisecond when it began.
    initial_rate: f64,
    /// The backlog that it replaced.
    initial_size: f64,
    /// While it is undone: the delay at that time. The size is then `initial_size` at least.
    undone_at_ms: Option<f64>,
    /// Whether undoing it has already failed once.
    is_repeated: bool,
    /// Decaying sums of the completions, their usual latency, and the time.
    completed: f64,
    usual_ms: f64,
    elapsed_ms: f64,
}

impl Limit {
    fn new(trend: &Trend, usual_ms: f64, backlog: usize, now_ms: u64) -> Self {
        let elapsed_ms = now_ms.saturating_sub(trend.since_ms) as f64 + usual_ms.max(MIN_DELAY_MS);
        Self {
            since_ms: now_ms,
            held_ms: now_ms,
            responded_ms: now_ms,
            initial_rate: trend.completed / elapsed_ms,
            initial_size: backlog as f64,
            undone_at_ms: None,
            is_repeated: false,
            completed: trend.completed,
            usual_ms: trend.completed * usual_ms,
            elapsed_ms,
        }
    }

    fn rate(&self) -> f64 {
        self.completed / self.elapsed_ms
    }

    fn target_ms(&self) -> f64 {
        self.usual_ms / self.completed + TARGET_DELAY_MS
    }

    fn size(&self) -> f64 {
        let size = MIN_SIZE + self.rate() * self.target_ms();
        if self.undone_at_ms.is_some() { size.max(self.initial_size) } else { size }
    }

    /// Admits more than before the limit. Lifting it would flood an overloaded app.
    fn undo(&mut self, delay_ms: f64, is_overloaded: bool, now_ms: u64) {
        let before = if is_overloaded { 0.0 } else { self.initial_size };
        (self.initial_size, self.initial_rate) = (before.max(self.size()) * 1.5, self.rate());
        (self.undone_at_ms, self.since_ms) = (Some(delay_ms), now_ms);
    }

    /// How much longer than expected the next response is taking.
    fn stall_ms(&self, now_ms: u64) -> f64 {
        now_ms.saturating_sub(self.responded_ms) as f64 - self.target_ms() - 2.0 / self.rate()
    }

    fn count(&mut self, usual_ms: f64, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.responded_ms) as f64;
        let kept = (-elapsed_ms / RATE_MS).exp();
        self.responded_ms = now_ms;
        self.completed = self.completed * kept + 1.0;
        self.usual_ms = self.usual_ms * kept + usual_ms;
        self.elapsed_ms = self.elapsed_ms * kept + elapsed_ms;
    }
}

#[derive(Default)]
pub struct Window {
    routes: BTreeMap<RouteKey, Route>,
    backlog: BTreeSet<Entry>,
    entries: u64,
    /// Requests from before this time are not in the backlog, because later ones have passed it.
    passed_ms: u64,
    /// When a route was last late for the second time or more.
    late_ms: u64,
    /// The delays of the latest responses, except of routes that bypass the backlog.
    delays: [f64; 3],
    trend: Option<Trend>,
    limit: Option<Limit>,
    pub reserve: Reserve,
    /// The requests of routes that have had no response yet.
    unknown: Count,
}

impl Window {
    /// The limit, while there is one.
    pub fn size(&self) -> Option<usize> {
        self.limit.map(|limit| limit.size() as usize)
    }

    /// During a stall, the window opens slowly. The cause may be another balancer's backlog.
    pub fn is_full(&self, now_ms: u64) -> bool {
        self.limit.is_some_and(|limit| {
            let size = limit.size() + (limit.stall_ms(now_ms).max(0.0) * limit.rate()).sqrt();
            self.backlog.len() as f64 >= size
        })
    }

    /// Lifts a limit that is not needed.
    pub fn expire(&mut self, is_overloaded: bool, now_ms: u64) {
        let Some(limit) = &self.limit else { return };
        if !is_overloaded && now_ms >= limit.held_ms + QUIET_MS && !self.is_full(now_ms) {
            (self.trend, self.limit) = (None, None);
        }
    }

    pub fn admits(&self, route: RouteKey, now_ms: u64) -> bool {
        !self.is_full(now_ms)
            || match self.routes.get(&route).map_or(0, |route| route.lateness) {
                ..0 => true,
                // It gets the chance to show that it bypasses the backlog.
                0 => !self.has_scout(route, now_ms),
                _ => false,
            }
    }

    /// Whether a request can pass a full window.
    pub fn has_reserve(&mut self, now_ms: u64) -> bool {
        let limited = self.routes.values().filter(|route| !route.bypasses_backlog());
        self.reserve.has_token(limited.map(|route| route.requests).chain([self.unknown]), now_ms)
    }

    /// Notes that a request is waiting for the window.
    pub fn hold(&mut self, now_ms: u64) {
        if let Some(limit) = &mut self.limit {
            limit.held_ms = now_ms;
        }
    }

    /// Adds a request to the backlog: when it is sent under a limit, or else after [`SLOW_MS`].
    pub fn enter(&mut self, route: RouteKey, sent_ms: u64) -> Entry {
        self.entries += 1;
        // The responses of a slow route lag too far to show its rate.
        let requests = self.routes.get_mut(&route).map_or(&mut self.unknown, |it| &mut it.requests);
        self.reserve.count(requests, self.trend.is_none(), sent_ms);
        let entry = Entry { sent_ms, number: self.entries, route };
        if !self.routes.get(&route).is_some_and(Route::bypasses_backlog) {
            self.backlog.insert(entry);
        }
        entry
    }

    /// Removes a request that got no response.
    pub fn remove(&mut self, entry: Entry) {
        self.backlog.remove(&entry);
    }

    /// How long the quicker responses of a route take, if it has had any.
    pub fn usual(&self, route: RouteKey) -> Option<Duration> {
        self.routes.get(&route).map(|route| Duration::from_millis(route.usual_ms as u64))
    }

    /// Whether an open request is far later than its route usually is, and so are all after it.
    pub fn is_overdue(&self, entry: Entry, now_ms: u64) -> bool {
        self.routes.get(&entry.route).is_some_and(|route| {
            let waited_ms = now_ms.saturating_sub(entry.sent_ms.max(route.answered_ms));
            waited_ms as f64 > route.usual_ms * 1.5 + TARGET_DELAY_MS
        })
    }

    /// Starts a small limit for an overloaded app whose responses are unknown. An HTTP/2 client
    /// that leaves cancels its request, so a long backlog may have no response at all.
    pub fn limit_blindly(&mut self, entry: Entry, now_ms: u64) {
        let route = self.routes.get(&entry.route).filter(|it| now_ms > it.responded_ms + QUIET_MS);
        if let (Some(route), None) = (route.copied(), &self.limit) {
            let delay_ms = now_ms.saturating_sub(entry.sent_ms) as f64;
            let trend = Trend { completed: 1.0, ..Trend::new(entry, delay_ms, now_ms) };
            self.limit = Some(Limit::new(&trend, route.usual_ms, self.backlog.len(), now_ms));
            self.trend = Some(trend);
        }
    }

    /// Records a response head. `is_served` unless the client has left.
    pub fn respond(&mut self, entry: Entry, is_served: bool, is_overloaded: bool, now_ms: u64) {
        self.backlog.remove(&entry);
        let (route, delay_ms) = self.learn(entry, now_ms);
        if route.bypasses_backlog() || route.answered_ms < self.passed_ms {
            return;
        }
        self.delays = [delay_ms, self.delays[0], self.delays[1]];
        // A request that is far older than one that has waited its turn is a long poll.
        let took_ms = now_ms.saturating_sub(entry.sent_ms);
        let has_drained = !is_overloaded && self.delay_ms() < MIN_DELAY_MS;
        if route.lateness >= ESTABLISHED && (delay_ms >= 2.0 * MIN_DELAY_MS || has_drained) {
            self.passed_ms = self.passed_ms.max(entry.sent_ms.saturating_sub(took_ms + MARGIN_MS));
        }
        while self.backlog.first().is_some_and(|oldest| oldest.sent_ms < self.passed_ms) {
            self.backlog.pop_first();
        }
        self.follow_trend(entry, is_overloaded, now_ms);
        match self.limit {
            Some(_) => self.judge_limit(entry, &route, is_served, is_overloaded, now_ms),
            None => self.start_limit(&route, is_overloaded, now_ms),
        }
    }

    /// The median of the latest delays.
    fn delay_ms(&self) -> f64 {
        let [a, b, c] = self.delays;
        a.min(b).max(a.max(b).min(c))
    }

    /// Updates the route of a response. Returns it, and how much later than usual it is.
    fn learn(&mut self, entry: Entry, now_ms: u64) -> (Route, f64) {
        let (app_delay_ms, is_known) = (self.delay_ms(), self.routes.contains_key(&entry.route));
        if !is_known && self.routes.len() >= MAX_ROUTES {
            let oldest = self.routes.iter().min_by_key(|(_, route)| route.responded_ms);
            let oldest = oldest.map_or(0, |(key, _)| *key);
            self.routes.remove(&oldest);
        }
        // A new route may already have waited in the backlog.
        let usual_ms = (now_ms.saturating_sub(entry.sent_ms) as f64 - app_delay_ms).max(0.0);
        let requests = Count::default();
        let new = Route { usual_ms, answered_ms: 0, responded_ms: now_ms, lateness: 0, requests };
        let route = self.routes.entry(entry.route).or_insert(new);
        if entry.number == 0 {
            self.reserve.count(&mut route.requests, self.trend.is_none(), now_ms);
        }
        // A slow request beside quick ones of its route is slow by nature.
        route.answered_ms = route.answered_ms.max(entry.sent_ms);
        let delay_ms = now_ms.saturating_sub(route.answered_ms) as f64 - route.usual_ms;
        let elapsed_ms = now_ms.saturating_sub(route.responded_ms) as f64;
        route.responded_ms = now_ms;
        if delay_ms < 0.0 {
            route.usual_ms += delay_ms / 4.0;
        } else if self.trend.is_none() {
            route.usual_ms += delay_ms * (elapsed_ms / USUAL_MS).min(0.25);
        }
        let is_beside_late = route.lateness <= 0 && now_ms < self.late_ms + TARGET_DELAY_MS as u64;
        // In a backlog, requests are answered in about the order in which they were sent.
        let margin_ms = SLOW_MS * 2 + now_ms.saturating_sub(route.answered_ms) / 2;
        let is_far_older = |it: &&Entry| it.sent_ms + margin_ms < route.answered_ms;
        let mut older = self.backlog.iter().take_while(is_far_older).take(MAX_SCAN);
        let is_unordered = (route.lateness < ESTABLISHED || self.limit.is_none())
            && (is_far_older(&&entry) || older.any(|it| it.route == entry.route));
        let is_passed = is_unordered || route.answered_ms < self.passed_ms;
        if !is_passed && delay_ms >= MIN_DELAY_MS.max(app_delay_ms / 3.0).max(route.usual_ms / 4.0)
        {
            route.lateness = (route.lateness + 1).min(8);
            if route.lateness > 1 {
                self.late_ms = now_ms;
            }
        } else if is_passed || app_delay_ms >= 2.0 * MIN_DELAY_MS || is_beside_late {
            route.lateness = (route.lateness - 1).max(-3);
            if route.lateness == -1 && route.usual_ms > 2.0 * TARGET_DELAY_MS {
                // Its open requests would fill the window for a long time.
                self.backlog.retain(|it| it.route != entry.route);
            }
        } else if self.limit.is_none() {
            route.lateness -= route.lateness.signum();
        }
        (*route, delay_ms.max(0.0))
    }

    fn follow_trend(&mut self, entry: Entry, is_overloaded: bool, now_ms: u64) {
        let delay_ms = self.delay_ms();
        let is_quiet = self.trend.is_some_and(|it| now_ms >= it.step_ms + QUIET_MS);
        let is_flat = is_quiet && !is_overloaded;
        if self.limit.is_none() && (delay_ms < MIN_DELAY_MS || is_flat) {
            self.trend = None;
            return;
        }
        let (step_ms, step_sent_ms) = (now_ms, entry.sent_ms);
        let trend = self.trend.get_or_insert(Trend::new(entry, delay_ms, now_ms));
        trend.completed += 1.0;
        if delay_ms >= trend.delay_ms + STEP_MS {
            *trend = Trend { steps: trend.steps + 1, delay_ms, step_ms, step_sent_ms, ..*trend };
        }
    }

    fn start_limit(&mut self, route: &Route, is_overloaded: bool, now_ms: u64) {
        let Some(trend) = self.trend.filter(|it| it.steps >= MIN_STEPS || is_overloaded) else {
            return;
        };
        let limit = Limit::new(&trend, route.usual_ms, self.backlog.len(), now_ms);
        let is_needed = self.backlog.len() as f64 > limit.size() + MIN_SIZE;
        self.limit = (is_needed && route.lateness >= 2 && self.delay_ms() >= TARGET_DELAY_MS)
            .then_some(limit);
    }

    fn judge_limit(
        &mut self,
        entry: Entry,
        route: &Route,
        is_served: bool,
        is_overloaded: bool,
        now_ms: u64,
    ) {
        let (delay_ms, backlog) = (self.delay_ms(), self.backlog.len() as f64);
        let (Some(trend), Some(limit)) = (&self.trend, &mut self.limit) else { return };
        limit.count(route.usual_ms, now_ms);
        if limit.undone_at_ms.is_some() && delay_ms < MIN_DELAY_MS && !is_overloaded {
            // The delay has gone although more requests were admitted.
            (self.trend, self.limit) = (None, None);
            return;
        }
        let is_limited = entry.sent_ms > limit.since_ms;
        let should_undo = match limit.undone_at_ms {
            // More concurrency has added only delay.
            Some(before_ms) if delay_ms > before_ms * 1.1 + TARGET_DELAY_MS => {
                (limit.undone_at_ms, limit.since_ms, limit.is_repeated) = (None, now_ms, true);
                (limit.initial_rate, limit.initial_size) = (limit.rate(), backlog / 2.0);
                false
            }
            Some(before_ms) => {
                limit.undone_at_ms = Some(before_ms.min(delay_ms));
                let has_gained = limit.rate() > limit.initial_rate * 1.2;
                let is_needed = is_limited && limit.held_ms > limit.since_ms;
                is_needed && has_gained && delay_ms <= before_ms + MIN_DELAY_MS
            }
            // It has worked.
            None if is_limited && delay_ms < trend.delay_ms * 0.7 => {
                (limit.initial_rate, limit.initial_size) = (limit.rate(), limit.size());
                false
            }
            // It has reduced the completions, and not the delay.
            None if is_limited => {
                let share = if is_overloaded { 0.33 } else { 0.6 };
                delay_ms > TARGET_DELAY_MS && limit.rate() < limit.initial_rate * share
            }
            // Without a limit, a backlog would have delayed each request more.
            None => {
                !is_overloaded
                    && !limit.is_repeated
                    && entry.sent_ms >= trend.step_sent_ms + QUIET_MS / 2
            }
        };
        if !is_served && is_overloaded {
            limit.undone_at_ms = None;
        } else if should_undo {
            limit.undo(delay_ms, is_overloaded, now_ms);
        }
    }

    /// Whether a recent request already tests the route, or enough test others.
    fn has_scout(&self, route: RouteKey, now_ms: u64) -> bool {
        let recent = self.backlog.iter().rev().take_while(|it| now_ms < it.sent_ms + SLOW_MS * 4);
        recent.enumerate().any(|(index, it)| it.route == route || index >= 1)
    }
}
