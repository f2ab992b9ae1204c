//! `struct`: values as bytes and back, by a format, as scripts know it from Redis.

use mlua::{Error, Lua, LuaString, Value, Variadic};

/// The longest whole number, in bytes. Only eight of them count.
const LONGEST: usize = 32;
/// To how many bytes a value is aligned at most, if nothing else is said.
const ALIGNED: usize = 8;

/// What a letter of a format stands for.
#[derive(Clone, Copy)]
enum Item {
    Integer {
        size: usize,
        is_signed: bool,
    },
    Single,
    Double,
    /// A byte that means nothing.
    Padding,
    /// So many bytes of a text. With none, all that there are, or as many as were said before.
    Text(usize),
    /// A text with a zero behind it.
    Ended,
}

impl Item {
    fn size(self) -> usize {
        match self {
            Self::Integer { size, .. } | Self::Text(size) => size,
            Self::Single => 4,
            Self::Double => 8,
            Self::Padding => 1,
            Self::Ended => 0,
        }
    }
}

/// A format that is read from its beginning.
struct Format<'a> {
    rest: &'a [u8],
    is_big: bool,
    align: usize,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8]) -> Self {
        Self { rest: text, is_big: false, align: 1 }
    }

    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let digits = self.rest.iter().take_while(|it| it.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(digits);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = std::str::from_utf8(digits).ok().and_then(|it| it.parse::<i32>().ok());
        let number = number.and_then(|it| usize::try_from(it).ok());
        number.ok_or_else(|| Error::runtime("integral size overflow"))
    }

    fn next(&mut self) -> mlua::Result<Option<Item>> {
        while let Some((letter, rest)) = self.rest.split_first() {
            self.rest = rest;
            let is_signed = letter.is_ascii_lowercase();
            return Ok(Some(match letter {
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big = *letter == b'>';
                    continue;
                }
                b'!' => {
                    self.align = self.number(ALIGNED)?;
                    if !self.align.is_power_of_two() {
                        let text = format!("alignment {} is not a power of 2", self.align);
                        return Err(Error::runtime(text));
                    }
                    continue;
                }
                b'b' | b'B' => Item::Integer { size: 1, is_signed },
                b'h' | b'H' => Item::Integer { size: 2, is_signed },
                b'l' | b'L' | b'T' => Item::Integer { size: 8, is_signed },
                b'i' | b'I' => {
                    let size = self.number(4)?;
                    if size > LONGEST {
                        let text = "is larger than limit of";
                        let text = format!("integral size {size} {text} {LONGEST}");
                        return Err(Error::runtime(text));
                    }
                    Item::Integer { size, is_signed }
                }
                b'f' => Item::Single,
                b'd' => Item::Double,
                b'x' => Item::Padding,
                b'c' => Item::Text(self.number(1)?),
                b's' => Item::Ended,
                other => {
                    let text = format!("invalid format option '{}'", char::from(*other));
                    return Err(Error::runtime(text));
                }
            }));
        }
        Ok(None)
    }

    /// How many bytes come before an item, so that it is where it should be.
    fn gap(&self, item: Item, at: usize) -> usize {
        let size = item.size().min(self.align);
        match item {
            Item::Text(_) | Item::Ended => 0,
            _ if size == 0 => 0,
            _ => (size - (at & (size - 1))) & (size - 1),
        }
    }

    /// These bytes in the order of the format; they are given with the lowest one first.
    fn ordered(&self, bytes: &[u8]) -> Vec<u8> {
        if self.is_big { bytes.iter().rev().copied().collect() } else { bytes.to_vec() }
    }
}

/// Adds it to the globals.
pub fn provide(lua: &Lua) -> mlua::Result<()> {
    let layout = lua.create_table()?;
    layout.raw_set("pack", lua.create_function(pack)?)?;
    layout.raw_set("unpack", lua.create_function(unpack)?)?;
    layout.raw_set("size", lua.create_function(size)?)?;
    lua.globals().raw_set("struct", layout)
}

