//! Which entries expire when, so that those that nobody asks for go as well.
//!
//! One number an entry: when, in units of a quarter of a second, and the tag of its key. Two
//! entries may share one; the second is then noticed when somebody asks for it, or evicted.

use std::collections::BTreeSet;

/// Milliseconds in a unit.
const UNIT: u64 = 256;
/// What an entry takes in a tree, with what the allocator cannot give to anybody else: nodes
/// come and go one by one.
const BYTES: usize = 21;

pub struct Expiries {
    /// Units are counted from here on.
    pub since: u64,
    all: BTreeSet<u64>,
}

impl Expiries {
    pub fn new(now: u64) -> Self {
        Self { since: now, all: BTreeSet::new() }
    }

    pub fn bytes(&self) -> usize {
        self.all.len() * BYTES
    }

    fn entry(&self, expires: u64, tag: u32) -> u64 {
        let unit = (expires.saturating_sub(self.since) / UNIT).min(u64::from(u32::MAX));
        unit << 32 | u64::from(tag)
    }

    /// An entry expires at another time than before. 0 means never.
    pub fn change(&mut self, tag: u32, before: u64, now: u64) {
        let (old, new) = (self.entry(before, tag), self.entry(now, tag));
        if before != 0 && now != 0 && old == new {
            return;
        }
        if before != 0 {
            self.all.remove(&old);
        }
        if now != 0 {
            self.all.insert(new);
        }
    }

    /// The tag of the entry that expires first.
    pub fn first(&self) -> Option<u32> {
        self.all.first().map(|entry| *entry as u32)
    }

    /// The tag of an entry that has expired, which is forgotten here.
    pub fn pop_due(&mut self, now: u64) -> Option<u32> {
        let first = *self.all.first()?;
        // All of its unit has passed.
        let is_due = first >> 32 < now.saturating_sub(self.since) / UNIT;
        is_due.then(|| {
            self.all.pop_first();
            first as u32
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_due_comes_in_order_and_what_was_changed_comes_when_it_is_due_now() {
        let mut expiries = Expiries::new(1_000_000);
        expiries.change(1, 0, 1_005_000);
        expiries.change(2, 0, 1_002_000);
        expiries.change(3, 0, 1_003_000);
        expiries.change(3, 1_003_000, 1_900_000);
        assert_eq!(expiries.pop_due(1_001_000), None);
        assert_eq!(expiries.pop_due(1_006_000), Some(2));
        assert_eq!(expiries.pop_due(1_006_000), Some(1));
        assert_eq!(expiries.pop_due(1_006_000), None);
        expiries.change(3, 1_900_000, 0);
        assert_eq!(expiries.bytes(), 0);
    }
}
