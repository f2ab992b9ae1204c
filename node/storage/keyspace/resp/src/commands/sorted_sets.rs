//! Sorted sets: changing them, and what is asked of single members.

use rung_cache::{Collection, Key, SortedSet};

use crate::commands::lists::{counted_keys, pop_count};
use crate::commands::scan::{element_scan, picked};
use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal, Reply, is, number};

const NO_SCORE: Refusal = Refusal::text("ERR resulting score is not a number (NaN)");

/// What ZADD was told about whom to change.
#[derive(Clone, Copy, Default)]
struct Rules {
    only_new: bool,
    only_old: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    adds: bool,
}

impl Rules {
    /// The rules, and the number of the first score.
    fn read(call: &Call) -> Result<(Self, usize), Refusal> {
        let mut rules = Self::default();
        let mut next = 2;
        for word in call.args.from(2) {
            match word {
                it if is(it, "nx") => rules.only_new = true,
                it if is(it, "xx") => rules.only_old = true,
                it if is(it, "gt") => rules.only_greater = true,
                it if is(it, "lt") => rules.only_less = true,
                it if is(it, "ch") => rules.counts_changed = true,
                it if is(it, "incr") => rules.adds = true,
                _ => break,
            }
            next += 1;
        }
        let words = call.args.len() - next;
        if words == 0 || words % 2 == 1 {
            return Err(Refusal::Syntax);
        }
        if rules.only_new && rules.only_old {
            let text = "ERR XX and NX options at the same time are not compatible";
            return Err(Refusal::text(text));
        }
        let orders = [rules.only_new, rules.only_greater, rules.only_less];
        if orders.iter().filter(|it| **it).count() > 1 {
            let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
            return Err(Refusal::text(text));
        }
        if rules.adds && words > 2 {
            let text = "ERR INCR option supports a single increment-element pair";
            return Err(Refusal::text(text));
        }
        Ok((rules, next))
    }

    /// The new score of a member, or nothing if it stays as it is.
    fn score(self, old: Option<f64>, value: f64) -> Result<Option<f64>, Refusal> {
        let Some(old) = old else { return Ok((!self.only_old).then_some(value)) };
        let new = if self.adds { old + value } else { value };
        if new.is_nan() {
            return Err(NO_SCORE);
        }
        let is_refused =
            self.only_new || self.only_greater && new <= old || self.only_less && new >= old;
        Ok((!is_refused).then_some(new))
    }
}

pub fn zadd(call: &mut Call) -> Outcome {
    let (rules, first) = Rules::read(call)?;
    let args = call.args;
    let mut members = Vec::with_capacity((args.len() - first) / 2);
    for number in (first..args.len()).step_by(2) {
        members.push((call.float(number)?, args.at(number + 1)));
    }
    let (mut added, mut changed, mut last) = (0, 0, None);
    call.store.edit_or_create(call.key(1), |set: &mut SortedSet| {
        for (value, member) in members {
            let old = set.score(member);
            let new = rules.score(old, value)?;
            last = new;
            if let Some(new) = new {
                set.set(member, new);
                added += usize::from(old.is_none());
                changed += usize::from(old != Some(new));
            }
        }
        Ok::<_, Refusal>(())
    })??;
    match (rules.adds, last) {
        (true, Some(score)) => call.reply.float(score),
        (true, None) => call.reply.null(),
        _ => call.reply.count(if rules.counts_changed { changed } else { added }),
    }
    Ok(())
}

pub fn zincrby(call: &mut Call) -> Outcome {
    let (by, member) = (call.float(2)?, call.arg(3));
    let score = call.store.edit_or_create(call.key(1), |set: &mut SortedSet| {
        let score = set.score(member).unwrap_or(0.0) + by;
        if score.is_nan() {
            return Err(NO_SCORE);
        }
        set.set(member, score);
        Ok(score)
    })??;
    call.reply.float(score);
    Ok(())
}

