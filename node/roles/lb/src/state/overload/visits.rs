//! Recognizes clients in the middle of a visit, so that capacity goes into whole visits.
//!
//! An address that has been served has a budget of preferred requests. Behind an address that has
//! used it up, cookies distinguish visitors. A cookie only ranks ahead of other such addresses, so
//! a scraper gains nothing by collecting them.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

/// The budget of a visitor: this many requests at once, and one more in each interval.
const BURST: u64 = 64;
const INTERVAL_MS: u64 = 1_000;
/// A visitor that sends nothing for this long is new again.
const IDLE_MS: u64 = 60_000;
/// Further visitors are not recorded until others expire.
const MAX_VISITORS: usize = 20_000;

/// The classes of requests, in the order of service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Class {
    /// From an address that has been served, within its budget.
    Visit,
    New,
    /// From an address beyond its budget, but within the budget of its cookie.
    SharedVisit,
    Excess,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Visitor {
    Address(IpAddr),
    Cookie(u64),
}

struct Budget {
    /// When it is full again.
    full_ms: u64,
    used_ms: u64,
}

#[derive(Default)]
pub struct Visits {
    budgets: HashMap<Visitor, Budget>,
    expired_ms: u64,
    /// Makes cookies unpredictable.
    key: RandomState,
    cookies: u64,
}

impl Visits {
    /// Charges a request to its budget.
    pub fn classify(&mut self, address: IpAddr, cookie: Option<u64>, now_ms: u64) -> Class {
        if now_ms >= self.expired_ms + IDLE_MS / 4 {
            self.expired_ms = now_ms;
            self.budgets.retain(|_, budget| now_ms < budget.used_ms + IDLE_MS);
        }
        match self.spend(Visitor::Address(address), now_ms) {
            Some(true) => Class::Visit,
            None => Class::New,
            Some(false) => match cookie.and_then(|it| self.spend(Visitor::Cookie(it), now_ms)) {
                Some(true) => Class::SharedVisit,
                _ => Class::Excess,
            },
        }
    }

    /// Begins the visit of an address whose request goes to an instance.
    pub fn begin(&mut self, address: IpAddr, now_ms: u64) {
        self.add(Visitor::Address(address), now_ms);
    }

    /// Begins a visit behind a shared address, unless `cookie` already belongs to one.
    pub fn issue_cookie(&mut self, cookie: Option<u64>, now_ms: u64) -> Option<u64> {
        if cookie.is_some_and(|it| self.budgets.contains_key(&Visitor::Cookie(it))) {
            return None;
        }
        self.cookies += 1;
        let cookie = self.key.hash_one(self.cookies);
        self.add(Visitor::Cookie(cookie), now_ms).then_some(cookie)
    }

    fn add(&mut self, visitor: Visitor, now_ms: u64) -> bool {
        let has_space = self.budgets.len() < MAX_VISITORS;
        if has_space {
            self.budgets.entry(visitor).or_insert(Budget { full_ms: now_ms, used_ms: now_ms });
        }
        has_space
    }

    /// Returns whether the budget had a request left, or `None` for an unknown visitor.
    fn spend(&mut self, visitor: Visitor, now_ms: u64) -> Option<bool> {
        let budget = self.budgets.get_mut(&visitor)?;
        let full_ms = budget.full_ms.max(now_ms) + INTERVAL_MS;
        let is_within = full_ms <= now_ms + BURST * INTERVAL_MS;
        budget.used_ms = now_ms;
        if is_within {
            budget.full_ms = full_ms;
        }
        Some(is_within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_preferred_within_its_budget_and_cookies_do_not_extend_it() {
        let (mut visits, address) = (Visits::default(), IpAddr::from([192, 0, 2, 1]));
        assert_eq!(visits.classify(address, None, 0), Class::New);
        visits.begin(address, 0);
        assert!((0..BURST).all(|_| visits.classify(address, None, 0) == Class::Visit));
        assert_eq!(visits.classify(address, Some(7), 0), Class::Excess);
        let cookie = visits.issue_cookie(Some(7), 0);
        assert_eq!(visits.classify(address, cookie, 0), Class::SharedVisit);
        assert!(Class::SharedVisit > Class::New);
        assert_eq!(visits.issue_cookie(cookie, 0), None);
        assert_eq!(visits.classify(address, None, INTERVAL_MS), Class::Visit);
        assert_eq!(visits.classify(address, cookie, 2 * IDLE_MS), Class::New);
    }
}
