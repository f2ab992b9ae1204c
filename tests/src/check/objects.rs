//! Objects in a bucket: no acknowledged version is lost, mixed with another, or resurrected.
//!
//! Every upload has a version of its own. A read may return the contents of a write that began
//! before the read ended, unless another write or read came entirely between the two. A write with
//! an unknown outcome may take effect at any later time, but only once.

use std::collections::BTreeMap;
use std::fmt;

use super::{Nanos, Timed};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    Absent,
    Version(u64),
    /// Bytes that are not exactly one version.
    Mixed,
}

/// An upload, copy or delete is one write. A rename is two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    Write(Contents),
    Read(Contents),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyed {
    pub key: String,
    pub access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The object is absent or has an older version.
    Lost,
    /// The object has a version from before its deletion.
    Resurrected,
    /// The object has bytes that no write gave it.
    Mixed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub key: String,
    /// The read that shows it, and the operation that it contradicts.
    pub evidence: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}: {}", self.kind, self.key, self.evidence)
    }
}

type Operation = Timed<Keyed>;

/// Returns the first fault of each key. All keys begin absent.
pub fn check(history: &[Operation]) -> Vec<Fault> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history.iter().filter(|operation| !operation.is_refused()) {
        by_key.entry(&operation.what.key).or_default().push(operation);
    }
    let first_fault = |all: Vec<&Operation>| {
        let mut reads = all.iter().filter(|it| it.is_acknowledged() && !is_write(it));
        reads.find_map(|read| check_read(read, &all))
    };
    by_key.into_values().filter_map(first_fault).collect()
}

fn is_write(operation: &Operation) -> bool {
    matches!(operation.what.access, Access::Write(_))
}

fn contents(operation: &Operation) -> Contents {
    let (Access::Write(contents) | Access::Read(contents)) = operation.what.access;
    contents
}

fn check_read(read: &Operation, all: &[&Operation]) -> Option<Fault> {
    let seen = contents(read);
    let fault = |kind, evidence| Some(Fault { kind, key: read.what.key.clone(), evidence });
    let acknowledged = || all.iter().filter(|it| it.is_acknowledged());
    // A version is written only once, so its write was complete when it was first read.
    let first_seen = acknowledged().filter(|it| seen != Contents::Absent && contents(it) == seen);
    let first_seen = first_seen.map(|it| it.completed).min().unwrap_or(Nanos::MAX);
    let writes = all.iter().filter(|it| it.what.access == Access::Write(seen));
    let ends = writes.filter(|it| it.invoked < read.completed).map(|it| it.last().min(first_seen));
    let Some(written) = ends.chain((seen == Contents::Absent).then_some(0)).max() else {
        return fault(Kind::Mixed, describe(read));
    };
    let between = acknowledged().filter(|it| it.invoked > written && it.completed < read.invoked);
    let newer = between.filter(|it| contents(it) != seen).max_by_key(|it| it.invoked)?;
    let kind = if contents(newer) == Contents::Absent { Kind::Resurrected } else { Kind::Lost };
    fault(kind, format!("{} after {}", describe(read), describe(newer)))
}

fn describe(Timed { client, invoked, completed, what, .. }: &Operation) -> String {
    let (from, to) = (invoked / 1_000_000, completed / 1_000_000);
    format!("{:?} by client {client} from {from} to {to} ms", what.access)
}

#[cfg(test)]
mod tests {
    use super::super::given::{done, refused, unknown};
    use super::Access::{Read, Write};
    use super::Contents::{Absent, Mixed, Version};
    use super::*;

    fn on(access: Access) -> Keyed {
        Keyed { key: "a".to_owned(), access }
    }

    /// Checks `first`, and then operations that are acknowledged one after another.
    fn kinds(first: &[Operation], then: &[Access]) -> Vec<Kind> {
        let later = (10..).zip(then).map(|(n, access)| done(9, n * 10, n * 10 + 5, on(*access)));
        let history: Vec<_> = first.iter().cloned().chain(later).collect();
        check(&history).into_iter().map(|fault| fault.kind).collect()
    }

    const ONE: Contents = Version(1);
    const TWO: Contents = Version(2);

    #[test]
    fn a_correct_history_has_no_fault() {
        let steps = [Read(Absent), Write(ONE), Read(ONE), Write(TWO), Write(Absent), Read(Absent)];
        assert_eq!(kinds(&[], &steps), []);
    }

    #[test]
    fn lost_and_resurrected_objects_are_found() {
        assert_eq!(kinds(&[], &[Write(ONE), Read(Absent)]), [Kind::Lost]);
        assert_eq!(kinds(&[], &[Write(Absent), Write(ONE), Read(Absent)]), [Kind::Lost]);
        assert_eq!(kinds(&[], &[Write(ONE), Write(TWO), Read(ONE)]), [Kind::Lost]);
        assert_eq!(kinds(&[], &[Write(ONE), Write(Absent), Read(ONE)]), [Kind::Resurrected]);
    }

    #[test]
    fn contents_that_no_write_gave_the_key_are_mixed() {
        assert_eq!(kinds(&[], &[Write(ONE), Read(Mixed)]), [Kind::Mixed]);
        assert_eq!(kinds(&[], &[Read(ONE), Write(ONE)]), [Kind::Mixed]);
        assert_eq!(kinds(&[refused(1, 1, 2, on(Write(ONE)))], &[Read(ONE)]), [Kind::Mixed]);
        let elsewhere = done(1, 1, 2, Keyed { key: "b".to_owned(), access: Write(ONE) });
        assert_eq!(kinds(&[elsewhere], &[Read(ONE)]), [Kind::Mixed]);
    }

    #[test]
    fn an_unknown_write_may_take_effect_late_or_never_but_not_twice() {
        let first = [unknown(1, 1, 2, on(Write(ONE)))];
        assert_eq!(kinds(&first, &[Read(Absent), Write(TWO), Read(TWO)]), []);
        assert_eq!(kinds(&first, &[Write(TWO), Read(ONE)]), []);
        assert_eq!(kinds(&first, &[Read(ONE), Read(Absent)]), [Kind::Lost]);
        assert_eq!(kinds(&first, &[Read(ONE), Write(Absent), Read(ONE)]), [Kind::Resurrected]);
        let delete = [done(1, 1, 2, on(Write(ONE))), unknown(1, 3, 4, on(Write(Absent)))];
        assert_eq!(kinds(&delete, &[Read(ONE), Read(Absent)]), []);
        assert_eq!(kinds(&delete, &[Read(Absent), Read(ONE)]), [Kind::Resurrected]);
    }

    #[test]
    fn either_of_two_concurrent_writes_wins_for_good() {
        let first = [done(1, 1, 4, on(Write(ONE))), done(2, 2, 3, on(Write(TWO)))];
        assert_eq!(kinds(&first, &[Read(ONE), Read(ONE)]), []);
        assert_eq!(kinds(&first, &[Read(TWO), Read(TWO)]), []);
        assert_eq!(kinds(&first, &[Read(ONE), Read(TWO)]), [Kind::Lost]);
    }
}
