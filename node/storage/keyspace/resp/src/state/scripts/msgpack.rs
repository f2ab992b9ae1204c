//! `cmsgpack`, as scripts know it from Redis.

use std::io::Cursor;

use mlua::{Error, Lua, LuaString, Table, Value, Variadic};
use rmp::Marker;
use rmp::encode::{RmpWrite, ValueWriteError};

/// Tables in tables that are written. What is deeper is nothing.
const WRITTEN: usize = 16;
/// How deeply what is read may nest.
const DEEPEST: usize = 128;

/// Adds it to the globals.
pub fn provide(lua: &Lua) -> mlua::Result<()> {
    let cmsgpack = lua.create_table()?;
    cmsgpack.raw_set("pack", lua.create_function(pack)?)?;
    let all = |lua: &Lua, text: LuaString| {
        let bytes = text.as_bytes();
        let mut input = Cursor::new(&*bytes);
        values(lua, &mut input, usize::MAX).map(Variadic::from)
    };
    cmsgpack.raw_set("unpack", lua.create_function(all)?)?;
    let one = |lua: &Lua, (text, from): (LuaString, Option<i64>)| some(lua, &text, 1, from);
    cmsgpack.raw_set("unpack_one", lua.create_function(one)?)?;
    let limited = |lua: &Lua, (text, limit, from): (LuaString, i64, Option<i64>)| {
        some(lua, &text, limit, from)
    };
    cmsgpack.raw_set("unpack_limit", lua.create_function(limited)?)?;
    lua.globals().raw_set("cmsgpack", cmsgpack)
}

fn pack(lua: &Lua, values: Variadic<Value>) -> mlua::Result<LuaString> {
    if values.is_empty() {
        return Err(Error::runtime("bad argument #0 to 'pack' (MessagePack pack needs input.)"));
    }
    let mut out = Vec::new();
    for value in values.iter() {
        write(value, &mut out, 0)?;
    }
    lua.create_string(out)
}

/// A vector takes whatever is written to it.
fn never(error: ValueWriteError<<Vec<u8> as RmpWrite>::Error>) -> Error {
    Error::runtime(error)
}

fn write(value: &Value, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    match value {
        Value::String(text) => {
            let text = text.as_bytes();
            let length = u32::try_from(text.len()).map_err(Error::external)?;
            rmp::encode::write_str_len(out, length).map_err(never)?;
            out.extend_from_slice(&text);
        }
        Value::Boolean(flag) => rmp::encode::write_bool(out, *flag).map_err(Error::external)?,
        Value::Integer(number) => {
            rmp::encode::write_sint(out, *number).map_err(never)?;
        }
        Value::Number(number) => write_number(*number, out)?,
        Value::Table(table) if depth < WRITTEN => write_table(table, out, depth)?,
        _ => rmp::encode::write_nil(out).map_err(Error::external)?,
    }
    Ok(())
}

fn write_number(number: f64, out: &mut Vec<u8>) -> mlua::Result<()> {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        rmp::encode::write_sint(out, number as i64).map(drop).map_err(never)
    } else if f64::from(number as f32) == number {
        rmp::encode::write_f32(out, number as f32).map_err(never)
    } else {
        rmp::encode::write_f64(out, number).map_err(never)
    }
}

fn write_table(table: &Table, out: &mut Vec<u8>, depth: usize) -> mlua::Result<()> {
    let pairs: Vec<(Value, Value)> = table.pairs().collect::<mlua::Result<_>>()?;
    let places = pairs.iter().map(|(key, _)| match key {
        Value::Integer(place) if *place > 0 => usize::try_from(*place).ok(),
        _ => None,
    });
    let last = places.collect::<Option<Vec<usize>>>().map(|it| it.into_iter().max().unwrap_or(0));
    let count = u32::try_from(pairs.len()).map_err(Error::external)?;
    if last == Some(pairs.len()) {
        rmp::encode::write_array_len(out, count).map_err(never)?;
        for place in 1..=pairs.len() {
            write(&table.raw_get(place)?, out, depth + 1)?;
        }
        return Ok(());
    }
    rmp::encode::write_map_len(out, count).map_err(never)?;
    for (key, value) in &pairs {
        write(key, out, depth + 1)?;
        write(value, out, depth + 1)?;
    }
    Ok(())
}