fn pack(lua: &Lua, (format, values): (LuaString, Variadic<Value>)) -> mlua::Result<LuaString> {
    let (format, mut values) = (format.as_bytes(), values.into_iter());
    let (mut format, mut out) = (Format::new(&format), Vec::new());
    while let Some(item) = format.next()? {
        out.resize(out.len() + format.gap(item, out.len()), 0);
        if let Item::Padding = item {
            out.push(0);
            continue;
        }
        let value = values.next().unwrap_or(Value::Nil);
        let kind = value.type_name();
        let expected = |what| Error::runtime(format!("bad argument ({what} expected, got {kind})"));
        if let Item::Text(_) | Item::Ended = item {
            let text = lua.coerce_string(value)?.ok_or_else(|| expected("string"))?;
            let text = text.as_bytes();
            let length = if item.size() == 0 { text.len() } else { item.size() };
            let text = text.get(..length).ok_or_else(|| Error::runtime("string too short"))?;
            out.extend_from_slice(text);
            out.extend(matches!(item, Item::Ended).then_some(0));
            continue;
        }
        let number = lua.coerce_number(value)?.ok_or_else(|| expected("number"))?;
        let bytes = match item {
            Item::Single => (number as f32).to_le_bytes().to_vec(),
            Item::Double => number.to_le_bytes().to_vec(),
            _ => {
                let whole = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                let mut bytes = whole.to_le_bytes().to_vec();
                bytes.resize(item.size(), 0);
                bytes
            }
        };
        out.extend(format.ordered(&bytes));
    }
    lua.create_string(out)
}

fn unpack(
    lua: &Lua,
    (format, data, from): (LuaString, LuaString, Option<i64>),
) -> mlua::Result<Variadic<Value>> {
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let mut format = Format::new(&format);
    let at = from.unwrap_or(1).checked_sub(1).and_then(|it| usize::try_from(it).ok());
    let mut at = at.ok_or_else(|| Error::runtime("offset must be 1 or greater"))?;
    let too_short = || Error::runtime("data string too short");
    let mut values = Vec::new();
    while let Some(item) = format.next()? {
        at += format.gap(item, at);
        let part = |size: usize| {
            let end = at.checked_add(size);
            end.and_then(|end| data.get(at..end)).ok_or_else(too_short)
        };
        let bytes = part(item.size())?;
        at += match item {
            Item::Padding => 1,
            Item::Text(0) => {
                let said = values.pop().and_then(|it: Value| it.as_number());
                let said =
                    said.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?;
                let text = part(said as usize)?;
                values.push(Value::String(lua.create_string(text)?));
                text.len()
            }
            Item::Text(length) => {
                values.push(Value::String(lua.create_string(bytes)?));
                length
            }
            Item::Ended => {
                let rest = part(0).and(Ok(&data[at..]))?;
                let length = rest.iter().position(|byte| *byte == 0);
                let length = length.ok_or_else(|| Error::runtime("unfinished string in data"))?;
                values.push(Value::String(lua.create_string(&rest[..length])?));
                length + 1
            }
            _ => {
                values.push(Value::Number(number(item, &format.ordered(bytes))));
                bytes.len()
            }
        };
    }
    values.push(Value::Number((at + 1) as f64));
    Ok(values.into_iter().collect())
}

/// The number that these bytes are, with the lowest one first.
fn number(item: Item, bytes: &[u8]) -> f64 {
    let mut eight = [0; 8];
    let count = bytes.len().min(8);
    eight[..count].copy_from_slice(&bytes[..count]);
    match item {
        Item::Single => f32::from_le_bytes([eight[0], eight[1], eight[2], eight[3]]).into(),
        Item::Double => f64::from_le_bytes(eight),
        Item::Integer { is_signed: true, .. } if count > 0 => {
            // The highest bit that there is says what is above it.
            let unused = 64 - 8 * count as u32;
            (u64::from_le_bytes(eight) << unused).cast_signed().wrapping_shr(unused) as f64
        }
        _ => u64::from_le_bytes(eight) as f64,
    }
}

fn size(_: &Lua, format: LuaString) -> mlua::Result<usize> {
    let format = format.as_bytes();
    let (mut format, mut size) = (Format::new(&format), 0_usize);
    while let Some(item) = format.next()? {
        let option = match item {
            Item::Ended => "s",
            Item::Text(0) => "c0",
            _ => {
                size = size.saturating_add(format.gap(item, size)).saturating_add(item.size());
                continue;
            }
        };
        return Err(Error::runtime(format!("option '{option}' has no fixed length")));
    }
    Ok(size)
}
