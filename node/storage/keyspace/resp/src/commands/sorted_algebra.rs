//! Unions, intersections and differences of sorted sets, and of ordinary ones with them.

use rung_cache::{Collection, Key, Kind, SortedSet};

use crate::commands::operands::{self, difference, intersection};
use crate::commands::sets::card_limit;
use crate::commands::sorted_ranges::store;
use crate::commands::sorted_sets::write_members;
use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal, is, number};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Combine {
    Union,
    Both,
    Without,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Lowest,
    Highest,
}

impl Aggregate {
    fn of(self, left: f64, right: f64) -> f64 {
        match self {
            // Infinity and its opposite make nothing.
            Self::Sum if (left + right).is_nan() => 0.0,
            Self::Sum => left + right,
            Self::Lowest => left.min(right),
            Self::Highest => left.max(right),
        }
    }
}

/// The keys, of which each has a set of either kind, or nothing.
fn counted_keys<'a>(
    call: &mut Call<'a>,
    options: &mut Options<'a>,
) -> Result<Vec<Key<'a>>, Refusal> {
    let count = options.integer()?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| {
        let text = format!("ERR at least 1 input key is needed for '{}' command", call.name());
        Refusal::Other(text.into())
    })?;
    if count > options.left() {
        return Err(Refusal::Syntax);
    }
    let keys: Vec<Key> = (0..count).filter_map(|_| Some(call.key_of(options.next()?))).collect();
    for key in &keys {
        let value = call.store.peek(*key);
        if value.is_some_and(|it| !matches!(it.kind(), Kind::Set | Kind::SortedSet)) {
            return Err(Refusal::WrongKind);
        }
    }
    Ok(keys)
}

fn combined(
    call: &mut Call,
    keys: &[Key],
    weights: &[f64],
    aggregate: Aggregate,
    how: Combine,
) -> Result<SortedSet, Refusal> {
    let (sets, mut result) = (operands::read(call.store, keys, true)?, SortedSet::default());
    let weighted = |number: usize, score: f64| {
        let score = score * weights.get(number).unwrap_or(&1.0);
        // As in Redis, infinity times zero is zero.
        if score.is_nan() { 0.0 } else { score }
    };
    match how {
        Combine::Union => {
            for (number, set) in sets.iter().enumerate() {
                for (name, score) in set.members() {
                    let (old, score) = (result.score(name), weighted(number, score));
                    result.set(name, old.map_or(score, |old| aggregate.of(old, score)));
                }
            }
        }
        Combine::Both => {
            for name in intersection(sets.clone()) {
                let scores = sets.iter().filter_map(|set| set.score(name)).enumerate();
                let scores = scores.map(|(number, score)| weighted(number, score));
                let score = scores.reduce(|left, right| aggregate.of(left, right));
                result.set(name, score.unwrap_or_default());
            }
        }
        Combine::Without => difference(sets).for_each(|(name, score)| _ = result.set(name, score)),
    }
    Ok(result)
}

/// Reads everything from the number of keys on.
fn parse_and_combine(
    call: &mut Call,
    first: usize,
    how: Combine,
    may_have_scores: bool,
) -> Result<(SortedSet, bool), Refusal> {
    let mut options = call.options(first);
    let keys = counted_keys(call, &mut options)?;
    let (mut weights, mut aggregate, mut with_scores) = (Vec::new(), Aggregate::Sum, false);
    while !options.is_done() {
        if how != Combine::Without && options.left() > keys.len() && options.take("weights") {
            let no_weight = || Refusal::text("ERR weight value is not a float");
            for _ in &keys {
                weights.push(number::float(options.value()?).ok_or_else(no_weight)?);
            }
        } else if how != Combine::Without && options.left() > 1 && options.take("aggregate") {
            aggregate = match options.value()? {
                it if is(it, "sum") => Aggregate::Sum,
                it if is(it, "min") => Aggregate::Lowest,
                it if is(it, "max") => Aggregate::Highest,
                _ => return Err(Refusal::Syntax),
            };
        } else if may_have_scores && options.take("withscores") {
            with_scores = true;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    Ok((combined(call, &keys, &weights, aggregate, how)?, with_scores))
}

fn show(call: &mut Call, how: Combine) -> Outcome {
    let (set, with_scores) = parse_and_combine(call, 1, how, true)?;
    write_members(call.reply, set.len(), set.iter(), with_scores);
    Ok(())
}

fn keep(call: &mut Call, how: Combine) -> Outcome {
    let (set, _) = parse_and_combine(call, 2, how, false)?;
    store(call, set);
    Ok(())
}

pub fn zunion(call: &mut Call) -> Outcome {
    show(call, Combine::Union)
}

pub fn zinter(call: &mut Call) -> Outcome {
    show(call, Combine::Both)
}

pub fn zdiff(call: &mut Call) -> Outcome {
    show(call, Combine::Without)
}

pub fn zunionstore(call: &mut Call) -> Outcome {
    keep(call, Combine::Union)
}

pub fn zinterstore(call: &mut Call) -> Outcome {
    keep(call, Combine::Both)
}

pub fn zdiffstore(call: &mut Call) -> Outcome {
    keep(call, Combine::Without)
}

pub fn zintercard(call: &mut Call) -> Outcome {
    let mut options = call.options(1);
    let keys = counted_keys(call, &mut options)?;
    let limit = card_limit(&mut options)?;
    let sets = operands::read(call.store, &keys, true)?;
    call.reply.count(intersection(sets).take(limit).count());
    Ok(())
}