/// So many values from a place on, behind the place where the next one begins.
fn some(
    lua: &Lua,
    text: &LuaString,
    limit: i64,
    from: Option<i64>,
) -> mlua::Result<Variadic<Value>> {
    let bytes = text.as_bytes();
    let from = from.unwrap_or(0);
    let (Ok(start), Ok(limit)) = (usize::try_from(from), usize::try_from(limit)) else {
        let text = format!("with offset of {from} and limit of {}.", bytes.len());
        return Err(Error::runtime(format!("Invalid request to unpack {text}")));
    };
    let rest = bytes.get(start..).ok_or_else(|| {
        let length = bytes.len();
        Error::runtime(format!("Start offset {start} greater than input length {length}."))
    })?;
    // Without either, it is everything, and no place.
    if start == 0 && limit == 0 {
        return values(lua, &mut Cursor::new(rest), usize::MAX).map(Variadic::from);
    }
    let mut input = Cursor::new(rest);
    let mut found = values(lua, &mut input, limit)?;
    let read = input.position() as usize;
    let next = if read == rest.len() { -1.0 } else { (start + read) as f64 };
    found.insert(0, Value::Number(next));
    Ok(found.into())
}

fn values(lua: &Lua, input: &mut Cursor<&[u8]>, limit: usize) -> mlua::Result<Vec<Value>> {
    let mut values = Vec::new();
    while values.len() < limit && input.position() < input.get_ref().len() as u64 {
        values.push(read(lua, input, 0)?);
    }
    Ok(values)
}

fn missing<E>(_: E) -> Error {
    Error::runtime("Missing bytes in input.")
}

/// The next bytes, as a number with the highest one first.
fn unsigned(input: &mut Cursor<&[u8]>, size: usize) -> mlua::Result<u64> {
    Ok(take(input, size)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn take<'a>(input: &mut Cursor<&'a [u8]>, size: usize) -> mlua::Result<&'a [u8]> {
    let (bytes, start) = (*input.get_ref(), input.position() as usize);
    let end = start.checked_add(size).filter(|end| *end <= bytes.len());
    let end = end.ok_or_else(|| missing(()))?;
    input.set_position(end as u64);
    Ok(&bytes[start..end])
}

fn read(lua: &Lua, input: &mut Cursor<&[u8]>, depth: usize) -> mlua::Result<Value> {
    let marker = rmp::decode::read_marker(input).map_err(missing)?;
    let text = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    Ok(match marker {
        Marker::FixPos(number) => Value::Number(number.into()),
        Marker::FixNeg(number) => Value::Number(number.into()),
        Marker::Null => Value::Nil,
        Marker::True => Value::Boolean(true),
        Marker::False => Value::Boolean(false),
        Marker::U8 => Value::Number(unsigned(input, 1)? as f64),
        Marker::U16 => Value::Number(unsigned(input, 2)? as f64),
        Marker::U32 => Value::Number(unsigned(input, 4)? as f64),
        Marker::U64 => Value::Number(unsigned(input, 8)? as f64),
        Marker::I8 => Value::Number((unsigned(input, 1)? as i8).into()),
        Marker::I16 => Value::Number((unsigned(input, 2)? as i16).into()),
        Marker::I32 => Value::Number((unsigned(input, 4)? as i32).into()),
        Marker::I64 => Value::Number(unsigned(input, 8)? as i64 as f64),
        Marker::F32 => Value::Number(f32::from_bits(unsigned(input, 4)? as u32).into()),
        Marker::F64 => Value::Number(f64::from_bits(unsigned(input, 8)?)),
        Marker::FixStr(length) => text(take(input, length.into())?)?,
        Marker::Str8 | Marker::Bin8 => {
            let length = unsigned(input, 1)?;
            text(take(input, length as usize)?)?
        }
        Marker::Str16 | Marker::Bin16 => {
            let length = unsigned(input, 2)?;
            text(take(input, length as usize)?)?
        }
        Marker::Str32 | Marker::Bin32 => {
            let length = unsigned(input, 4)?;
            text(take(input, length as usize)?)?
        }
        _ if depth == DEEPEST => return Err(Error::runtime("Bad data format in input.")),
        Marker::FixArray(length) => array(lua, input, length.into(), depth)?,
        Marker::Array16 => {
            let length = unsigned(input, 2)?;
            array(lua, input, length, depth)?
        }
        Marker::Array32 => {
            let length = unsigned(input, 4)?;
            array(lua, input, length, depth)?
        }
        Marker::FixMap(length) => map(lua, input, length.into(), depth)?,
        Marker::Map16 => {
            let length = unsigned(input, 2)?;
            map(lua, input, length, depth)?
        }
        Marker::Map32 => {
            let length = unsigned(input, 4)?;
            map(lua, input, length, depth)?
        }
        _ => return Err(Error::runtime("Bad data format in input.")),
    })
}

fn array(lua: &Lua, input: &mut Cursor<&[u8]>, length: u64, depth: usize) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for place in 1..=length {
        table.raw_set(place, read(lua, input, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}

fn map(lua: &Lua, input: &mut Cursor<&[u8]>, length: u64, depth: usize) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for _ in 0..length {
        let key = read(lua, input, depth + 1)?;
        table.raw_set(key, read(lua, input, depth + 1)?)?;
    }
    Ok(Value::Table(table))
}
