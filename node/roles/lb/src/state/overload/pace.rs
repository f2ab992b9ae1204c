//! The usual request rate of a route, as a token bucket.

/// The time constant of the rate.
const MEMORY_MS: f64 = 60_000.0;
/// Unused tokens last this long.
const BURST_MS: f64 = 1_000.0;
/// The longest time between two tokens.
const MAX_GAP_MS: f64 = 10_000.0;

#[derive(Clone, Copy)]
pub struct Pace {
    /// Decaying sums of the requests and the time.
    requests: f64,
    elapsed_ms: f64,
    counted_ms: u64,
    due_ms: f64,
}

impl Pace {
    pub fn new(now_ms: u64) -> Self {
        Self { requests: 0.0, elapsed_ms: BURST_MS, counted_ms: now_ms, due_ms: 0.0 }
    }

    /// Records a request. Unless it `is_usual`, neither it nor the time before it counts.
    pub fn count(&mut self, is_usual: bool, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.counted_ms) as f64;
        self.counted_ms = self.counted_ms.max(now_ms);
        if is_usual {
            let kept = (-elapsed_ms / MEMORY_MS).exp();
            self.requests = self.requests * kept + 1.0;
            self.elapsed_ms = self.elapsed_ms * kept + elapsed_ms;
        }
    }

    pub fn is_due(&self, now_ms: u64) -> bool {
        self.due_ms <= now_ms as f64
    }

    /// Takes a token. Requests beyond the rate leave no debt.
    pub fn take(&mut self, now_ms: u64) {
        let (now_ms, gap_ms) = (now_ms as f64, (self.elapsed_ms / self.requests).min(MAX_GAP_MS));
        self.due_ms = self.due_ms.clamp(now_ms - BURST_MS, now_ms) + gap_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowd_gets_the_rate_from_before_it() {
        let mut pace = Pace::new(0);
        (1..=1_200).for_each(|step| pace.count(true, step * 100));
        let mut admitted = 0;
        for now_ms in 120_000..130_000 {
            pace.count(false, now_ms);
            if pace.is_due(now_ms) {
                pace.take(now_ms);
                admitted += 1;
            }
        }
        assert!((105..=115).contains(&admitted), "ten a second, and one burst: {admitted}");
    }
}
