//! Texts as rows of whole numbers, each of so many bits.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::commands::strings::may_have;
use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal, is, number};

const NO_KIND: Refusal = Refusal::text(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but \
     i64 is.",
);
const NO_OFFSET: Refusal = Refusal::text("ERR bit offset is not an integer or out of range");

/// A number in a text.
#[derive(Clone, Copy)]
struct Field {
    /// Its first bit.
    at: usize,
    bits: u32,
    is_signed: bool,
}

/// What is done with a number that has no place in its field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Change {
    Set(i64),
    Add(i64),
}

struct Step {
    field: Field,
    change: Option<(Change, Overflow)>,
}

impl Field {
    fn read(words: &mut Options) -> Result<Self, Refusal> {
        let kind = words.value()?;
        let bits = kind.get(1..).and_then(number::integer).and_then(|it| u32::try_from(it).ok());
        let (is_signed, bits) = match (kind.first(), bits) {
            (Some(b'i'), Some(bits @ 1..=64)) => (true, bits),
            (Some(b'u'), Some(bits @ 1..=63)) => (false, bits),
            _ => return Err(NO_KIND),
        };
        let place = words.value()?;
        let (place, unit) = match place.strip_prefix(b"#") {
            Some(number) => (number, u64::from(bits)),
            None => (place, 1),
        };
        let place = number::integer(place).and_then(|it| u64::try_from(it).ok());
        let at = place.and_then(|it| it.checked_mul(unit)).filter(|it| *it <= u32::MAX.into());
        let at = at.and_then(|it| usize::try_from(it).ok()).ok_or(NO_OFFSET)?;
        Ok(Self { at, bits, is_signed })
    }

    /// How many bytes a text has that has all of it.
    fn bytes(self) -> usize {
        (self.at + self.bits as usize - 1) / 8 + 1
    }

    fn range(self) -> RangeInclusive<i128> {
        match self.is_signed {
            true => -(1 << (self.bits - 1))..=(1 << (self.bits - 1)) - 1,
            false => 0..=(1 << self.bits) - 1,
        }
    }

    /// The number that its lowest bits are.
    fn wrap(self, number: i128) -> i128 {
        let low = number & ((1 << self.bits) - 1);
        if self.range().contains(&low) { low } else { low - (1 << self.bits) }
    }

    fn get(self, text: &[u8]) -> i128 {
        let bit = |at: usize| text.get(at / 8).map_or(0, |byte| byte >> (7 - at % 8) & 1);
        let bits = self.at..self.at + self.bits as usize;
        self.wrap(bits.fold(0, |sum, at| sum << 1 | i128::from(bit(at))))
    }

    fn set(self, text: &mut [u8], number: i128) {
        for place in 0..self.bits as usize {
            let at = self.at + self.bits as usize - 1 - place;
            let (byte, mask) = (&mut text[at / 8], 1 << (7 - at % 8));
            *byte = if number >> place & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
    }

    /// Carries out a change, and gives what is replied. Nothing if it is refused.
    fn change(self, text: &mut [u8], change: Change, overflow: Overflow) -> Option<i128> {
        let old = self.get(text);
        let wanted = match change {
            Change::Add(by) => old + i128::from(by),
            Change::Set(number) if self.is_signed => number.into(),
            // As Redis does, which takes a negative one for a large one.
            Change::Set(number) => number.cast_unsigned().into(),
        };
        let range = self.range();
        let new = match overflow {
            _ if range.contains(&wanted) => wanted,
            Overflow::Wrap => self.wrap(wanted),
            Overflow::Saturate => wanted.clamp(*range.start(), *range.end()),
            Overflow::Fail => return None,
        };
        self.set(text, new);
        Some(if let Change::Add(_) = change { new } else { old })
    }
}

fn steps(call: &Call) -> Result<Vec<Step>, Refusal> {
    let (mut words, mut steps, mut overflow) = (call.options(2), Vec::new(), Overflow::Wrap);
    while let Some(word) = words.next() {
        let left = words.left();
        if is(word, "get") && left >= 2 {
            steps.push(Step { field: Field::read(&mut words)?, change: None });
        } else if (is(word, "set") || is(word, "incrby")) && left >= 3 {
            let field = Field::read(&mut words)?;
            let number = words.integer()?;
            let change = if is(word, "set") { Change::Set(number) } else { Change::Add(number) };
            steps.push(Step { field, change: Some((change, overflow)) });
        } else if is(word, "overflow") && left >= 1 {
            overflow = match words.value()? {
                word if is(word, "wrap") => Overflow::Wrap,
                word if is(word, "sat") => Overflow::Saturate,
                word if is(word, "fail") => Overflow::Fail,
                _ => return Err(Refusal::text("ERR Invalid OVERFLOW type specified")),
            };
        } else {
            return Err(Refusal::Syntax);
        }
    }
    Ok(steps)
}

pub fn bitfield(call: &mut Call) -> Outcome {
    let steps = steps(call)?;
    let changed = steps.iter().filter(|step| step.change.is_some());
    let Some(length) = changed.map(|step| step.field.bytes()).max() else {
        return read(call, &steps);
    };
    may_have(call, length)?;
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    let (mut changed, mut writes, mut replies) = (BTreeMap::new(), Vec::new(), Vec::new());
    for Step { field, change } in steps {
        // Each step works on a copy of its bytes, which includes the changes of earlier steps.
        let (start, end) = (field.at / 8, field.bytes());
        let byte = |at: usize| changed.get(&at).or(text.get(at)).copied().unwrap_or(0);
        let mut bytes: Vec<u8> = (start..end).map(byte).collect();
        let field = Field { at: field.at % 8, ..field };
        if let Some((change, overflow)) = change {
            replies.push(field.change(&mut bytes, change, overflow));
            changed.extend((start..end).zip(bytes.iter().copied()));
            writes.push((start, bytes));
        } else {
            replies.push(Some(field.get(&bytes)));
        }
    }
    call.store.write_text(call.key(1), &writes)?;
    call.reply.array(replies.len());
    for reply in replies {
        match reply {
            Some(number) => call.reply.int(number as i64),
            None => call.reply.null(),
        }
    }
    Ok(())
}

pub fn bitfield_ro(call: &mut Call) -> Outcome {
    let steps = steps(call)?;
    if steps.iter().any(|step| step.change.is_some()) {
        return Err(Refusal::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    read(call, &steps)
}

fn read(call: &mut Call, steps: &[Step]) -> Outcome {
    let text = call.store.text(call.key(1))?.unwrap_or_default();
    call.reply.array(steps.len());
    steps.iter().for_each(|step| call.reply.int(step.field.get(text) as i64));
    Ok(())
}
