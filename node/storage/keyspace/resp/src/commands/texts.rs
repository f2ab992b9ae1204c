//! What clients of memcached do with texts. Their protocol is translated into these commands,
//! which go to the node that has the key like any other.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use rung_cache::{Expiry, Value};

use crate::commands::Call;
use crate::protocol::{Outcome, Refusal, number};

/// Up to so many seconds a time is counted from now on, beyond that since 1970.
const LONGEST_FROM_NOW: i64 = 60 * 60 * 24 * 30;

/// What a time of a client of memcached means.
fn expiry(word: &[u8], now: u64) -> Result<Expiry, Refusal> {
    let time = number::integer(word).ok_or(Refusal::NotAnInteger)?;
    Ok(match time {
        0 => Expiry::Never,
        ..0 => Expiry::At(1),
        1..=LONGEST_FROM_NOW => Expiry::At(now + time as u64 * 1000),
        _ => Expiry::At((time as u64).saturating_mul(1000)),
    })
}

/// A number that is another one for another text: who has it can replace just that one.
fn version(text: &[u8], flags: u32) -> u64 {
    let mut hasher = FixedState::with_seed(0).build_hasher();
    hasher.write(text);
    hasher.write_u32(flags);
    hasher.finish()
}

/// Whether a client expects a version, and the text has another one.
fn differs(wanted: Option<&[u8]>, text: &[u8], flags: u32) -> bool {
    wanted.is_some_and(|wanted| wanted != version(text, flags).to_string().as_bytes())
}

/// `texts.get KEY [TIME]`: flags, text and version; with a time it expires then.
pub fn get(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let flags = call.store.flags(key);
    match call.store.get(key) {
        Some(Value::Text(text)) => {
            call.reply.array(3);
            call.reply.bulk(flags.to_string().as_bytes());
            call.reply.bulk(text);
            call.reply.bulk(version(text, flags).to_string().as_bytes());
        }
        _ => {
            call.reply.null_array();
            return Ok(());
        }
    }
    if let Some(time) = call.args.get(2) {
        let time = match expiry(time, call.store.now())? {
            Expiry::At(time) => time,
            Expiry::Keep | Expiry::Never => 0,
        };
        call.store.expire(key, time);
    }
    Ok(())
}

/// `texts.put HOW KEY FLAGS TIME TEXT [VERSION]`, with the answer in memcached's words.
pub fn put(call: &mut Call) -> Outcome {
    let (how, key, text) = (call.arg(1), call.key(2), call.arg(5));
    let flags = std::str::from_utf8(call.arg(3)).ok().and_then(|flags| flags.parse().ok());
    let flags: u32 = flags.ok_or(Refusal::NotAnInteger)?;
    let expiry = expiry(call.arg(4), call.store.now())?;
    let old_flags = call.store.flags(key);
    let old = match call.store.peek(key) {
        Some(Value::Text(text)) => Some(text),
        _ => None,
    };
    let answer = match (how, old) {
        (b"add", Some(_)) | (b"replace" | b"append" | b"prepend", None) => "NOT_STORED",
        (b"cas", None) => "NOT_FOUND",
        (_, Some(old)) if differs(call.args.get(6), old, old_flags) => "EXISTS",
        (b"append" | b"prepend", Some(old)) => {
            let both = if how == b"append" { [old, text] } else { [text, old] }.concat();
            call.store.set_flagged(key, &both, old_flags, Expiry::Keep);
            "STORED"
        }
        _ => {
            call.store.set_flagged(key, text, flags, expiry);
            "STORED"
        }
    };
    call.reply.simple(answer);
    Ok(())
}

/// `texts.drop KEY [VERSION]`, with the answer in memcached's words.
pub fn drop(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let flags = call.store.flags(key);
    let wanted = call.args.get(2);
    let is_other = match call.store.peek(key) {
        Some(Value::Text(text)) => differs(wanted, text, flags),
        _ => false,
    };
    let answer = match is_other {
        true => "EXISTS",
        false if call.store.remove(key) => "DELETED",
        false => "NOT_FOUND",
    };
    call.reply.simple(answer);
    Ok(())
}

/// `texts.add KEY NUMBER [FIRST TIME] [VERSION]`, or `texts.subtract`: the result, which is never
/// negative. A key that is not there begins with the first number, if one is given.
pub fn add(call: &mut Call) -> Outcome {
    let (key, number) =
        (call.key(1), |text: &[u8]| std::str::from_utf8(text).ok()?.trim_end().parse::<u64>().ok());
    let by =
        number(call.arg(2)).ok_or(Refusal::text("CLIENT_ERROR invalid numeric delta argument"))?;
    let subtracts = call.name() == "texts.subtract";
    let flags = call.store.flags(key);
    let Some(Value::Text(text)) = call.store.get(key) else {
        match (call.args.get(3), call.args.get(4)) {
            (Some(first), Some(time)) => {
                let expiry = expiry(time, call.store.now())?;
                call.store.set_flagged(key, first, 0, expiry);
                call.reply.bulk(first);
            }
            _ => call.reply.null(),
        }
        return Ok(());
    };
    let wanted = call.args.from(3).last().filter(|_| call.args.len().is_multiple_of(2));
    if differs(wanted, text, flags) {
        call.reply.simple("EXISTS");
        return Ok(());
    }
    let no_number = "CLIENT_ERROR cannot increment or decrement non-numeric value";
    let value = number(text).ok_or(Refusal::text(no_number))?;
    let value = if subtracts { value.saturating_sub(by) } else { value.wrapping_add(by) };
    let value = value.to_string();
    call.store.set_flagged(key, value.as_bytes(), flags, Expiry::Keep);
    call.reply.bulk(value.as_bytes());
    Ok(())
}
