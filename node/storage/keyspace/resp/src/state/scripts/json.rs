//! `cjson`, as scripts know it from Redis.

use mlua::{LightUserData, Lua, LuaString, Table, Value};
use serde_json::{Map, Number, Value as Json};

use super::number_text;

/// How deeply values may nest, in both directions.
const DEEPEST: usize = 128;
/// An array with more elements must have at least half of them.
const SPARSE: usize = 10;
const NULL: Value = Value::LightUserData(LightUserData(std::ptr::null_mut()));

/// Adds it to the globals.
pub fn provide(lua: &Lua) -> mlua::Result<()> {
    // These are only in texts. Redis writes them so.
    let escape = |text: String| text.replace('/', "\\/").replace('\u{7f}', "\\u007f");
    let encode = move |_: &Lua, value: Value| Ok(escape(json(&value, 0)?.to_string()));
    let decode = |lua: &Lua, text: LuaString| {
        let json = serde_json::from_slice(&text.as_bytes());
        value(lua, json.map_err(|error| mlua::Error::runtime(format!("invalid JSON: {error}")))?)
    };
    let cjson = lua.create_table()?;
    cjson.raw_set("null", NULL)?;
    cjson.raw_set("encode", lua.create_function(encode)?)?;
    cjson.raw_set("decode", lua.create_function(decode)?)?;
    lua.globals().raw_set("cjson", cjson)
}

fn refused(value: &Value, why: &str) -> mlua::Error {
    mlua::Error::runtime(format!("Cannot serialise {}: {why}", value.type_name()))
}

fn json(value: &Value, depth: usize) -> mlua::Result<Json> {
    Ok(match value {
        Value::Nil => Json::Null,
        value if *value == NULL => Json::Null,
        Value::Boolean(flag) => Json::Bool(*flag),
        Value::Integer(number) => Json::from(*number),
        Value::Number(number) => {
            // With 14 digits, as Lua writes numbers.
            let short = format!("{number:.13e}").parse().ok().and_then(Number::from_f64);
            Json::Number(short.ok_or_else(|| refused(value, "must not be NaN or Inf"))?)
        }
        Value::String(text) => Json::String(text.to_string_lossy()),
        Value::Table(_) if depth == DEEPEST => return Err(refused(value, "excessive nesting")),
        Value::Table(table) => match length(table)? {
            Some(length) => {
                let elements = (1..=length).map(|at| json(&table.raw_get(at)?, depth + 1));
                Json::Array(elements.collect::<mlua::Result<_>>()?)
            }
            None => object(table, depth)?,
        },
        _ => return Err(refused(value, "type not supported")),
    })
}

/// The last place of an array; nothing if the table is none.
fn length(table: &Table) -> mlua::Result<Option<usize>> {
    let (mut last, mut count) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        let place = match pair?.0 {
            Value::Integer(place) => usize::try_from(place).unwrap_or(0),
            _ => 0,
        };
        if place == 0 {
            return Ok(None);
        }
        (last, count) = (last.max(place), count + 1);
    }
    if last > SPARSE && last > count * 2 {
        return Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array"));
    }
    Ok((last > 0).then_some(last))
}

fn object(table: &Table, depth: usize) -> mlua::Result<Json> {
    let mut fields = Map::new();
    for pair in table.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let key = match &key {
            Value::String(text) => text.to_string_lossy(),
            Value::Integer(number) => number.to_string(),
            Value::Number(number) => number_text(*number),
            _ => {
                let value = Value::Table(table.clone());
                return Err(refused(&value, "table key must be a number or string"));
            }
        };
        fields.insert(key, json(&value, depth + 1)?);
    }
    Ok(Json::Object(fields))
}

fn value(lua: &Lua, json: Json) -> mlua::Result<Value> {
    Ok(match json {
        Json::Null => NULL,
        Json::Bool(flag) => Value::Boolean(flag),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(elements) => {
            let elements = elements.into_iter().map(|element| value(lua, element));
            let elements = elements.collect::<mlua::Result<Vec<_>>>()?;
            Value::Table(lua.create_sequence_from(elements)?)
        }
        Json::Object(fields) => {
            let fields = fields.into_iter().map(|(key, field)| Ok((key, value(lua, field)?)));
            Value::Table(lua.create_table_from(fields.collect::<mlua::Result<Vec<_>>>()?)?)
        }
    })
}
