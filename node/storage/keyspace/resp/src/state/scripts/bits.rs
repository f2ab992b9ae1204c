//! `bit`: operations on 32 bits, as scripts know them from Redis.

use mlua::{Lua, Variadic};

type One = fn(i32) -> i32;
type Two = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;

/// The last 32 bits of a number, which is rounded to a whole one.
fn bits(number: f64) -> i32 {
    if number.is_finite() { number.round_ties_even() as i64 as i32 } else { 0 }
}

/// Adds it to the globals.
pub fn provide(lua: &Lua) -> mlua::Result<()> {
    let bit = lua.create_table()?;
    let one: [(&str, One); 3] =
        [("tobit", |it| it), ("bnot", |it| !it), ("bswap", i32::swap_bytes)];
    for (name, run) in one {
        bit.raw_set(name, lua.create_function(move |_, it: f64| Ok(run(bits(it))))?)?;
    }
    let many: [(&str, Two); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, run) in many {
        let all = move |_: &Lua, (first, others): (f64, Variadic<f64>)| {
            Ok(others.iter().fold(bits(first), |sum, it| run(sum, bits(*it))))
        };
        bit.raw_set(name, lua.create_function(all)?)?;
    }
    // Of the second number, only the last five bits count.
    let shifts: [(&str, Shift); 5] = [
        ("lshift", |it, by| it << by),
        ("rshift", |it, by| (it as u32 >> by) as i32),
        ("arshift", |it, by| it >> by),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, run) in shifts {
        let shift = move |_: &Lua, (it, by): (f64, f64)| Ok(run(bits(it), bits(by) as u32 & 31));
        bit.raw_set(name, lua.create_function(shift)?)?;
    }
    let tohex = |_: &Lua, (it, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, bits);
        let text = format!("{:08x}", bits(it));
        let text = &text[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 { text.to_uppercase() } else { text.to_owned() })
    };
    bit.raw_set("tohex", lua.create_function(tohex)?)?;
    lua.globals().raw_set("bit", bit)
}
