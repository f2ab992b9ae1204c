//! What the copies of a database have agreed on: who led it, and from which place of its
//! history on. Pure: the same entries in the same order give the same ledger everywhere.

use std::fmt::Write;

use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

pub use crate::server::place::Place;

/// Terms that are remembered. A copy of an older one is made anew.
const MAX_TERMS: usize = 256;

/// The time of one primary.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Term {
    /// They rise by one.
    pub number: u64,
    pub node: NodeId,
    /// What it writes is on this timeline, which no other node ever gets.
    pub timeline: u32,
    /// What the copy had when it was appointed.
    pub from: Place,
    /// Where the timeline begins, once it has.
    pub fork: Option<u64>,
}

/// A change of the ledger.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// A majority takes nothing any more from earlier primaries, and this copy has the most
    /// of them.
    Appoint { number: u64, node: NodeId, from: Place },
    /// The one that was appointed last has the most itself, and goes on.
    Keep { number: u64 },
    /// The appointed one has been promoted.
    Began { number: u64, fork: u64 },
    /// A new group goes on from what a former one had agreed on.
    Resume { ledger: Ledger },
}

/// The terms, the last one last.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    terms: Vec<Term>,
}

impl Ledger {
    /// The ledger of a restored database, whose history begins on `timeline`.
    pub(crate) fn starting_on(node: NodeId, timeline: u32) -> Self {
        let first = Term { number: 1, node, timeline, from: Place::default(), fork: Some(0) };
        Self { terms: vec![first] }
    }

    /// The newest term.
    pub fn current(&self) -> Option<&Term> {
        self.terms.last()
    }

    /// Applies an entry, and says whether it was in time: another one may have come first.
    pub fn apply(&mut self, entry: &Entry) -> bool {
        let last = self.terms.last();
        let next = last.map_or(1, |term| term.number + 1);
        let term = match entry {
            Entry::Appoint { number, node, from } if *number == next => {
                let highest = self.terms.iter().map(|term| term.timeline).max().unwrap_or(0);
                // The first one has made the database and has nothing to begin from.
                let fork = last.is_none().then_some(0);
                Term { number: next, node: *node, timeline: highest + 1, from: *from, fork }
            }
            Entry::Keep { number } if *number == next => match last {
                Some(term) => Term { number: next, ..term.clone() },
                None => return false,
            },
            Entry::Began { number, fork } => {
                let begun = self.terms.last_mut();
                let Some(term) = begun.filter(|term| term.number == *number) else { return false };
                return *term.fork.get_or_insert(*fork) == *fork;
            }
            Entry::Resume { ledger } if last.is_none() => {
                *self = ledger.clone();
                return true;
            }
            _ => return false,
        };
        self.terms.push(term);
        let surplus = self.terms.len().saturating_sub(MAX_TERMS);
        self.terms.drain(..surplus);
        true
    }

    fn of(&self, timeline: u32) -> Option<&Term> {
        self.terms.iter().find(|term| term.timeline == timeline && term.fork.is_some())
    }

    /// The terms from whose timelines a timeline comes, the last one first, each with the
    /// term that went on from it.
    fn ancestors(&self, timeline: u32) -> impl Iterator<Item = &Term> {
        std::iter::successors(self.of(timeline), |term| self.of(term.from.timeline))
    }

    /// Whether a copy has nothing that the current primary lacks: it can follow as it is.
    pub fn may_follow(&self, copy: Place) -> bool {
        let Some(current) = self.current().filter(|term| term.fork.is_some()) else { return false };
        copy.timeline == current.timeline
            || self.ancestors(current.timeline).any(|term| {
                term.from.timeline == copy.timeline && copy.position <= term.from.position
            })
    }

    /// What a copy has that other copies can have too, and whether it could lead: what was
    /// written on a timeline that never began is in nobody's history but its own.
    pub fn shared(&self, copy: Place) -> (Place, bool) {
        if self.of(copy.timeline).is_some() {
            return (copy, true);
        }
        let appointed = self.terms.iter().find(|term| term.timeline == copy.timeline);
        (appointed.map_or_else(Place::default, |term| term.from), false)
    }

    /// What a copy has that a new generation can begin from; nothing if it cannot lead.
    pub fn has(&self, node: NodeId, copy: Place) -> Place {
        let was_promoted =
            |term: &Term| (term.node, term.timeline, term.fork) == (node, copy.timeline, None);
        match self.shared(copy) {
            (place, true) => place,
            // It goes on with what it had begun.
            (place, false) if self.current().is_some_and(was_promoted) => place,
            _ => Place::default(),
        }
    }

