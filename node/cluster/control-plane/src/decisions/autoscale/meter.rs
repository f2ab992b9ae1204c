//! Counters that other nodes keep, as what was added to them since the last look.

use std::collections::BTreeMap;

use rung_proto::NodeId;

/// Who counts, and since when: one that begins anew begins at zero.
pub type Source = (NodeId, u64);

#[derive(Clone, Debug)]
pub struct Meter<const N: usize> {
    last: BTreeMap<Source, [u64; N]>,
}

impl<const N: usize> Default for Meter<N> {
    fn default() -> Self {
        Self { last: BTreeMap::new() }
    }
}

impl<const N: usize> Meter<N> {
    /// What all sources together have added. One that was not there at the last look
    /// adds nothing yet: nobody knows when it counted what it has.
    pub fn added(&mut self, told: impl Iterator<Item = (Source, [u64; N])>) -> [u64; N] {
        let mut sum = [0_u64; N];
        let mut next = BTreeMap::new();
        for (source, counters) in told {
            let before = self.last.get(&source).unwrap_or(&counters);
            for ((sum, now), before) in sum.iter_mut().zip(counters).zip(before) {
                *sum = sum.saturating_add(now.saturating_sub(*before));
            }
            next.insert(source, counters);
        }
        self.last = next;
        sum
    }
}

/// What is left of a sum that forgets, after `passed` of a time that it remembers for.
pub fn kept(passed: f64, remembers: f64) -> f64 {
    (-passed / remembers).exp()
}
