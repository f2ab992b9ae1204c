//! What the ledger and a copy's own promise ask of it.

use rung_proto::NodeId;

use crate::failover::ledger::{Ledger, Term};

/// What a copy has to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Nobody has begun anything.
    Wait,
    Promote(Term),
    Lead(Term),
    Follow(Term),
    Hold,
}

pub fn step(me: NodeId, ledger: &Ledger, promise: u64) -> Step {
    match ledger.current() {
        None => Step::Wait,
        Some(term) if promise > term.number => Step::Hold,
        Some(term) => match (term.node == me, term.fork) {
            (true, None) => Step::Promote(term.clone()),
            (true, Some(_)) => Step::Lead(term.clone()),
            (false, None) => Step::Hold,
            (false, Some(_)) => Step::Follow(term.clone()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::ledger::{Entry, Place};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    #[test]
    fn a_promise_is_kept_until_the_term_that_it_was_given_for() {
        let mut ledger = Ledger::default();
        assert_eq!(step(ME, &ledger, 1), Step::Wait);
        ledger.apply(&Entry::Appoint { number: 1, node: OTHER, from: Place::default() });
        assert!(matches!(step(ME, &ledger, 1), Step::Follow(_)));
        assert!(matches!(step(OTHER, &ledger, 0), Step::Lead(_)));
        for node in [ME, OTHER] {
            assert_eq!(step(node, &ledger, 2), Step::Hold);
        }
        let from = Place { timeline: 1, position: 9 };
        ledger.apply(&Entry::Appoint { number: 2, node: ME, from });
        assert!(matches!(step(ME, &ledger, 2), Step::Promote(_)));
        assert_eq!(step(OTHER, &ledger, 2), Step::Hold);
        ledger.apply(&Entry::Began { number: 2, fork: 9 });
        assert!(matches!(step(OTHER, &ledger, 2), Step::Follow(_)));
        assert_eq!(step(OTHER, &ledger, 3), Step::Hold);
    }
}