    /// What PostgreSQL's history file of a timeline has to say that began at `fork` after
    /// `from`.
    pub fn history(&self, from: Place, fork: u64) -> String {
        let mut lines = vec![(from.timeline, fork)];
        for term in self.ancestors(from.timeline).filter(|term| term.from.timeline > 0) {
            lines.push((term.from.timeline, term.fork.unwrap_or_default()));
        }
        let mut text = String::new();
        for (timeline, end) in lines.into_iter().rev() {
            let (high, low) = (end >> 32, end & 0xffff_ffff);
            let _ = writeln!(text, "{timeline}\t{high:X}/{low:X}\tappointed");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn place(timeline: u32, position: u64) -> Place {
        Place { timeline, position }
    }

    fn ledger(entries: &[Entry]) -> Ledger {
        let mut ledger = Ledger::default();
        for entry in entries {
            assert!(ledger.apply(entry), "{entry:?}");
        }
        ledger
    }

    fn appoint(number: u64, node: NodeId, from: Place) -> Entry {
        Entry::Appoint { number, node, from }
    }

    fn began(number: u64, fork: u64) -> Entry {
        Entry::Began { number, fork }
    }

    #[test]
    fn of_two_who_appoint_at_once_one_is_late_and_no_timeline_is_given_twice() {
        let mut ledger = ledger(&[appoint(1, A, place(0, 0)), appoint(2, B, place(1, 100))]);
        assert!(!ledger.apply(&appoint(2, C, place(1, 100))));
        assert!(ledger.apply(&appoint(3, C, place(1, 100))));
        assert_eq!(ledger.current().unwrap().timeline, 3, "2 may be in use somewhere");
        assert!(!ledger.apply(&began(2, 100)));
        assert!(ledger.apply(&began(3, 98)));
        assert!(ledger.apply(&began(3, 98)), "it may be said twice");
        assert!(!ledger.apply(&began(3, 99)));
        assert!(ledger.apply(&Entry::Keep { number: 4 }));
        let kept = ledger.current().unwrap();
        assert_eq!((kept.node, kept.timeline, kept.fork), (C, 3, Some(98)));
    }

    #[test]
    fn only_a_copy_without_anything_of_its_own_may_follow() {
        let mut ledger = ledger(&[
            appoint(1, A, place(0, 0)),
            appoint(2, B, place(1, 105)),
            began(2, 100),
            appoint(3, C, place(2, 200)),
            began(3, 200),
        ]);
        for (copy, may) in [
            (place(3, 900), true),
            (place(2, 200), true),
            (place(2, 201), false),
            (place(1, 105), true),
            (place(1, 106), false),
            (place(4, 1), false),
        ] {
            assert_eq!(ledger.may_follow(copy), may, "{copy:?}");
        }
        assert_eq!(ledger.shared(place(2, 150)), (place(2, 150), true));
        // The next one begins where timeline 2 had never come: it is in no history of it.
        assert!(ledger.apply(&appoint(4, A, place(1, 90))));
        assert!(!ledger.may_follow(place(1, 1)), "nobody has begun");
        assert_eq!(ledger.shared(place(4, 150)), (place(1, 90), false));
        assert!(ledger.apply(&began(4, 90)));
        assert!(!ledger.may_follow(place(2, 1)) && !ledger.may_follow(place(3, 1)));
        assert!(ledger.may_follow(place(1, 90)) && !ledger.may_follow(place(1, 91)));
    }

    #[test]
    fn a_new_group_goes_on_from_what_its_survivor_knows() {
        let mut former = ledger(&[appoint(1, A, place(0, 0)), appoint(2, B, place(1, 100))]);
        assert_eq!(former.has(B, place(2, 120)), place(1, 100), "it was about to begin");
        assert_eq!(former.has(C, place(1, 90)), place(1, 90));
        assert_eq!(former.has(C, place(7, 90)), Place::default());
        assert!(former.apply(&began(2, 100)));
        assert_eq!(former.has(C, place(2, 110)), place(2, 110));

        let resume = Entry::Resume { ledger: former.clone() };
        let mut next = ledger(std::slice::from_ref(&resume));
        assert_eq!(next, former);
        assert!(!next.apply(&resume), "only once");
        assert!(next.apply(&appoint(3, C, place(2, 110))));
        assert_eq!(next.current().unwrap().timeline, 3);
    }

    #[test]
    fn a_history_has_only_what_was_reached() {
        let entries = [
            appoint(1, A, place(0, 0)),
            appoint(2, B, place(1, 0x1_0000_0010)),
            began(2, 0x1_0000_0000),
        ];
        let ledger = ledger(&entries);
        assert_eq!(ledger.history(place(1, 9), 8), "1\t0/8\tappointed\n");
        assert_eq!(
            ledger.history(place(2, 0x2_0000_0000), 0x2_0000_0000),
            "1\t1/0\tappointed\n2\t2/0\tappointed\n"
        );
    }
}
