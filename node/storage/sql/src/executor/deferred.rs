//! Foreign keys that are checked when their transaction ends, or when it asks for it.
#![allow(unsafe_code)]

use rusqlite::{Connection, ffi};

use super::{Executor, errors};
use crate::{Catalog, Complete, Constraint, ConstraintKind, SqlError, SqlState};

impl Executor {
    /// `SET CONSTRAINTS`; no names mean all of them. What is immediate from now on is
    /// checked once, and what comes after it when the transaction ends.
    pub(super) fn set_constraints(
        &mut self,
        names: &[String],
        deferred: bool,
    ) -> Result<Complete, SqlError> {
        let catalog = self.catalog()?;
        let mut is_news = false;
        for name in names {
            is_news |= !is_initially_deferred(&catalog, name)?;
        }
        if names.is_empty() {
            let all = catalog.relations.values().flat_map(|relation| &relation.constraints);
            is_news = all.filter_map(deferral).any(|initially| initially == Some(false));
        }
        if deferred && is_news {
            let defer = self.connection.execute_batch("PRAGMA defer_foreign_keys = ON");
            defer.map_err(|error| errors::plain(&error))?;
        }
        match violation(&self.connection) {
            Some(error) if !deferred => Err(error),
            _ => Ok(Complete { tag: "SET CONSTRAINTS".to_owned(), ..Complete::default() }),
        }
    }
}

/// Whether a foreign key waits for the end of the transaction by itself; nothing if it
/// cannot wait, and no answer for what is none.
fn deferral(constraint: &Constraint) -> Option<Option<bool>> {
    match constraint.kind {
        ConstraintKind::ForeignKey { deferrable, initially_deferred, .. } => {
            Some(deferrable.then_some(initially_deferred))
        }
        _ => None,
    }
}

fn is_initially_deferred(catalog: &Catalog, name: &str) -> Result<bool, SqlError> {
    let mut found = catalog.relations.values().filter_map(|relation| relation.constraint(name));
    let Some(first) = found.next() else {
        let message = format!("constraint \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
    };
    let all = std::iter::once(first).chain(found);
    all.map(|constraint| deferral(constraint).flatten())
        .reduce(|one, other| Some(one? && other?))
        .flatten()
        .ok_or_else(|| {
            let message = format!("constraint \"{name}\" is not deferrable");
            SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
        })
}

/// SQLite counts violations while a transaction runs; looking at the count is cheap,
/// unlike checking all rows.
pub(super) fn violation(connection: &Connection) -> Option<SqlError> {
    let (mut current, mut highest) = (0, 0);
    // SAFETY: the handle is that of an open connection which this thread has borrowed,
    // and SQLite writes to the two integers only during the call.
    let result = unsafe {
        ffi::sqlite3_db_status(
            connection.handle(),
            ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
            &raw mut current,
            &raw mut highest,
            0,
        )
    };
    if result != ffi::SQLITE_OK || current == 0 {
        return None;
    }
    Some(
        SqlError::new(
            SqlState::FOREIGN_KEY_VIOLATION,
            "the transaction violates a deferred foreign key constraint",
        )
        .hint("Insert the referenced rows before COMMIT."),
    )
}
