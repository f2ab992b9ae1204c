//! `pg_advisory_lock` and its kin.

use rusqlite::types::Value;

use super::call::{Call, Function, Manner::Stable, Outcome, int, text};
use crate::advisory::{Lock, LockKey, LockLife, LockMode};
use crate::signature::Lines;
use crate::{SqlError, SqlState};

pub(crate) const FUNCTIONS: Lines = &[
    ("pg_advisory_lock(int8) -> void", "rung_advisory('lock', 1, {0}, 0)"),
    ("pg_advisory_lock(int4, int4) -> void", "rung_advisory('lock', 2, {0}, {1})"),
    ("pg_advisory_lock_shared(int8) -> void", "rung_advisory('lock_shared', 1, {0}, 0)"),
    ("pg_advisory_lock_shared(int4, int4) -> void", "rung_advisory('lock_shared', 2, {0}, {1})"),
    ("pg_advisory_xact_lock(int8) -> void", "rung_advisory('xact_lock', 1, {0}, 0)"),
    ("pg_advisory_xact_lock(int4, int4) -> void", "rung_advisory('xact_lock', 2, {0}, {1})"),
    ("pg_advisory_xact_lock_shared(int8) -> void", "rung_advisory('xact_lock_shared', 1, {0}, 0)"),
    (
        "pg_advisory_xact_lock_shared(int4, int4) -> void",
        "rung_advisory('xact_lock_shared', 2, {0}, {1})",
    ),
    ("pg_try_advisory_lock(int8) -> bool", "rung_advisory('try_lock', 1, {0}, 0)"),
    ("pg_try_advisory_lock(int4, int4) -> bool", "rung_advisory('try_lock', 2, {0}, {1})"),
    ("pg_try_advisory_lock_shared(int8) -> bool", "rung_advisory('try_lock_shared', 1, {0}, 0)"),
    (
        "pg_try_advisory_lock_shared(int4, int4) -> bool",
        "rung_advisory('try_lock_shared', 2, {0}, {1})",
    ),
    ("pg_try_advisory_xact_lock(int8) -> bool", "rung_advisory('try_xact_lock', 1, {0}, 0)"),
    (
        "pg_try_advisory_xact_lock(int4, int4) -> bool",
        "rung_advisory('try_xact_lock', 2, {0}, {1})",
    ),
    (
        "pg_try_advisory_xact_lock_shared(int8) -> bool",
        "rung_advisory('try_xact_lock_shared', 1, {0}, 0)",
    ),
    (
        "pg_try_advisory_xact_lock_shared(int4, int4) -> bool",
        "rung_advisory('try_xact_lock_shared', 2, {0}, {1})",
    ),
    ("pg_advisory_unlock(int8) -> bool", "rung_advisory('unlock', 1, {0}, 0)"),
    ("pg_advisory_unlock(int4, int4) -> bool", "rung_advisory('unlock', 2, {0}, {1})"),
    ("pg_advisory_unlock_shared(int8) -> bool", "rung_advisory('unlock_shared', 1, {0}, 0)"),
    (
        "pg_advisory_unlock_shared(int4, int4) -> bool",
        "rung_advisory('unlock_shared', 2, {0}, {1})",
    ),
    ("pg_advisory_unlock_all() -> void", "rung_advisory('unlock_all', 0, 0, 0)"),
];

pub(crate) const CALLS: &[Function] = &[("rung_advisory", 4, Stable, advisory)];

/// What is done, of how many numbers the key is, and these.
fn advisory(call: &Call<'_>) -> Outcome {
    if call.is_null(2) || call.is_null(3) {
        return Ok(Value::Null);
    }
    let what = call.text(0)?;
    let locks = call.session().locks.clone();
    if what == "unlock_all" {
        if let Some(locks) = locks {
            locks.free_all_of_session();
        }
        return text("");
    }
    let key = match call.int(1)? {
        1 => LockKey::One(call.int(2)?),
        _ => LockKey::Two(call.int(2)? as i32, call.int(3)? as i32),
    };
    let (what, mode) = match what.strip_suffix("_shared") {
        Some(what) => (what, LockMode::Shared),
        None => (what, LockMode::Exclusive),
    };
    let life = if what.contains("xact") { LockLife::Transaction } else { LockLife::Session };
    let lock = Lock { key, mode, life };
    let Some(locks) = locks else {
        if what == "unlock" {
            // Whoever has locks is known by them.
            return int(0);
        }
        return Err(SqlError::not_supported(
            "an advisory lock taken by a statement that writes",
            "Acquire the lock first, in a separate SELECT.",
        ));
    };
    match what {
        "unlock" => int(i64::from(locks.free(lock))),
        "try_lock" | "try_xact_lock" => int(i64::from(locks.take(lock)?)),
        "lock" | "xact_lock" => locks.take_or_wait(lock).and_then(|()| text("")),
        _ => Err(SqlError::new(SqlState::INTERNAL, "an unknown kind of advisory lock")),
    }
}
