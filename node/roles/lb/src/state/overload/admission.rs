//! The decisions of one app's request queue, without I/O.

use std::net::IpAddr;

use super::departures::Departures;
use super::fair_queue::{FairQueue, Ticket};
use super::visits::{Class, Visits};
use super::window::{Entry, RouteKey, Window};

/// A client that leaves sooner has changed its mind, as in a type-ahead search.
pub const MIN_PATIENCE_MS: u64 = 1_000;
/// How long a request waits for the window before it may use the reserve.
const HOLD_MS: u64 = 1_500;

#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    pub client: IpAddr,
    pub cookie: Option<u64>,
    pub route: RouteKey,
}

/// Permits a request to go to an instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Grant {
    /// Its place in the window, while that has a limit.
    pub entry: Option<Entry>,
    /// A new cookie for the response.
    pub cookie: Option<u64>,
}

pub struct Admission<T> {
    /// Each request with the time at which it was queued.
    queue: FairQueue<(Applicant, Class, u64, T)>,
    departures: Departures,
    visits: Visits,
    pub window: Window,
}

impl<T> Default for Admission<T> {
    fn default() -> Self {
        let (queue, departures, visits, window) = Default::default();
        Self { queue, departures, visits, window }
    }
}

impl<T> Admission<T> {
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_overloaded(&self, now_ms: u64) -> bool {
        self.departures.is_overloaded(now_ms)
    }

    /// The end of the overload, unless more evidence follows.
    pub fn overloaded_until_ms(&self) -> u64 {
        self.departures.until_ms
    }

    /// Admits a request that has found a free slot, if the window has space for it.
    pub fn admit(&mut self, applicant: Applicant, now_ms: u64) -> Option<Grant> {
        self.window.expire(self.is_overloaded(now_ms), now_ms);
        if !self.window.admits(applicant.route, now_ms) {
            self.window.hold(now_ms);
            return None;
        }
        Some(self.grant(applicant, Class::New, now_ms))
    }

    pub fn push(&mut self, applicant: Applicant, waiter: T, now_ms: u64) -> Ticket {
        self.window.reserve.count_queued(now_ms);
        let class = self.visits.classify(applicant.client, applicant.cookie, now_ms);
        self.queue.push((class, applicant.client), (applicant, class, now_ms, waiter), now_ms)
    }

    /// Removes the next request that an instance `accepts`, if the window or its reserve has space.
    pub fn pop(&mut self, now_ms: u64, accepts: impl Fn(&T) -> bool) -> Option<(T, Grant)> {
        let is_overloaded = self.is_overloaded(now_ms);
        self.queue.set_overloaded(is_overloaded);
        self.window.expire(is_overloaded, now_ms);
        let is_full = self.window.is_full(now_ms);
        if is_full && (is_overloaded || !self.window.has_reserve(now_ms)) {
            return None;
        }
        let (applicant, class, _, waiter) = self.queue.pop(|(.., since_ms, waiter)| {
            (!is_full || now_ms >= since_ms + HOLD_MS) && accepts(waiter)
        })?;
        if is_full {
            self.window.reserve.take_token(now_ms);
        }
        Some((waiter, self.grant(applicant, class, now_ms)))
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        self.queue.remove(ticket).map(|(.., waiter)| waiter)
    }

    /// Frees a place of a full queue, which is overloaded by definition.
    pub fn evict(&mut self, now_ms: u64) -> Option<T> {
        self.departures.confirm(now_ms);
        self.queue.evict().map(|(.., waiter)| waiter)
    }

    pub fn rejected(&mut self, client: IpAddr, now_ms: u64) {
        self.departures.rejected(client, now_ms);
    }

    pub fn left_queue(&mut self, client: IpAddr, waited_ms: u64, now_ms: u64) {
        if waited_ms >= MIN_PATIENCE_MS {
            self.departures.left(client, now_ms);
        }
    }

    /// Returns whether the client left because its request was late.
    pub fn left_in_flight(&mut self, client: IpAddr, entry: Entry, now_ms: u64) -> bool {
        let is_overdue = self.window.is_overdue(entry, now_ms);
        if is_overdue {
            self.departures.left(client, now_ms);
        }
        if is_overdue && self.is_overloaded(now_ms) {
            self.window.limit_blindly(entry, now_ms);
        }
        is_overdue
    }

    pub fn respond(&mut self, entry: Entry, is_served: bool, now_ms: u64) {
        self.window.respond(entry, is_served, self.is_overloaded(now_ms), now_ms);
    }

    fn grant(&mut self, applicant: Applicant, class: Class, now_ms: u64) -> Grant {
        self.visits.begin(applicant.client, now_ms);
        let needs_cookie = class == Class::Excess && self.is_overloaded(now_ms);
        let cookie = needs_cookie.then(|| self.visits.issue_cookie(applicant.cookie, now_ms));
        let entry = self.window.size().map(|_| self.window.enter(applicant.route, now_ms));
        Grant { entry, cookie: cookie.flatten() }
    }
}
