//! Intersections and differences of sets and sorted sets, without copying the inputs.

use std::collections::HashSet;

use rung_cache::{Collection, Key, Object, Set, SortedSet, Store, Value};

use crate::protocol::Refusal;

/// An input of a set operation. The members of a plain set have the score 1.
#[derive(Clone, Copy)]
pub enum Operand<'a> {
    Missing,
    Plain(&'a Set),
    Sorted(&'a SortedSet),
}

impl<'a> Operand<'a> {
    fn len(self) -> usize {
        match self {
            Self::Missing => 0,
            Self::Plain(set) => set.len(),
            Self::Sorted(set) => set.len(),
        }
    }

    pub fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Missing => None,
            Self::Plain(set) => set.contains(member).then_some(1.0),
            Self::Sorted(set) => set.score(member),
        }
    }

    pub fn members(self) -> Box<dyn Iterator<Item = (&'a [u8], f64)> + 'a> {
        match self {
            Self::Missing => Box::new(std::iter::empty()),
            Self::Plain(set) => Box::new(set.iter().map(|member| (member, 1.0))),
            Self::Sorted(set) => Box::new(set.iter()),
        }
    }
}

/// A key of the wrong type is an error even if the result does not depend on it.
pub fn read<'a>(
    store: &'a mut Store,
    keys: &[Key],
    accepts_sorted: bool,
) -> Result<Vec<Operand<'a>>, Refusal> {
    let operands = store.get_many(keys).into_iter().map(|value| match value {
        None => Ok(Operand::Missing),
        Some(Value::Object(Object::Set(set))) => Ok(Operand::Plain(set)),
        Some(Value::Object(Object::SortedSet(set))) if accepts_sorted => Ok(Operand::Sorted(set)),
        Some(_) => Err(Refusal::WrongKind),
    });
    operands.collect()
}

/// Iterates over the smallest operand. There must be at least one.
pub fn intersection<'a>(mut operands: Vec<Operand<'a>>) -> impl Iterator<Item = &'a [u8]> {
    operands.sort_by_key(|operand| operand.len());
    let candidates = operands.remove(0).members().map(|(member, _)| member);
    candidates.filter(move |member| operands.iter().all(|it| it.score(member).is_some()))
}

/// The members that only the first operand has. Each other operand costs in proportion to the
/// smaller of the two.
pub fn difference<'a>(mut operands: Vec<Operand<'a>>) -> impl Iterator<Item = (&'a [u8], f64)> {
    let first = operands.remove(0);
    let smaller = operands.extract_if(.., |operand| operand.len() < first.len() / 2);
    let excluded: HashSet<_> = smaller.flat_map(Operand::members).map(|it| it.0).collect();
    first.members().filter(move |(member, _)| {
        !excluded.contains(member) && operands.iter().all(|it| it.score(member).is_none())
    })
}
