//! Hashes.

use rung_cache::{Collection, Hash};

use crate::commands::Call;
use crate::commands::scan::{element_scan, picked};
use crate::protocol::{Outcome, Refusal, number};

fn set_fields(call: &mut Call) -> Result<usize, Refusal> {
    if !call.args.len().is_multiple_of(2) {
        return Err(Refusal::Arity(call.name()));
    }
    let args = call.args;
    Ok(call.store.edit_or_create(call.key(1), |hash: &mut Hash| {
        (2..args.len()).step_by(2).filter(|it| hash.set(args.at(*it), args.at(it + 1))).count()
    })?)
}

pub fn hset(call: &mut Call) -> Outcome {
    let new = set_fields(call)?;
    call.reply.count(new);
    Ok(())
}

pub fn hmset(call: &mut Call) -> Outcome {
    set_fields(call)?;
    call.reply.ok();
    Ok(())
}

pub fn hsetnx(call: &mut Call) -> Outcome {
    let (field, value) = (call.arg(2), call.arg(3));
    let is_new = call.store.edit_or_create(call.key(1), |hash: &mut Hash| {
        hash.get(field).is_none() && hash.set(field, value)
    })?;
    call.reply.flag(is_new);
    Ok(())
}

pub fn hget(call: &mut Call) -> Outcome {
    let field = call.arg(2);
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.bulk_or_null(hash.and_then(|hash| hash.get(field)));
    Ok(())
}

pub fn hmget(call: &mut Call) -> Outcome {
    let args = call.args;
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.array(args.len() - 2);
    args.from(2).for_each(|field| call.reply.bulk_or_null(hash.and_then(|hash| hash.get(field))));
    Ok(())
}

pub fn hdel(call: &mut Call) -> Outcome {
    let args = call.args;
    let removed = call.store.edit(call.key(1), |hash: &mut Hash| {
        args.from(2).filter(|field| hash.remove(field)).count()
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn hexists(call: &mut Call) -> Outcome {
    let field = call.arg(2);
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.flag(hash.is_some_and(|hash| hash.get(field).is_some()));
    Ok(())
}

pub fn hlen(call: &mut Call) -> Outcome {
    let length = call.store.read::<Hash>(call.key(1))?.map_or(0, Hash::len);
    call.reply.count(length);
    Ok(())
}

pub fn hstrlen(call: &mut Call) -> Outcome {
    let field = call.arg(2);
    let value = call.store.read::<Hash>(call.key(1))?.and_then(|hash| hash.get(field));
    call.reply.count(value.map_or(0, <[u8]>::len));
    Ok(())
}

pub fn hgetall(call: &mut Call) -> Outcome {
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.map(hash.map_or(0, Hash::len));
    for (field, value) in hash.into_iter().flat_map(Hash::iter) {
        call.reply.bulk(field);
        call.reply.bulk(value);
    }
    Ok(())
}

pub fn hkeys(call: &mut Call) -> Outcome {
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.array(hash.map_or(0, Hash::len));
    hash.into_iter().flat_map(Hash::iter).for_each(|(field, _)| call.reply.bulk(field));
    Ok(())
}

pub fn hvals(call: &mut Call) -> Outcome {
    let hash = call.store.read::<Hash>(call.key(1))?;
    call.reply.array(hash.map_or(0, Hash::len));
    hash.into_iter().flat_map(Hash::iter).for_each(|(_, value)| call.reply.bulk(value));
    Ok(())
}

pub fn hincrby(call: &mut Call) -> Outcome {
    let (field, by) = (call.arg(2), call.integer(3)?);
    let sum = call.store.edit_or_create(call.key(1), |hash: &mut Hash| {
        let old = hash.get(field).map(number::integer);
        let old = old.unwrap_or(Some(0));
        let old = old.ok_or(Refusal::text("ERR hash value is not an integer"))?;
        let overflows = Refusal::text("ERR increment or decrement would overflow");
        let sum = old.checked_add(by).ok_or(overflows)?;
        hash.set(field, itoa::Buffer::new().format(sum).as_bytes());
        Ok::<_, Refusal>(sum)
    })??;
    call.reply.int(sum);
    Ok(())
}

pub fn hincrbyfloat(call: &mut Call) -> Outcome {
    let (field, by) = (call.arg(2), call.arg(3));
    if number::float(by).ok_or(Refusal::NotAFloat)?.is_infinite() {
        return Err(Refusal::text("ERR value is NaN or Infinity"));
    }
    let sum = call.store.edit_or_create(call.key(1), |hash: &mut Hash| {
        let old = hash.get(field).unwrap_or(b"0");
        number::float(old).ok_or(Refusal::text("ERR hash value is not a float"))?;
        let no_sum = Refusal::text("ERR increment would produce NaN or Infinity");
        let sum = number::sum_of_floats(old, by).ok_or(no_sum)?;
        hash.set(field, sum.as_bytes());
        Ok::<_, Refusal>(sum)
    })??;
    call.reply.bulk(sum.as_bytes());
    Ok(())
}

pub fn hrandfield(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let random = call.store.random();
    if call.args.len() == 2 {
        let hash = call.store.read::<Hash>(key)?;
        let field = hash.and_then(|hash| hash.at(random as usize % hash.len()));
        call.reply.bulk_or_null(field.map(|(field, _)| field));
        return Ok(());
    }
    let count = call.integer(2)?;
    let mut options = call.options(3);
    let with_values = options.take("withvalues");
    options.end()?;
    let hash = call.store.read::<Hash>(key)?;
    let numbers = picked(hash.map_or(0, Hash::len), count, random)?;
    if with_values {
        call.reply.pairs(numbers.len())
    } else {
        call.reply.array(numbers.len())
    }
    for (field, value) in numbers.into_iter().filter_map(|number| hash?.at(number)) {
        if with_values {
            call.reply.pair();
        }
        call.reply.bulk(field);
        if with_values {
            call.reply.bulk(value);
        }
    }
    Ok(())
}

pub fn hscan(call: &mut Call) -> Outcome {
    let Some(scan) = element_scan::<Hash>(call)? else { return Ok(()) };
    let Some(hash) = call.store.read::<Hash>(call.key(1))? else { return Ok(()) };
    let (fields, next) = hash.scan(scan.cursor, scan.count);
    let fields: Vec<_> = fields.filter(|(field, _)| scan.wants(field)).collect();
    scan.head(call.reply, next, fields.len() * 2);
    for (field, value) in fields {
        call.reply.bulk(field);
        call.reply.bulk(value);
    }
    Ok(())
}
