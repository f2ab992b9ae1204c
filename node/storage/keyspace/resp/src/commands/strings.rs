//! Texts.

use rung_cache::{Expiry, Value};

use crate::commands::{Call, Options, is_backwards, text_range};
use crate::protocol::{Outcome, Refusal, number};

/// The longest text that there can be.
const LONGEST: usize = 512 * 1024 * 1024;

/// Whether commands may make a text as long as that out of shorter ones.
pub fn may_have(call: &Call, length: usize) -> Outcome {
    if length > LONGEST {
        return Err(Refusal::TooLong);
    }
    if length > call.store.longest() { Err(Refusal::NoMemory) } else { Ok(()) }
}

pub fn get(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let text = call.store.text(key)?;
    call.reply.bulk_or_null(text);
    Ok(())
}

/// EX, PX, EXAT or PXAT with its value, which is looked at when all options are known.
struct When<'a> {
    value: &'a [u8],
    unit: i64,
    is_relative: bool,
}

impl<'a> When<'a> {
    /// Nothing if the next word is none of them.
    fn take(options: &mut Options<'a>) -> Result<Option<Self>, Refusal> {
        let (unit, is_relative) = match () {
            () if options.take("ex") => (1000, true),
            () if options.take("px") => (1, true),
            () if options.take("exat") => (1000, false),
            () if options.take("pxat") => (1, false),
            () => return Ok(None),
        };
        Ok(Some(Self { value: options.value()?, unit, is_relative }))
    }

    fn expiry(&self, now: u64, name: &str) -> Result<Expiry, Refusal> {
        let value = number::integer(self.value).ok_or(Refusal::NotAnInteger)?;
        expiry_at(value, self.unit, self.is_relative, now, name)
    }
}

fn expiry_at(
    value: i64,
    unit: i64,
    is_relative: bool,
    now: u64,
    name: &str,
) -> Result<Expiry, Refusal> {
    let time = value.checked_mul(unit).filter(|time| *time > 0);
    let since = if is_relative { now as i64 } else { 0 };
    let time = time.and_then(|time| time.checked_add(since));
    let time = time.ok_or_else(|| Refusal::ExpireTime(name.to_owned()))?;
    Ok(Expiry::At(time as u64))
}

