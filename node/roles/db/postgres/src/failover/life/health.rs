//! Decides when restarting a replica's server no longer helps and the replica is rebuilt.

use std::time::{Duration, Instant};

/// Exits in a row, without streaming in between, that lead to a rebuild. Each such rebuild that
/// does not help quadruples the number.
const MAX_EXITS: u32 = 3;
/// The first stall restarts the server; the second without progress in between rebuilds it.
const MAX_STALLS: u32 = 2;
/// Each stall doubles the timeout, so that slow work is eventually allowed to finish.
const MAX_DOUBLINGS: u32 = 6;
/// A rebuild fails if its source is damaged too. Without a pause, the two would take turns.
const DAMAGE_BACKOFF: Duration = Duration::from_secs(600);

/// The recent failures of one replica.
#[derive(Debug)]
pub struct Health {
    base_timeout: Duration,
    doublings: u32,
    exits: u32,
    max_exits: u32,
    stalls: u32,
    /// The highest position that the current data directory has replayed.
    replayed: Option<u64>,
    needs_rebuild: bool,
    failed_rebuild: Option<Instant>,
}

impl Health {
    pub fn new(base_timeout: Duration) -> Self {
        Self {
            base_timeout,
            doublings: 0,
            exits: 0,
            max_exits: MAX_EXITS,
            stalls: 0,
            replayed: None,
            needs_rebuild: false,
            failed_rebuild: None,
        }
    }

    /// How long replay may make no progress.
    pub fn timeout(&self) -> Duration {
        self.base_timeout * (1 << self.doublings)
    }

    pub fn needs_rebuild(&self) -> bool {
        self.needs_rebuild
    }

    pub fn request_rebuild(&mut self) {
        self.needs_rebuild = true;
    }

    pub fn rebuild_failed(&mut self) {
        self.failed_rebuild = Some(Instant::now());
    }

    pub fn may_repair_damage(&self) -> bool {
        self.failed_rebuild.is_none_or(|at| at.elapsed() > DAMAGE_BACKOFF)
    }

    /// The server exited or did not start.
    pub fn exited(&mut self) {
        self.exits += 1;
        if self.exits >= self.max_exits {
            self.max_exits = self.max_exits.saturating_mul(4);
            self.request_rebuild();
        }
    }

    /// The server made no progress within the timeout.
    pub fn stalled(&mut self) {
        self.extend_timeout();
        self.stalls += 1;
        if self.stalls >= MAX_STALLS {
            self.request_rebuild();
        }
    }

    pub fn extend_timeout(&mut self) {
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
    }

    /// Records a sample of a server that accepts connections.
    pub fn observe(&mut self, position: u64, is_streaming: bool) {
        if is_streaming {
            (self.exits, self.max_exits) = (0, MAX_EXITS);
        }
        // A replica with diverged WAL also streams for moments, so only replay clears a stall.
        if self.replayed.is_some_and(|before| position > before) {
            (self.stalls, self.doublings) = (0, 0);
        }
        self.replayed = self.replayed.max(Some(position));
    }

    /// Forgets the failures of the data directory, which was replaced or gets another chance.
    pub fn reset(&mut self) {
        (self.exits, self.stalls, self.replayed, self.needs_rebuild) = (0, 0, None, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn only_a_second_stall_at_the_same_position_rebuilds() {
        let mut health = Health::new(TIMEOUT);
        health.observe(100, true);
        health.stalled();
        health.observe(101, true);
        health.stalled();
        assert_eq!((health.needs_rebuild(), health.timeout()), (false, TIMEOUT * 2));
        // After a restart the server replays the same WAL again.
        health.observe(90, false);
        health.observe(101, true);
        health.stalled();
        assert!(health.needs_rebuild());
    }

    #[test]
    fn a_rebuild_that_does_not_stop_the_exits_is_repeated_less_often() {
        let mut health = Health::new(TIMEOUT);
        for expected in [3, 12, 48] {
            for _ in 0..expected {
                assert!(!health.needs_rebuild());
                health.exited();
            }
            assert!(health.needs_rebuild());
            health.reset();
        }
    }
}
