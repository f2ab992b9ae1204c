//! Which keys are asked for, while somebody wants to know.

use std::collections::HashMap;

/// A key by itself, with its database.
pub type OwnKey = (u8, Box<[u8]>);

/// For how many milliseconds commands are counted at most.
const LONGEST: u64 = 60_000;
/// Keys that are counted.
const MOST: usize = 100_000;

/// See the [module](self).
#[derive(Default)]
pub struct Counts {
    keys: Option<HashMap<OwnKey, u32>>,
    until: u64,
}

impl Counts {
    #[inline]
    pub fn are_on(&self) -> bool {
        self.keys.is_some()
    }

    /// Counts from now on, if nobody had it begun already.
    pub fn begin(&mut self, now: u64) {
        self.until = now + LONGEST;
        self.keys.get_or_insert_default();
    }

    /// Notes what a command is about.
    pub fn add<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>, database: u8, now: u64) {
        let Some(keys) = &mut self.keys else { return };
        if now > self.until {
            // Nobody has come back for them.
            self.keys = None;
            return;
        }
        for name in names {
            let key = (database, name.into());
            if keys.len() < MOST || keys.contains_key(&key) {
                *keys.entry(key).or_default() += 1;
            }
        }
    }

    /// The keys that most commands were about, and how many all were.
    pub fn end(&mut self, most: usize) -> (Vec<(OwnKey, u32)>, u64) {
        let keys = self.keys.take().unwrap_or_default();
        let all = keys.values().map(|count| u64::from(*count)).sum();
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by(|left, right| right.1.cmp(&left.1).then_with(|| left.0.cmp(&right.0)));
        keys.truncate(most);
        (keys, all)
    }
}
