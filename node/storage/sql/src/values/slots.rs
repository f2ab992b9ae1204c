//! Slots, and sets of them.

use std::fmt;
use std::str::FromStr;

use rusqlite::types::ValueRef;

use crate::values::hash::hash as hash_of_bytes;

/// How many there are.
pub const SLOTS: u16 = 16_384;

/// The slot of a stored value of a key; none for NULL and for what no key can be.
pub(crate) fn slot_of(value: ValueRef<'_>) -> Option<u16> {
    let hash = match value {
        ValueRef::Integer(number) => hash_of_bytes(&number.to_be_bytes()),
        ValueRef::Text(text) => hash_of_bytes(text),
        ValueRef::Null | ValueRef::Real(_) | ValueRef::Blob(_) => return None,
    };
    Some((hash % u32::from(SLOTS)) as u16)
}

/// The slot of a composite key, from the slot of its leading columns and the next column's value.
pub(crate) fn combined_slot(leading: u16, value: ValueRef<'_>) -> Option<u16> {
    let mut bytes = leading.to_be_bytes().to_vec();
    match value {
        ValueRef::Integer(number) => bytes.extend(number.to_be_bytes()),
        ValueRef::Text(text) => bytes.extend(text),
        ValueRef::Null | ValueRef::Real(_) | ValueRef::Blob(_) => return None,
    }
    slot_of(ValueRef::Text(&bytes))
}

/// A set of slots. As text: `0-4095 8192`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SlotSet(Vec<(u16, u16)>);

impl SlotSet {
    pub fn all() -> Self {
        Self(vec![(0, SLOTS - 1)])
    }

    /// Ranges with both ends, in order, none beside another.
    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.0
    }

    pub fn contains(&self, slot: u16) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= slot);
        after > 0 && self.0[after - 1].1 >= slot
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|(first, last)| usize::from(last - first) + 1).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, first: u16, last: u16) {
        self.remove(first, last);
        let at = self.0.partition_point(|(other, _)| *other < first);
        self.0.insert(at, (first, last));
        self.join();
    }

    /// Makes one of ranges that touch.
    fn join(&mut self) {
        self.0.dedup_by(|next, range| {
            let touches = range.1 + 1 >= next.0;
            if touches {
                range.1 = range.1.max(next.1);
            }
            touches
        });
    }

    pub fn remove(&mut self, first: u16, last: u16) {
        let rest = |&(from, to): &(u16, u16)| {
            let before = (from < first).then(|| (from, to.min(first.saturating_sub(1))));
            let after = (to > last).then(|| (from.max(last + 1), to));
            before.into_iter().chain(after)
        };
        self.0 = self.0.iter().flat_map(rest).collect();
    }

    /// Those that are in both.
    pub fn common(&self, other: &SlotSet) -> SlotSet {
        let (mut common, mut ours, mut theirs) = (Vec::new(), &self.0[..], &other.0[..]);
        while let ([one, more @ ..], [two, rest @ ..]) = (ours, theirs) {
            let (first, last) = (one.0.max(two.0), one.1.min(two.1));
            if first <= last {
                common.push((first, last));
            }
            if one.1 < two.1 { ours = more } else { theirs = rest }
        }
        SlotSet(common)
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.0.iter().enumerate() {
            let space = if index == 0 { "" } else { " " };
            match first == last {
                true => write!(f, "{space}{first}")?,
                false => write!(f, "{space}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for SlotSet {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut ranges = Vec::new();
        for range in text.split_whitespace() {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (first.parse().map_err(|_| ())?, last.parse().map_err(|_| ())?);
            if first > last || last >= SLOTS {
                return Err(());
            }
            ranges.push((first, last));
        }
        ranges.sort_unstable();
        let mut set = SlotSet(ranges);
        set.join();
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_of_slots_is_a_set(
            changes in prop::collection::vec((any::<bool>(), 0u16..40, 0u16..10), 0..30),
        ) {
            let (mut set, mut model) = (SlotSet::default(), BTreeSet::new());
            for (adds, first, more) in changes {
                let last = first + more;
                if adds {
                    set.insert(first, last);
                    model.extend(first..=last);
                } else {
                    set.remove(first, last);
                    model.retain(|slot| !(first..=last).contains(slot));
                }
                prop_assert!((0..60).all(|slot| set.contains(slot) == model.contains(&slot)));
                prop_assert_eq!(set.len(), model.len());
                prop_assert!(set.0.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0));
                prop_assert_eq!(set.to_string().parse::<SlotSet>(), Ok(set.clone()));
                let mut half = SlotSet::default();
                half.insert(0, 20);
                let common = set.common(&half);
                prop_assert!((0..60).all(|it| common.contains(it) == (it <= 20 && set.contains(it))));
            }
        }
    }

    #[test]
    fn keys_have_the_slots_that_they_always_had() {
        let slots = [1i64, 2, 42, -7].map(|key| slot_of(ValueRef::Integer(key)).unwrap());
        assert_eq!(slots, SLOTS_OF_NUMBERS);
        assert_eq!(slot_of(ValueRef::Text(b"anna")), Some(SLOT_OF_ANNA));
        assert_eq!(slot_of(ValueRef::Null), None);
    }

    const SLOTS_OF_NUMBERS: [u16; 4] = [8880, 16_227, 16_335, 160];
    const SLOT_OF_ANNA: u16 = 14_398;
}
