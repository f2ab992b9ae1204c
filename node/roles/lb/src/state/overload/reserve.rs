//! Admits held requests beyond the window, as long as the traffic is usual.
//!
//! A crowd raises the arrival rate, and an outside API that slows down does not. The reserve is a
//! token bucket that fills a little faster than requests usually arrive.

/// The time constants of the usual rate, and of the current one.
const USUAL_MS: f64 = 60_000.0;
const CURRENT_MS: f64 = 1_000.0;
/// The bucket fills in this time.
const CAPACITY_MS: f64 = 5_000.0;
/// The bucket's rate as a multiple of the usual one. Faster arrivals are a crowd.
const MARGIN: f64 = 1.5;
/// The longest time between two tokens.
const MAX_GAP_MS: f64 = 10_000.0;
/// While no token is taken, the rates are compared at most this often.
const CHECK_INTERVAL_MS: u64 = 10;

/// A count of requests that decays.
#[derive(Clone, Copy, Default)]
pub struct Count {
    sum: f64,
    at_ms: u64,
}

impl Count {
    fn get(&self, now_ms: u64, memory_ms: f64) -> f64 {
        self.sum * (-(now_ms.saturating_sub(self.at_ms) as f64) / memory_ms).exp()
    }

    fn add(&mut self, now_ms: u64, memory_ms: f64) {
        *self = Self { sum: self.get(now_ms, memory_ms) + 1.0, at_ms: now_ms };
    }
}

#[derive(Default)]
pub struct Reserve {
    /// The clock of the routes' counts. It runs only while the traffic is usual.
    usual_ms: u64,
    counted_ms: Option<u64>,
    queued: Count,
    /// When the next token is due, and the time between two.
    due_ms: f64,
    gap_ms: f64,
    next_check_ms: u64,
}

impl Reserve {
    /// Adds a request to its route's count. Unless it `is_usual`, the clock stands still.
    pub fn count(&mut self, route: &mut Count, is_usual: bool, now_ms: u64) {
        let last_ms = self.counted_ms.unwrap_or(now_ms);
        self.counted_ms = Some(last_ms.max(now_ms));
        if is_usual {
            self.usual_ms += now_ms.saturating_sub(last_ms);
            route.add(self.usual_ms, USUAL_MS);
        }
    }

    pub fn count_queued(&mut self, now_ms: u64) {
        self.queued.add(now_ms, CURRENT_MS);
    }

    /// A crowd has no tokens. `routes` are the counts of the routes that the window limits.
    pub fn has_token(&mut self, routes: impl Iterator<Item = Count>, now_ms: u64) -> bool {
        if self.due_ms > now_ms as f64 || now_ms < self.next_check_ms {
            return false;
        }
        // The elapsed time, decayed like the counts.
        let period_ms = USUAL_MS * -(-(self.usual_ms as f64) / USUAL_MS).exp_m1();
        let requests: f64 = routes.map(|it| it.get(self.usual_ms, USUAL_MS)).sum();
        let rate = (MARGIN * requests / period_ms.max(CURRENT_MS)).max(1.0 / MAX_GAP_MS);
        (self.gap_ms, self.next_check_ms) = (1.0 / rate, now_ms + CHECK_INTERVAL_MS);
        self.queued.get(now_ms, CURRENT_MS) < rate * CURRENT_MS + 1.0
    }

    pub fn take_token(&mut self, now_ms: u64) {
        self.due_ms = self.due_ms.max(now_ms as f64 - CAPACITY_MS) + self.gap_ms;
        self.next_check_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tokens of ten seconds, after two minutes of ten requests a second over some routes.
    fn tokens(routes: usize, arrival_gap_ms: u64) -> usize {
        let (mut reserve, mut counts) = (Reserve::default(), vec![Count::default(); routes]);
        for step in 0..1_200 {
            reserve.count(&mut counts[step % routes], true, step as u64 * 100);
        }
        let is_admitted = |now_ms: &u64| {
            if now_ms.is_multiple_of(arrival_gap_ms) {
                reserve.count(&mut counts[0], false, *now_ms);
                reserve.count_queued(*now_ms);
            }
            let has_token =
                *now_ms >= 122_000 && reserve.has_token(counts.iter().copied(), *now_ms);
            if has_token {
                reserve.take_token(*now_ms);
            }
            has_token
        };
        (120_000..132_000).filter(is_admitted).count()
    }

    #[test]
    fn usual_traffic_gets_its_rate_and_a_crowd_gets_nothing() {
        for routes in [1, 256] {
            let usual = tokens(routes, 100);
            assert!((220..=230).contains(&usual), "15 a second, and a full bucket: {usual}");
            assert_eq!(tokens(routes, 40), 0);
        }
    }
}
