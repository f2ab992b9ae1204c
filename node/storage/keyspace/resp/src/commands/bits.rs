//! Texts as rows of bits.

use rung_cache::Expiry;

use crate::commands::strings::may_have;
use crate::commands::{Call, is_backwards, range, text_range};
use crate::protocol::{Outcome, Refusal, is, number};

const NO_OFFSET: Refusal = Refusal::text("ERR bit offset is not an integer or out of range");

fn offset(call: &Call) -> Result<usize, Refusal> {
    let offset = number::integer(call.arg(2)).and_then(|it| usize::try_from(it).ok());
    offset.filter(|offset| *offset <= u32::MAX as usize).ok_or(NO_OFFSET)
}

fn bit(text: &[u8], offset: usize) -> bool {
    text.get(offset / 8).is_some_and(|byte| byte >> (7 - offset % 8) & 1 == 1)
}

pub fn getbit(call: &mut Call) -> Outcome {
    let offset = offset(call)?;
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    call.reply.flag(bit(text, offset));
    Ok(())
}

pub fn setbit(call: &mut Call) -> Outcome {
    let offset = offset(call)?;
    let on = match call.arg(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(Refusal::text("ERR bit is not an integer or out of range")),
    };
    may_have(call, offset / 8 + 1)?;
    let (key, at, mask) = (call.key(1), offset / 8, 1 << (7 - offset % 8));
    let byte = call.store.text(key)?.and_then(|text| text.get(at).copied()).unwrap_or(0);
    call.store.write_text(key, &[(at, [if on { byte | mask } else { byte & !mask }])])?;
    call.reply.flag(byte & mask != 0);
    Ok(())
}

/// The bits that a first and a last number mean, of bytes or of bits.
fn bits(call: &Call, first: usize, length: usize) -> Result<std::ops::Range<usize>, Refusal> {
    let unit = match call.args.get(first + 2) {
        None => 8,
        Some(word) if is(word, "byte") => 8,
        Some(word) if is(word, "bit") => 1,
        Some(_) => return Err(Refusal::Syntax),
    };
    let range = text_range(call.integer(first)?, call.integer(first + 1)?, length * 8 / unit);
    Ok(range.start * unit..range.end * unit)
}

fn count(text: &[u8], bits: std::ops::Range<usize>) -> usize {
    let mut at = bits.start;
    let mut ones = 0;
    while at < bits.end {
        if at.is_multiple_of(8) && bits.end - at >= 8 {
            ones += text[at / 8].count_ones() as usize;
            at += 8;
        } else {
            ones += usize::from(bit(text, at));
            at += 1;
        }
    }
    ones
}

pub fn bitcount(call: &mut Call) -> Outcome {
    let has_range = call.args.len() > 3;
    let Some(length) = call.store.text(call.key(1))?.map(<[u8]>::len) else {
        call.reply.int(0);
        return Ok(());
    };
    if call.args.len() == 3 || call.args.len() > 5 {
        return Err(Refusal::Syntax);
    }
    let range = match has_range {
        // Redis looks at the ends before their unit.
        true if is_backwards(call.integer(2)?, call.integer(3)?) => 0..0,
        true => bits(call, 2, length)?,
        false => 0..length * 8,
    };
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    call.reply.count(count(text, range));
    Ok(())
}

pub fn bitpos(call: &mut Call) -> Outcome {
    let wanted = match call.integer(2)? {
        0 => false,
        1 => true,
        _ => return Err(Refusal::text("ERR The bit argument must be 1 or 0.")),
    };
    let Some(length) = call.store.text(call.key(1))?.map(<[u8]>::len) else {
        call.reply.int(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let range = match call.args.len() {
        7.. => return Err(Refusal::Syntax),
        3 => 0..length * 8,
        4 => {
            let range = range(call.integer(3)?, -1, length);
            range.start * 8..range.end * 8
        }
        _ => {
            call.integer(3)?;
            bits(call, 3, length)?
        }
    };
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    let end = range.end;
    let is_empty = range.is_empty();
    let found = range.into_iter().find(|at| bit(text, *at) == wanted);
    // Without an end, zeros follow the text.
    let behind = if wanted || call.args.len() > 4 || is_empty { -1 } else { end as i64 };
    call.reply.int(found.map_or(behind, |at| at as i64));
    Ok(())
}

pub fn bitop(call: &mut Call) -> Outcome {
    let combine: fn(u8, u8) -> u8 = match call.arg(1) {
        word if is(word, "and") => |left, right| left & right,
        word if is(word, "or") => |left, right| left | right,
        word if is(word, "xor") => |left, right| left ^ right,
        word if is(word, "not") && call.args.len() == 4 => |left, _| !left,
        word if is(word, "not") => {
            return Err(Refusal::text("ERR BITOP NOT must be called with a single source key."));
        }
        _ => return Err(Refusal::Syntax),
    };
    let is_not = is(call.arg(1), "not");
    let mut result: Option<Vec<u8>> = None;
    for number in 3..call.args.len() {
        let text = call.store.text(call.key(number))?.unwrap_or_default();
        let Some(result) = &mut result else {
            result = Some(text.iter().map(|it| if is_not { !it } else { *it }).collect());
            continue;
        };
        result.resize(result.len().max(text.len()), 0);
        for (at, byte) in result.iter_mut().enumerate() {
            *byte = combine(*byte, text.get(at).copied().unwrap_or(0));
        }
    }
    let result = result.unwrap_or_default();
    let target = call.key(2);
    if result.is_empty() {
        call.store.remove(target);
    } else {
        call.store.set(target, &result, Expiry::Never);
    }
    call.reply.count(result.len());
    Ok(())
}
