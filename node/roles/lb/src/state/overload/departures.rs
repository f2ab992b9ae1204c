//! Decides whether an app is overloaded, from the clients that stop waiting for it.
//!
//! A long queue proves nothing, because its clients may be patient.

use std::collections::VecDeque;
use std::net::IpAddr;

/// Overload needs departures from three addresses within the period, or nine from one.
const PERIOD_MS: u64 = 10_000;
const NEW_ADDRESS_WEIGHT: usize = 4;
const THRESHOLD: usize = 3 * NEW_ADDRESS_WEIGHT;
/// The requests of a closed browser tab end together, and count once.
const SAME_DEPARTURE_MS: u64 = 200;
/// Overload lasts this long after its latest evidence.
const HOLD_MS: u64 = 5_000;
/// Rejected clients cannot leave. Those of one address prolong an overload only for this long,
/// because they may be one patient script.
const MAX_UNCONFIRMED_MS: u64 = 60_000;

#[derive(Default)]
pub struct Departures {
    recent: VecDeque<(u64, IpAddr)>,
    confirmed_ms: u64,
    pub until_ms: u64,
}

impl Departures {
    pub fn is_overloaded(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }

    /// Starts or prolongs an overload.
    pub fn confirm(&mut self, now_ms: u64) {
        (self.confirmed_ms, self.until_ms) = (now_ms, now_ms + HOLD_MS);
    }

    pub fn left(&mut self, client: IpAddr, now_ms: u64) {
        let addresses = self.record(client, now_ms);
        if addresses * (NEW_ADDRESS_WEIGHT - 1) + self.recent.len() >= THRESHOLD {
            self.confirm(now_ms);
        }
    }

    pub fn rejected(&mut self, client: IpAddr, now_ms: u64) {
        if !self.is_overloaded(now_ms) {
            return;
        }
        if self.record(client, now_ms) * NEW_ADDRESS_WEIGHT >= THRESHOLD {
            self.confirm(now_ms);
        } else if now_ms < self.confirmed_ms + MAX_UNCONFIRMED_MS {
            self.until_ms = now_ms + HOLD_MS;
        }
    }

    /// Returns the number of addresses among the recent clients.
    fn record(&mut self, client: IpAddr, now_ms: u64) -> usize {
        self.recent.retain(|(at_ms, _)| now_ms < at_ms + PERIOD_MS);
        if !self.recent.iter().any(|it| it.1 == client && now_ms < it.0 + SAME_DEPARTURE_MS) {
            self.recent.truncate(THRESHOLD - 1);
            self.recent.push_front((now_ms, client));
        }
        let is_first = |(index, it): &(usize, &(u64, IpAddr))| {
            !self.recent.iter().take(*index).any(|earlier| earlier.1 == it.1)
        };
        self.recent.iter().enumerate().filter(is_first).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(departures: impl IntoIterator<Item = (u8, u64)>) -> bool {
        let (mut all, mut now_ms) = (Departures::default(), 0);
        for (address, at_ms) in departures {
            all.left(IpAddr::from([192, 0, 2, address]), at_ms);
            now_ms = at_ms;
        }
        all.is_overloaded(now_ms)
    }

    #[test]
    fn several_clients_must_leave() {
        assert!(after([(1, 0), (2, 0), (3, 9_000)]));
        assert!(!after([(1, 0), (2, 0), (3, 11_000)]));
        assert!(!after((0..100).map(|at_ms| (1, at_ms))), "one closed tab");
        assert!(after((0..9).map(|second| (1, second * 1_000))), "a shared address");
    }

    #[test]
    fn rejecting_one_script_does_not_sustain_an_overload() {
        let mut all = Departures::default();
        all.confirm(0);
        (0..70).for_each(|second| all.rejected(IpAddr::from([192, 0, 2, 1]), second * 1_000));
        assert!(!all.is_overloaded(69_000));
    }
}
