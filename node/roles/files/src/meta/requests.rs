//! Applies each request at most once, however often it is retried or delayed.

use std::time::Duration;

use rung_proto::encoding;
use rusqlite::{Connection, params};

use super::{Context, SCHEMA, apply, decoded, execute, has_tables, int, select_one, uint};
use crate::protocol::{Mutation, Refusal, Reply, RequestId};

/// How long the replies of an idle session are retained. Requests live for seconds.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// The caller commits after `Ok`, whatever the reply is, and rolls back after `Err`.
pub(crate) fn apply_once(
    db: &Connection,
    cx: &Context<'_>,
    id: RequestId,
    mutation: &Mutation,
) -> Result<Reply, Refusal> {
    if !has_tables(db)? {
        db.execute_batch(SCHEMA)?;
    }
    let (session, number) = (id.session.cast_signed(), int(id.number));
    let sql = "SELECT reply FROM requests WHERE session = ?1 AND number = ?2";
    if let Some(reply) = select_one(db, sql, [session, number], |row| decoded(row, 0))? {
        return Ok(reply);
    }
    // Floors ascend with numbers, and the row with the highest number is never deleted.
    let sql = "SELECT floor FROM requests WHERE session = ?1 ORDER BY number DESC LIMIT 1";
    if select_one(db, sql, [session], |row| uint(row, 0))?.is_some_and(|floor| id.number < floor) {
        return Err(Refusal::Uncertain);
    }
    let reply =
        if id.is_retry { apply_or_undo(db, cx, mutation)? } else { Ok(apply(db, cx, mutation)?) };
    let floor = int(id.floor);
    execute(db, "DELETE FROM requests WHERE session = ?1 AND number < ?2", [session, floor])?;
    let row = params![session, number, floor, int(cx.now_ms), encoding::encode(&reply)];
    execute(db, "INSERT INTO requests VALUES (?1, ?2, ?3, ?4, ?5)", row)?;
    Ok(reply)
}

fn apply_or_undo(db: &Connection, cx: &Context<'_>, mutation: &Mutation) -> Result<Reply, Refusal> {
    execute(db, "SAVEPOINT mutation", [])?;
    let reply = apply(db, cx, mutation);
    match reply {
        Ok(_) => {}
        Err(refusal @ Refusal::Retry { .. }) => return Err(refusal),
        Err(_) => execute(db, "ROLLBACK TO mutation", []).map(drop)?,
    }
    execute(db, "RELEASE mutation", [])?;
    Ok(reply)
}

pub(super) fn expire(db: &Connection, before: i64) -> rusqlite::Result<()> {
    let sql = "DELETE FROM requests WHERE session IN
        (SELECT session FROM requests GROUP BY session HAVING max(at) < ?1)";
    execute(db, sql, [before]).map(drop)
}
