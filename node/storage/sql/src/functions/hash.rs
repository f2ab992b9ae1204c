//! `hashtext`: the hash by which programs make numbers of names, such as for advisory
//! locks.

use super::call::{Function, Manner::Strict, int};
use crate::signature::Lines;
use crate::values::hash::hash;
use crate::values::slots::{combined_slot, slot_of};

pub(crate) const FUNCTIONS: Lines = &[
    ("hashtext(text) -> int4", "rung_hashtext({0})"),
    // See `sharding`.
    ("rung_slot(int8) -> int4", "rung_slot({0})"),
    ("rung_slot(text) -> int4", "rung_slot({0})"),
    ("rung_slot(uuid) -> int4", "rung_slot({0})"),
    ("rung_slot(int4, int8) -> int4", "rung_slot({0}, {1})"),
    ("rung_slot(int4, text) -> int4", "rung_slot({0}, {1})"),
    ("rung_slot(int4, uuid) -> int4", "rung_slot({0}, {1})"),
];

pub(crate) const CALLS: &[Function] = &[
    ("rung_hashtext", 1, Strict, |c| int(hash(c.text(0)?.as_bytes()).cast_signed())),
    ("rung_slot", 1, Strict, |c| int(i32::from(slot_of(c.get(0)).unwrap_or_default()))),
    ("rung_slot", 2, Strict, |c| {
        let leading = c.get(0).as_i64().ok().and_then(|slot| u16::try_from(slot).ok());
        int(i32::from(leading.and_then(|it| combined_slot(it, c.get(1))).unwrap_or_default()))
    }),
];
