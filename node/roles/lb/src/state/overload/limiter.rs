//! Derives the concurrency limit of one instance from probes.
//!
//! A probe waits for a worker as a request would. The requests that were sent before it and are
//! still open when it returns all have a worker, however long they take. Their number is the
//! concurrency that the instance can use. The latency of requests is ignored, because it cannot
//! distinguish overload from a long poll or a slow outside API.

use std::time::Duration;

/// The limit of a new instance. It is low because excess requests cannot be taken back.
pub const INITIAL_LIMIT: usize = 4;
/// How long a request may wait inside an instance. Some waiting keeps its workers busy.
pub const TARGET_DELAY: Duration = Duration::from_millis(100);
/// A limit that was not needed for this long is lowered, because the mix of routes may change.
const EXPIRY: Duration = Duration::from_secs(10);
const MAX_IGNORED: u64 = 4;

/// The state of a probe.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The requests that had no response when the probe was sent.
    pub ahead: usize,
    /// The responses since then.
    pub finished: usize,
    pub elapsed: Duration,
    /// The round-trip time to the instance's node.
    pub rtt: Duration,
}

impl Reading {
    /// The requests that have a worker, the probe's worker, and enough for [`TARGET_DELAY`].
    fn usable(&self) -> usize {
        let share = (self.rtt + TARGET_DELAY).div_duration_f64(self.elapsed).min(1.0);
        let spare = (self.finished as f64 * share).round() as usize;
        self.ahead.saturating_sub(self.finished) + 1 + spare
    }
}

#[derive(Clone, Debug)]
pub struct Limiter {
    limit: usize,
    /// The limit when the current probe started.
    previous: usize,
    /// When at least half of the limit was last in use.
    needed: Duration,
    is_congested: bool,
    has_returned: bool,
    /// The probes that were overtaken.
    ignored: u64,
}

impl Default for Limiter {
    fn default() -> Self {
        let (limit, needed) = (INITIAL_LIMIT, Duration::ZERO);
        Self {
            limit,
            previous: limit,
            needed,
            is_congested: false,
            has_returned: false,
            ignored: 0,
        }
    }
}

impl Limiter {
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Whether the latest probe waited longer than [`TARGET_DELAY`].
    pub fn is_congested(&self) -> bool {
        self.is_congested
    }

    /// Whether the instance ignores probes, so that it has no limit.
    pub fn is_disabled(&self) -> bool {
        self.limit == usize::MAX
    }

    /// Starts a probe while `in_use` slots are taken. `now` is on any monotonic clock.
    pub fn start(&mut self, in_use: usize, now: Duration) {
        if in_use * 2 >= self.limit {
            self.needed = now;
        } else if now.saturating_sub(self.needed) >= EXPIRY {
            self.limit = self.limit.min(INITIAL_LIMIT.max(in_use * 2));
        }
        self.previous = self.limit;
    }

    /// A later request has been answered, so the probe waits for one blocked process of several.
    /// A server that never closes a probe cannot be measured.
    pub fn overtaken(&mut self) {
        self.ignored += 1;
        self.is_congested = false;
        let is_measurable = self.has_returned || self.ignored < MAX_IGNORED;
        self.limit = if is_measurable { self.previous } else { usize::MAX };
    }

    /// The probe is still waiting. The limit falls as the backlog ahead of it drains.
    pub fn pending(&mut self, reading: Reading) {
        if reading.elapsed > reading.rtt + TARGET_DELAY {
            self.is_congested = true;
            self.limit = self.limit.min(reading.usable());
        }
    }

    /// The probe has returned.
    pub fn returned(&mut self, reading: Reading) {
        let Reading { ahead, elapsed, rtt, .. } = reading;
        let delay = elapsed.saturating_sub(rtt);
        (self.has_returned, self.is_congested) = (true, delay > TARGET_DELAY);
        self.limit = match self.is_congested {
            true => reading.usable(),
            false if delay <= TARGET_DELAY / 4 + rtt / 4 => self.limit.max(ahead * 2),
            false => self.limit.max(ahead + 1 + ahead / 4),
        };
    }
}

#[cfg(test)]
mod tests;
