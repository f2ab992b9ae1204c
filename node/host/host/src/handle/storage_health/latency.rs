//! Decides from the log's sync times whether this node isolates itself, and when it returns.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) use crate::cluster::protocol::Symptom;

/// Time is counted in samples, so that a pause of the process adds nothing.
pub(super) const SAMPLE: Duration = Duration::from_millis(250);
const STALL: Duration = Duration::from_secs(2);
/// After this, a stalled node is isolated even if something has no other replica.
const LONG_STALL: Duration = Duration::from_secs(20);
const SLOW_SYNC: Duration = Duration::from_millis(250);
const SLOW_PERIOD: Duration = Duration::from_secs(10);
/// How much faster the peers must be.
const PEER_FACTOR: u32 = 10;
/// How long the disk must be healthy before the node returns.
const RECOVERY: Duration = Duration::from_secs(5);
/// How long it must be healthy before it gets primaries again. This quadruples with each relapse.
const PROBATION: (Duration, Duration) = (RECOVERY, Duration::from_secs(600));

/// A peer's response to a symptom.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Comparison {
    /// The peer's own recent peak.
    pub latency: Duration,
    /// Something would be unavailable without the sender.
    pub is_needed: bool,
}

#[derive(Default)]
pub(super) struct Latency {
    last_sync: Duration,
    waited: Duration,
    slow_for: Duration,
    healthy_for: Duration,
    /// It halves in about 17 s.
    pub peak: Duration,
    probation: Duration,
    probation_left: Option<Duration>,
    pub is_isolated: bool,
}

impl Latency {
    /// `synced` is the mean time of the syncs since the last sample, if there were any.
    pub fn sample(&mut self, synced: Option<Duration>, is_waiting: bool) {
        let is_stuck = synced.is_none() && is_waiting;
        self.waited = if is_stuck { self.waited + SAMPLE } else { Duration::ZERO };
        self.last_sync = synced.unwrap_or(self.last_sync);
        let current = self.last_sync.max(self.waited);
        self.peak = current.max(self.peak * 99 / 100);
        (self.slow_for, self.healthy_for) = match current >= SLOW_SYNC {
            true => (self.slow_for + SAMPLE, Duration::ZERO),
            false => (Duration::ZERO, self.healthy_for + SAMPLE),
        };
        self.is_isolated &= self.healthy_for < RECOVERY;
        if current < SLOW_SYNC {
            self.probation_left = self.probation_left.and_then(|left| left.checked_sub(SAMPLE));
        }
        if self.healthy_for > PROBATION.1 {
            self.probation = Duration::ZERO;
        }
    }

    pub fn is_healthy(&self) -> bool {
        self.healthy_for >= RECOVERY && self.probation_left.is_none()
    }

    /// The rest of the probation of a node that has returned.
    pub fn probation(&self) -> Option<Duration> {
        let left = self.probation_left.filter(|_| !self.is_isolated)?;
        (!left.is_zero()).then_some(left)
    }

    /// `allowance` is the delay that a lack of CPU time explains.
    pub fn symptom(&self, allowance: Duration) -> Option<Symptom> {
        if self.waited >= STALL + allowance {
            Some(Symptom::Stalled(self.waited))
        } else if self.slow_for >= SLOW_PERIOD && self.last_sync >= SLOW_SYNC + allowance {
            Some(Symptom::Slow(self.last_sync))
        } else {
            self.is_isolated.then_some(Symptom::Recovering(RECOVERY))
        }
    }

    pub fn compare(&mut self, peers: &[Comparison]) {
        let current = self.last_sync.max(self.waited);
        let is_needed = peers.iter().any(|it| it.is_needed);
        let faster = peers.iter().filter(|it| it.latency * PEER_FACTOR <= current).count();
        if self.is_isolated {
            // A slow replica is better than no majority.
            self.is_isolated = !is_needed || self.waited >= STALL;
        } else if current >= SLOW_SYNC
            && faster >= 2.max(peers.len() / 2 + 1)
            && (!is_needed || self.waited >= LONG_STALL)
        {
            self.is_isolated = true;
            self.probation = (self.probation * 4).clamp(PROBATION.0, PROBATION.1);
            self.probation_left = Some(self.probation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Comparison = Comparison { latency: Duration::from_millis(5), is_needed: false };

    /// The seconds until the node's isolation begins or ends.
    fn until_change(disk: &mut Latency, sync_ms: Option<u64>, peers: &[Comparison]) -> Option<u64> {
        let before = disk.is_isolated;
        let samples = (1..=4000).find(|_| {
            disk.sample(sync_ms.map(Duration::from_millis), true);
            if disk.symptom(Duration::ZERO).is_some() {
                disk.compare(peers);
            }
            disk.is_isolated != before
        });
        samples.map(|count| (SAMPLE * count).as_secs())
    }

    #[test]
    fn only_a_disk_that_is_far_slower_than_two_peers_is_isolated() {
        let slow = Comparison { latency: Duration::from_millis(300), ..FAST };
        let needed = Comparison { is_needed: true, ..FAST };
        for (sync_ms, peers, expected) in [
            (None, &[FAST, FAST][..], Some(2)),
            (Some(500), &[FAST, FAST], Some(10)),
            (Some(200), &[FAST, FAST], None),
            (Some(2000), &[FAST, slow], None),
            (None, &[FAST], None),
            (None, &[FAST, needed], Some(20)),
            (Some(500), &[FAST, needed], None),
        ] {
            assert_eq!(
                until_change(&mut Latency::default(), sync_ms, peers),
                expected,
                "{sync_ms:?}"
            );
        }
    }

    #[test]
    fn each_relapse_extends_the_probation_but_not_the_isolation() {
        let mut disk = Latency::default();
        for probation in [5, 20, 80, 320, 600, 600] {
            until_change(&mut disk, None, &[FAST, FAST]).unwrap();
            assert_eq!(until_change(&mut disk, Some(1), &[FAST, FAST]), Some(5));
            assert_eq!(disk.probation().map_or(0, |left| left.as_secs()), probation - 5);
        }
        until_change(&mut disk, None, &[FAST, FAST]).unwrap();
        let needed = Comparison { is_needed: true, ..FAST };
        assert_eq!(until_change(&mut disk, Some(500), &[needed]), Some(0));
    }
}
