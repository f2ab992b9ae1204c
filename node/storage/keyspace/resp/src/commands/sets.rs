//! Sets.

use rung_cache::{Collection, Expiry, Key, Set, Store};

use crate::commands::lists::counted_keys;
use crate::commands::operands::{self, Operand, difference, intersection};
use crate::commands::scan::{element_scan, picked};
use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal};

type Members = Vec<Box<[u8]>>;

pub fn sadd(call: &mut Call) -> Outcome {
    let args = call.args;
    let new = call.store.edit_or_create(call.key(1), |set: &mut Set| {
        args.from(2).filter(|member| set.add(member)).count()
    })?;
    call.reply.count(new);
    Ok(())
}

pub fn srem(call: &mut Call) -> Outcome {
    let args = call.args;
    let removed = call.store.edit(call.key(1), |set: &mut Set| {
        args.from(2).filter(|member| set.remove(member)).count()
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn scard(call: &mut Call) -> Outcome {
    let length = call.store.read::<Set>(call.key(1))?.map_or(0, Set::len);
    call.reply.count(length);
    Ok(())
}

pub fn sismember(call: &mut Call) -> Outcome {
    let member = call.arg(2);
    let set = call.store.read::<Set>(call.key(1))?;
    call.reply.flag(set.is_some_and(|set| set.contains(member)));
    Ok(())
}

pub fn smismember(call: &mut Call) -> Outcome {
    let args = call.args;
    let set = call.store.read::<Set>(call.key(1))?;
    call.reply.array(args.len() - 2);
    args.from(2).for_each(|it| call.reply.flag(set.is_some_and(|set| set.contains(it))));
    Ok(())
}

pub fn smembers(call: &mut Call) -> Outcome {
    let set = call.store.read::<Set>(call.key(1))?;
    call.reply.set(set.map_or(0, Set::len));
    set.into_iter().flat_map(Set::iter).for_each(|member| call.reply.bulk(member));
    Ok(())
}

pub fn smove(call: &mut Call) -> Outcome {
    let (from, to, member) = (call.key(1), call.key(2), call.arg(3));
    if call.store.read::<Set>(from)?.is_none() {
        call.reply.flag(false);
        return Ok(());
    }
    call.store.read::<Set>(to)?;
    let moves = if from == to {
        call.store.read::<Set>(from)?.is_some_and(|set| set.contains(member))
    } else {
        call.store.edit(from, |set: &mut Set| set.remove(member))? == Some(true)
    };
    if moves && from != to {
        call.store.edit_or_create(to, |set: &mut Set| set.add(member))?;
    }
    call.reply.flag(moves);
    Ok(())
}

pub fn spop(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let random = call.store.random();
    let count = if call.args.len() == 2 { 1 } else { call.positive(2)? as i64 };
    call.options(3).end()?;
    let numbers = picked(call.store.read::<Set>(key)?.map_or(0, Set::len), count, random)?;
    let members = call.store.edit(key, |set: &mut Set| {
        let members: Members = numbers.iter().filter_map(|it| set.at(*it)).map(Box::from).collect();
        members.iter().for_each(|member| _ = set.remove(member));
        members
    })?;
    let members = members.unwrap_or_default();
    if call.args.len() == 2 {
        call.reply.bulk_or_null(members.first().map(|member| &**member));
    } else {
        call.reply.set(members.len());
        members.iter().for_each(|member| call.reply.bulk(member));
    }
    Ok(())
}

pub fn srandmember(call: &mut Call) -> Outcome {
    let random = call.store.random();
    let count = if call.args.len() == 2 { None } else { Some(call.integer(2)?) };
    call.options(3).end()?;
    let set = call.store.read::<Set>(call.key(1))?;
    let numbers = picked(set.map_or(0, Set::len), count.unwrap_or(1), random)?;
    let mut members = numbers.into_iter().filter_map(|number| set?.at(number));
    if count.is_none() {
        call.reply.bulk_or_null(members.next());
        return Ok(());
    }
    let members: Vec<_> = members.collect();
    call.reply.array(members.len());
    members.into_iter().for_each(|member| call.reply.bulk(member));
    Ok(())
}

pub fn sscan(call: &mut Call) -> Outcome {
    let Some(scan) = element_scan::<Set>(call)? else { return Ok(()) };
    let Some(set) = call.store.read::<Set>(call.key(1))? else { return Ok(()) };
    let (members, next) = set.scan(scan.cursor, scan.count);
    let members: Vec<_> = members.filter(|member| scan.wants(member)).collect();
    scan.head(call.reply, next, members.len());
    members.into_iter().for_each(|member| call.reply.bulk(member));
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Combine {
    Union,
    Both,
    Without,
}

/// The members of several sets, by how they are combined.
fn combined(store: &mut Store, keys: &[Key], how: Combine) -> Result<Set, Refusal> {
    let (sets, mut result) = (operands::read(store, keys, false)?, Set::default());
    let add = |member: &[u8]| _ = result.add(member);
    match how {
        Combine::Union => sets.into_iter().flat_map(Operand::members).map(|it| it.0).for_each(add),
        Combine::Both => intersection(sets).for_each(add),
        Combine::Without => difference(sets).map(|it| it.0).for_each(add),
    }
    Ok(result)
}

fn keys_from<'a>(call: &Call<'a>, first: usize) -> Vec<Key<'a>> {
    call.args.from(first).map(|name| call.key_of(name)).collect()
}

fn combine(call: &mut Call, how: Combine) -> Outcome {
    let set = combined(call.store, &keys_from(call, 1), how)?;
    call.reply.set(set.len());
    set.iter().for_each(|member| call.reply.bulk(member));
    Ok(())
}

fn combine_into(call: &mut Call, how: Combine) -> Outcome {
    let set = combined(call.store, &keys_from(call, 2), how)?;
    let length = set.len();
    let target = call.key(1);
    if length == 0 {
        call.store.remove(target);
    } else {
        call.store.put_object(target, set.into_object(), Expiry::Never);
    }
    call.reply.count(length);
    Ok(())
}

pub fn sunion(call: &mut Call) -> Outcome {
    combine(call, Combine::Union)
}

pub fn sinter(call: &mut Call) -> Outcome {
    combine(call, Combine::Both)
}

pub fn sdiff(call: &mut Call) -> Outcome {
    combine(call, Combine::Without)
}

pub fn sunionstore(call: &mut Call) -> Outcome {
    combine_into(call, Combine::Union)
}

pub fn sinterstore(call: &mut Call) -> Outcome {
    combine_into(call, Combine::Both)
}

pub fn sdiffstore(call: &mut Call) -> Outcome {
    combine_into(call, Combine::Without)
}

/// LIMIT of a command that counts what sets have in common.
pub fn card_limit(options: &mut Options) -> Result<usize, Refusal> {
    let mut limit = 0;
    while !options.is_done() {
        if options.left() < 2 || !options.take("limit") {
            return Err(Refusal::Syntax);
        }
        limit = options.positive("ERR LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

pub fn sintercard(call: &mut Call) -> Outcome {
    let mut options = call.options(1);
    let keys = counted_keys(&mut options).map_err(|refusal| match refusal {
        Refusal::Syntax => Refusal::text("ERR Number of keys can't be greater than number of args"),
        other => other,
    })?;
    let limit = card_limit(&mut options)?;
    let keys: Vec<Key> = keys.into_iter().map(|name| call.key_of(name)).collect();
    let sets = operands::read(call.store, &keys, false)?;
    call.reply.count(intersection(sets).take(limit).count());
    Ok(())
}