pub fn zrem(call: &mut Call) -> Outcome {
    let args = call.args;
    let removed = call.store.edit(call.key(1), |set: &mut SortedSet| {
        args.from(2).filter(|member| set.remove(member).is_some()).count()
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn zcard(call: &mut Call) -> Outcome {
    let length = call.store.read::<SortedSet>(call.key(1))?.map_or(0, SortedSet::len);
    call.reply.count(length);
    Ok(())
}

fn score_or_null(reply: &mut Reply, score: Option<f64>) {
    match score {
        Some(score) => reply.float(score),
        None => reply.null(),
    }
}

pub fn zscore(call: &mut Call) -> Outcome {
    let member = call.arg(2);
    let set = call.store.read::<SortedSet>(call.key(1))?;
    score_or_null(call.reply, set.and_then(|set| set.score(member)));
    Ok(())
}

pub fn zmscore(call: &mut Call) -> Outcome {
    let args = call.args;
    let set = call.store.read::<SortedSet>(call.key(1))?;
    call.reply.array(args.len() - 2);
    for member in args.from(2) {
        score_or_null(call.reply, set.and_then(|set| set.score(member)));
    }
    Ok(())
}

fn rank(call: &mut Call, from_last: bool) -> Outcome {
    let member = call.arg(2);
    let set = call.store.read::<SortedSet>(call.key(1))?;
    let rank = set.and_then(|set| {
        let rank = set.rank(member)?;
        Some(if from_last { set.len() - 1 - rank } else { rank })
    });
    match rank {
        Some(rank) => call.reply.count(rank),
        None => call.reply.null(),
    }
    Ok(())
}

pub fn zrank(call: &mut Call) -> Outcome {
    rank(call, false)
}

pub fn zrevrank(call: &mut Call) -> Outcome {
    rank(call, true)
}

pub fn zrandmember(call: &mut Call) -> Outcome {
    let random = call.store.random();
    if call.args.len() == 2 {
        let set = call.store.read::<SortedSet>(call.key(1))?;
        let at = set.map_or(0, |set| random as usize % set.len());
        let member = set.and_then(|set| set.range(at..at + 1).next());
        call.reply.bulk_or_null(member.map(|(name, _)| name));
        return Ok(());
    }
    let count = call.integer(2)?;
    let mut options = call.options(3);
    let with_scores = options.take("withscores");
    options.end()?;
    let set = call.store.read::<SortedSet>(call.key(1))?;
    let numbers = picked(set.map_or(0, SortedSet::len), count, random)?;
    let members = numbers.iter().filter_map(|number| set?.range(*number..number + 1).next());
    write_members(call.reply, numbers.len(), members, with_scores);
    Ok(())
}

/// Members one behind the other, each with its score if that is wanted.
pub fn write_members<'a>(
    reply: &mut Reply,
    length: usize,
    members: impl Iterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
) {
    if with_scores {
        reply.pairs(length)
    } else {
        reply.array(length)
    }
    for (member, score) in members {
        if with_scores {
            reply.pair();
        }
        reply.bulk(member);
        if with_scores {
            reply.float(score);
        }
    }
}

pub fn zscan(call: &mut Call) -> Outcome {
    let Some(scan) = element_scan::<SortedSet>(call)? else { return Ok(()) };
    let Some(set) = call.store.read::<SortedSet>(call.key(1))? else { return Ok(()) };
    let (members, next) = set.scan(scan.cursor, scan.count);
    let members: Vec<_> = members.filter(|(member, _)| scan.wants(member)).collect();
    scan.head(call.reply, next, members.len() * 2);
    for (member, score) in members {
        call.reply.bulk(member);
        let mut text = Vec::new();
        number::write_float(score, &mut text);
        call.reply.bulk(&text);
    }
    Ok(())
}

type Members = Vec<(Box<[u8]>, f64)>;

/// Takes so many of the first or last members out.
fn take(set: &mut SortedSet, highest: bool, count: usize) -> Members {
    let own = |(name, score): (&[u8], f64)| (Box::from(name), score);
    let count = count.min(set.len());
    let members: Members = if highest {
        set.range(set.len() - count..set.len()).rev().map(own).collect()
    } else {
        set.range(0..count).map(own).collect()
    };
    members.iter().for_each(|(name, _)| _ = set.remove(name));
    members
}

fn pop(call: &mut Call, highest: bool) -> Outcome {
    call.options(3).end()?;
    let with_count = call.args.len() > 2;
    let count = if with_count { call.positive(2)? } else { 1 };
    let members = call.store.edit(call.key(1), |set: &mut SortedSet| take(set, highest, count))?;
    let members = members.unwrap_or_default();
    if with_count {
        let pairs = members.iter().map(|(name, score)| (&**name, *score));
        write_members(call.reply, members.len(), pairs, true);
        return Ok(());
    }
    call.reply.array(members.len() * 2);
    for (name, score) in &members {
        call.reply.bulk(name);
        call.reply.float(*score);
    }
    Ok(())
}

pub fn zpopmin(call: &mut Call) -> Outcome {
    pop(call, false)
}

pub fn zpopmax(call: &mut Call) -> Outcome {
    pop(call, true)
}

fn pop_or_wait(call: &mut Call, highest: bool) -> Outcome {
    let last = call.args.len() - 1;
    let timeout = call.timeout(last)?;
    for number in 1..last {
        let key = call.key(number);
        let members = call.store.edit(key, |set: &mut SortedSet| take(set, highest, 1))?;
        if let Some((name, score)) = members.and_then(|mut members| members.pop()) {
            call.reply.array(3);
            call.reply.bulk(key.name);
            call.reply.bulk(&name);
            call.reply.float(score);
            return Ok(());
        }
    }
    Err(Refusal::Waits(timeout))
}

pub fn bzpopmin(call: &mut Call) -> Outcome {
    pop_or_wait(call, false)
}

pub fn bzpopmax(call: &mut Call) -> Outcome {
    pop_or_wait(call, true)
}

/// Pops from the first set that has members; whether there was one.
fn pop_from_first(call: &mut Call, mut options: Options) -> Result<bool, Refusal> {
    let keys = counted_keys(&mut options)?;
    let highest = match options.value()? {
        it if is(it, "min") => false,
        it if is(it, "max") => true,
        _ => return Err(Refusal::Syntax),
    };
    let count = pop_count(&mut options)?;
    for name in keys {
        let key = Key::new(call.database, name);
        let members = call.store.edit(key, |set: &mut SortedSet| take(set, highest, count))?;
        if let Some(members) = members {
            call.reply.array(2);
            call.reply.bulk(name);
            call.reply.array(members.len());
            for (member, score) in members {
                call.reply.array(2);
                call.reply.bulk(&member);
                call.reply.float(score);
            }
            return Ok(true);
        }
    }
    Ok(false)
}

pub fn zmpop(call: &mut Call) -> Outcome {
    if !pop_from_first(call, call.options(1))? {
        call.reply.null_array();
    }
    Ok(())
}

pub fn bzmpop(call: &mut Call) -> Outcome {
    let timeout = call.timeout(1)?;
    if pop_from_first(call, call.options(2))? { Ok(()) } else { Err(Refusal::Waits(timeout)) }
}
