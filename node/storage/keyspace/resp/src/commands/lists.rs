//! Lists, and waiting for their elements.

use rung_cache::{Collection, Key, List};

use crate::commands::{Call, Options, range};
use crate::protocol::{Outcome, Refusal, is};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Left,
    Right,
}

impl End {
    fn parse(word: &[u8]) -> Result<Self, Refusal> {
        match word {
            it if is(it, "left") => Ok(Self::Left),
            it if is(it, "right") => Ok(Self::Right),
            _ => Err(Refusal::Syntax),
        }
    }

    fn push(self, list: &mut List, element: &[u8]) {
        match self {
            Self::Left => list.push_front(element),
            Self::Right => list.push_back(element),
        }
    }

    fn pop(self, list: &mut List) -> Option<Box<[u8]>> {
        match self {
            Self::Left => list.pop_front(),
            Self::Right => list.pop_back(),
        }
    }
}

fn push(call: &mut Call, end: End) -> Outcome {
    let args = call.args;
    let length = call.store.edit_or_create(call.key(1), |list: &mut List| {
        args.from(2).for_each(|element| end.push(list, element));
        list.len()
    })?;
    call.reply.count(length);
    Ok(())
}

pub fn lpush(call: &mut Call) -> Outcome {
    push(call, End::Left)
}

pub fn rpush(call: &mut Call) -> Outcome {
    push(call, End::Right)
}

fn push_if_there(call: &mut Call, end: End) -> Outcome {
    let args = call.args;
    let length = call.store.edit(call.key(1), |list: &mut List| {
        args.from(2).for_each(|element| end.push(list, element));
        list.len()
    })?;
    call.reply.count(length.unwrap_or(0));
    Ok(())
}

pub fn lpushx(call: &mut Call) -> Outcome {
    push_if_there(call, End::Left)
}

pub fn rpushx(call: &mut Call) -> Outcome {
    push_if_there(call, End::Right)
}

fn pop(call: &mut Call, end: End) -> Outcome {
    if call.args.len() > 3 {
        return Err(Refusal::Arity(call.name()));
    }
    let key = call.key(1);
    if call.args.len() == 2 {
        let element = call.store.edit(key, |list: &mut List| end.pop(list))?.flatten();
        call.reply.bulk_or_null(element.as_deref());
        return Ok(());
    }
    let count = call.positive(2)?;
    let elements = call.store.edit(key, |list: &mut List| take(list, end, count))?;
    let Some(elements) = elements else {
        call.reply.null_array();
        return Ok(());
    };
    call.reply.array(elements.len());
    elements.iter().for_each(|element| call.reply.bulk(element));
    Ok(())
}

fn take(list: &mut List, end: End, count: usize) -> Vec<Box<[u8]>> {
    std::iter::from_fn(|| end.pop(list)).take(count).collect()
}

pub fn lpop(call: &mut Call) -> Outcome {
    pop(call, End::Left)
}

pub fn rpop(call: &mut Call) -> Outcome {
    pop(call, End::Right)
}

pub fn llen(call: &mut Call) -> Outcome {
    let length = call.store.read::<List>(call.key(1))?.map_or(0, List::len);
    call.reply.count(length);
    Ok(())
}

/// The place of an element that is counted from the end if it is negative.
fn place(index: i64, length: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add(length as i64)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < length)
}

pub fn lindex(call: &mut Call) -> Outcome {
    let key = call.key(1);
    if call.store.peek(key).is_none() {
        call.reply.null();
        return Ok(());
    }
    let index = call.integer(2);
    let list = call.store.read::<List>(key)?;
    let index = index?;
    let element = list.and_then(|list| list.at(place(index, list.len())?));
    call.reply.bulk_or_null(element);
    Ok(())
}

pub fn lset(call: &mut Call) -> Outcome {
    let (index, element) = (call.integer(2), call.arg(3));
    let done = call.store.edit(call.key(1), |list: &mut List| {
        let place = place(index?, list.len()).ok_or(Refusal::Index)?;
        list.replace(place, element);
        Ok::<_, Refusal>(())
    })?;
    done.ok_or(Refusal::NoKey)??;
    call.reply.ok();
    Ok(())
}