pub fn set(call: &mut Call) -> Outcome {
    let (key, text) = (call.key(1), call.arg(2));
    if call.args.len() == 3 {
        call.store.set(key, text, Expiry::Never);
        call.reply.ok();
        return Ok(());
    }
    let mut options = call.options(3);
    let (mut when, mut keeps, mut only_if, mut returns) = (None, false, None, false);
    while !options.is_done() {
        if options.take("nx") && only_if != Some(true) {
            only_if = Some(false);
        } else if options.take("xx") && only_if != Some(false) {
            only_if = Some(true);
        } else if options.take("get") {
            returns = true;
        } else if when.is_none() && options.take("keepttl") {
            keeps = true;
        } else if when.is_none()
            && !keeps
            && let Some(found) = When::take(&mut options)?
        {
            when = Some(found);
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let expiry = match when {
        Some(when) => when.expiry(call.store.now(), "set")?,
        None if keeps => Expiry::Keep,
        None => Expiry::Never,
    };
    if returns {
        let old = call.store.text(key)?;
        call.reply.bulk_or_null(old);
    }
    let is_allowed = only_if.is_none_or(|exists| call.store.peek(key).is_some() == exists);
    if is_allowed {
        call.store.set(key, text, expiry);
    }
    match (returns, is_allowed) {
        (true, _) => {}
        (false, true) => call.reply.ok(),
        (false, false) => call.reply.null(),
    }
    Ok(())
}

pub fn setnx(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let is_free = call.store.peek(key).is_none();
    if is_free {
        call.store.set(key, call.arg(2), Expiry::Never);
    }
    call.reply.flag(is_free);
    Ok(())
}

pub fn setex(call: &mut Call) -> Outcome {
    set_for(call, 1000)
}

pub fn psetex(call: &mut Call) -> Outcome {
    set_for(call, 1)
}

fn set_for(call: &mut Call, unit: i64) -> Outcome {
    let name = call.name();
    let expiry = expiry_at(call.integer(2)?, unit, true, call.store.now(), &name)?;
    call.store.set(call.key(1), call.arg(3), expiry);
    call.reply.ok();
    Ok(())
}

pub fn getset(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let old = call.store.text(key)?;
    call.reply.bulk_or_null(old);
    call.store.set(key, call.arg(2), Expiry::Never);
    Ok(())
}

pub fn getdel(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let old = call.store.text(key)?;
    call.reply.bulk_or_null(old);
    call.store.remove(key);
    Ok(())
}

pub fn getex(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let mut options = call.options(2);
    let when = When::take(&mut options)?;
    let persists = when.is_none() && options.take("persist");
    options.end()?;
    let wanted = match when {
        Some(when) => Some(when.expiry(call.store.now(), "getex")?),
        None => persists.then_some(Expiry::Never),
    };
    let text = call.store.text(key)?;
    call.reply.bulk_or_null(text);
    match wanted {
        Some(Expiry::At(time)) => _ = call.store.expire(key, time),
        Some(Expiry::Never) if call.store.expires(key).is_some_and(|time| time != 0) => {
            call.store.expire(key, 0);
        }
        _ => {}
    }
    Ok(())
}

pub fn mget(call: &mut Call) -> Outcome {
    call.reply.array(call.args.len() - 1);
    for name in call.args.from(1) {
        match call.store.get(call.key_of(name)) {
            Some(Value::Text(text)) => call.reply.bulk(text),
            _ => call.reply.null(),
        }
    }
    Ok(())
}

fn pairs(call: &Call) -> Outcome {
    if call.args.len().is_multiple_of(2) { Err(Refusal::Arity(call.name())) } else { Ok(()) }
}

fn set_pairs(call: &mut Call) {
    for number in (1..call.args.len()).step_by(2) {
        call.store.set(call.key(number), call.arg(number + 1), Expiry::Never);
    }
}

pub fn mset(call: &mut Call) -> Outcome {
    pairs(call)?;
    set_pairs(call);
    call.reply.ok();
    Ok(())
}

pub fn msetnx(call: &mut Call) -> Outcome {
    pairs(call)?;
    let are_free =
        (1..call.args.len()).step_by(2).all(|it| call.store.peek(call.key(it)).is_none());
    if are_free {
        set_pairs(call);
    }
    call.reply.flag(are_free);
    Ok(())
}

pub fn append(call: &mut Call) -> Outcome {
    let (key, more) = (call.key(1), call.arg(2));
    let length = call.store.text(key)?.map_or(0, <[u8]>::len);
    may_have(call, length + more.len())?;
    call.store.write_text(key, &[(length, more)])?;
    call.reply.count(length + more.len());
    Ok(())
}

pub fn strlen(call: &mut Call) -> Outcome {
    let length = call.store.text(call.key(1))?.map_or(0, <[u8]>::len);
    call.reply.count(length);
    Ok(())
}

pub fn getrange(call: &mut Call) -> Outcome {
    let (first, last) = (call.integer(2)?, call.integer(3)?);
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    let range = if is_backwards(first, last) { 0..0 } else { text_range(first, last, text.len()) };
    call.reply.bulk(&text[range]);
    Ok(())
}

pub fn setrange(call: &mut Call) -> Outcome {
    let (key, offset, part) = (call.key(1), call.integer(2)?, call.arg(3));
    let offset =
        usize::try_from(offset).map_err(|_| Refusal::text("ERR offset is out of range"))?;
    let length = call.store.text(key)?.map_or(0, <[u8]>::len);
    if part.is_empty() {
        call.reply.count(length);
        return Ok(());
    }
    let end = offset.saturating_add(part.len());
    may_have(call, end)?;
    call.store.write_text(key, &[(offset, part)])?;
    call.reply.count(length.max(end));
    Ok(())
}

pub fn incr(call: &mut Call) -> Outcome {
    add(call, 1)
}

pub fn decr(call: &mut Call) -> Outcome {
    add(call, -1)
}

pub fn incrby(call: &mut Call) -> Outcome {
    add(call, call.integer(2)?)
}

pub fn decrby(call: &mut Call) -> Outcome {
    let by = call.integer(2)?.checked_neg();
    add(call, by.ok_or(Refusal::text("ERR decrement would overflow"))?)
}

fn add(call: &mut Call, by: i64) -> Outcome {
    let key = call.key(1);
    let value = match call.store.text(key)? {
        Some(text) => number::integer(text).ok_or(Refusal::NotAnInteger)?,
        None => 0,
    };
    let overflows = Refusal::text("ERR increment or decrement would overflow");
    let value = value.checked_add(by).ok_or(overflows)?;
    call.store.set(key, itoa::Buffer::new().format(value).as_bytes(), Expiry::Keep);
    call.reply.int(value);
    Ok(())
}

pub fn incrbyfloat(call: &mut Call) -> Outcome {
    let (key, by) = (call.key(1), call.arg(2));
    let old = call.store.text(key)?.unwrap_or(b"0");
    if number::float(old).is_none() || number::float(by).is_none() {
        return Err(Refusal::NotAFloat);
    }
    let sum = number::sum_of_floats(old, by);
    let sum = sum.ok_or(Refusal::text("ERR increment would produce NaN or Infinity"))?;
    call.store.set(key, sum.as_bytes(), Expiry::Keep);
    call.reply.bulk(sum.as_bytes());
    Ok(())
}