pub fn lrange(call: &mut Call) -> Outcome {
    let (first, last) = (call.integer(2)?, call.integer(3)?);
    let Some(list) = call.store.read::<List>(call.key(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let elements = list.range(range(first, last, list.len()));
    call.reply.array(elements.len());
    elements.for_each(|element| call.reply.bulk(element));
    Ok(())
}

pub fn ltrim(call: &mut Call) -> Outcome {
    let (first, last) = (call.integer(2)?, call.integer(3)?);
    call.store.edit(call.key(1), |list: &mut List| list.trim(range(first, last, list.len())))?;
    call.reply.ok();
    Ok(())
}

pub fn lrem(call: &mut Call) -> Outcome {
    let (count, element) = (call.integer(2)?, call.arg(3));
    let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let removed =
        call.store.edit(call.key(1), |list: &mut List| list.remove(element, most, count < 0))?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn linsert(call: &mut Call) -> Outcome {
    let after = match call.arg(2) {
        it if is(it, "before") => 0,
        it if is(it, "after") => 1,
        _ => return Err(Refusal::Syntax),
    };
    let (pivot, element) = (call.arg(3), call.arg(4));
    let length = call.store.edit(call.key(1), |list: &mut List| {
        let Some(place) = list.iter().position(|it| it == pivot) else { return -1 };
        list.insert(place + after, element);
        list.len() as i64
    })?;
    call.reply.int(length.unwrap_or(0));
    Ok(())
}

pub fn lpos(call: &mut Call) -> Outcome {
    let (mut rank, mut count, mut most) = (1, None, 0);
    let mut options = call.options(3);
    while !options.is_done() {
        if options.take("rank") {
            rank = options.integer()?;
            if rank == 0 {
                return Err(Refusal::text(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
            if rank == i64::MIN {
                return Err(Refusal::text(
                    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
                ));
            }
        } else if options.take("count") {
            count = Some(options.positive("ERR COUNT can't be negative")?);
        } else if options.take("maxlen") {
            most = options.positive("ERR MAXLEN can't be negative")?;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let wanted = call.arg(2);
    let most = if most == 0 { usize::MAX } else { most };
    let skip = rank.unsigned_abs() as usize - 1;
    let take = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    let list = call.store.read::<List>(call.key(1))?;
    let found: Vec<usize> = match list {
        None => Vec::new(),
        Some(list) if rank > 0 => {
            let looked_at = list.iter().enumerate().take(most);
            looked_at.filter(|(_, it)| *it == wanted).map(|it| it.0).skip(skip).take(take).collect()
        }
        Some(list) => {
            let looked_at = list.iter().enumerate().rev().take(most);
            looked_at.filter(|(_, it)| *it == wanted).map(|it| it.0).skip(skip).take(take).collect()
        }
    };
    if count.is_some() {
        call.reply.array(found.len());
        found.into_iter().for_each(|place| call.reply.count(place));
    } else {
        match found.first() {
            Some(place) => call.reply.count(*place),
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// Moves an element. Nothing if there is none.
fn move_element(call: &mut Call, from: End, to: End) -> Result<Option<Box<[u8]>>, Refusal> {
    let (source, target) = (call.key(1), call.key(2));
    if call.store.read::<List>(source)?.is_none() {
        return Ok(None);
    }
    // Of another kind, it must be noticed before the element is gone.
    call.store.read::<List>(target)?;
    let element = if source == target {
        call.store.edit(source, |list: &mut List| {
            let element = from.pop(list)?;
            to.push(list, &element);
            Some(element)
        })?
    } else {
        call.store.edit(source, |list: &mut List| from.pop(list))?
    };
    let element = element.flatten();
    if source != target
        && let Some(element) = &element
    {
        call.store.edit_or_create(target, |list: &mut List| to.push(list, element))?;
    }
    Ok(element)
}

fn move_now(call: &mut Call, from: End, to: End) -> Outcome {
    let element = move_element(call, from, to)?;
    call.reply.bulk_or_null(element.as_deref());
    Ok(())
}

pub fn lmove(call: &mut Call) -> Outcome {
    let (from, to) = (End::parse(call.arg(3))?, End::parse(call.arg(4))?);
    move_now(call, from, to)
}

pub fn rpoplpush(call: &mut Call) -> Outcome {
    move_now(call, End::Right, End::Left)
}

fn move_or_wait(call: &mut Call, from: End, to: End, timeout: u64) -> Outcome {
    let element = move_element(call, from, to)?.ok_or(Refusal::Waits(timeout))?;
    call.reply.bulk(&element);
    Ok(())
}

pub fn blmove(call: &mut Call) -> Outcome {
    let (from, to) = (End::parse(call.arg(3))?, End::parse(call.arg(4))?);
    move_or_wait(call, from, to, call.timeout(5)?)
}

pub fn brpoplpush(call: &mut Call) -> Outcome {
    move_or_wait(call, End::Right, End::Left, call.timeout(3)?)
}

fn pop_or_wait(call: &mut Call, end: End) -> Outcome {
    let last = call.args.len() - 1;
    let timeout = call.timeout(last)?;
    for number in 1..last {
        let key = call.key(number);
        let element = call.store.edit(key, |list: &mut List| end.pop(list))?;
        if let Some(element) = element.flatten() {
            call.reply.array(2);
            call.reply.bulk(key.name);
            call.reply.bulk(&element);
            return Ok(());
        }
    }
    Err(Refusal::Waits(timeout))
}

pub fn blpop(call: &mut Call) -> Outcome {
    pop_or_wait(call, End::Left)
}

pub fn brpop(call: &mut Call) -> Outcome {
    pop_or_wait(call, End::Right)
}

/// The keys of a command that says how many there are.
pub fn counted_keys<'a>(options: &mut Options<'a>) -> Result<Vec<&'a [u8]>, Refusal> {
    let too_few = || Refusal::text("ERR numkeys should be greater than 0");
    let count = options.integer().map_err(|_| too_few())?;
    let count = usize::try_from(count).ok().filter(|it| *it > 0).ok_or_else(too_few)?;
    if count > options.left() {
        return Err(Refusal::Syntax);
    }
    (0..count).map(|_| options.value()).collect()
}

/// COUNT of a command that pops.
pub fn pop_count(options: &mut Options) -> Result<usize, Refusal> {
    if options.is_done() {
        return Ok(1);
    }
    if options.left() < 2 || !options.take("count") {
        return Err(Refusal::Syntax);
    }
    let too_few = || Refusal::text("ERR count should be greater than 0");
    let count = options.integer().map_err(|_| too_few())?;
    let count = usize::try_from(count).ok().filter(|it| *it > 0).ok_or_else(too_few)?;
    options.end()?;
    Ok(count)
}

/// Pops from the first list that has elements; whether there was one.
fn pop_from_first(call: &mut Call, mut options: Options) -> Result<bool, Refusal> {
    let keys = counted_keys(&mut options)?;
    let end = End::parse(options.value()?)?;
    let count = pop_count(&mut options)?;
    for name in keys {
        let key = Key::new(call.database, name);
        let elements = call.store.edit(key, |list: &mut List| take(list, end, count))?;
        if let Some(elements) = elements {
            call.reply.array(2);
            call.reply.bulk(name);
            call.reply.array(elements.len());
            elements.iter().for_each(|element| call.reply.bulk(element));
            return Ok(true);
        }
    }
    Ok(false)
}

pub fn lmpop(call: &mut Call) -> Outcome {
    if !pop_from_first(call, call.options(1))? {
        call.reply.null_array();
    }
    Ok(())
}

pub fn blmpop(call: &mut Call) -> Outcome {
    let timeout = call.timeout(1)?;
    if pop_from_first(call, call.options(2))? { Ok(()) } else { Err(Refusal::Waits(timeout)) }
}
