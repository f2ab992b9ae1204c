//! Foreign keys that are checked when their transaction ends, or when it asks for it.
//!
//! SQLite can defer only the keys that are declared `INITIALLY DEFERRED`, or all keys. The executor
//! therefore checks after each write whether a key that should be immediate has been violated.
#![allow(unsafe_code)]

use std::collections::BTreeMap;

use rusqlite::types::Value;
use rusqlite::{Connection, ffi};

use super::{Executor, cascades, errors};
use crate::analyze::Plan;
use crate::{Catalog, Complete, Constraint, ConstraintKind, Context, Effects, SqlError, SqlState};

/// Holds the modes of `SET CONSTRAINTS`. As a local setting, it follows savepoints and ends with
/// the transaction. Sessions of earlier releases accept the name as a custom one.
const MODES: &str = "_rung.constraints";
/// Stands for `ALL` among the names.
const ALL: &str = "";

impl Context {
    /// Whether each constraint that the transaction has named is deferred.
    fn constraint_modes(&self) -> BTreeMap<String, bool> {
        self.settings.get(MODES).and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default()
    }

    /// What the session retains of `SET CONSTRAINTS`. No names mean `ALL`.
    pub fn constraint_effects(&self, names: &[String], deferred: bool) -> Effects {
        let mut modes = match names {
            [] => BTreeMap::from([(ALL.to_owned(), deferred)]),
            _ => self.constraint_modes(),
        };
        modes.extend(names.iter().map(|name| (name.clone(), deferred)));
        let setting = (MODES.to_owned(), serde_json::json!(modes).to_string(), true);
        Effects { settings: vec![setting], ..Effects::default() }
    }
}

impl Executor {
    /// Runs a write, and checks its foreign keys when it ends, as PostgreSQL does.
    pub(super) fn checking_keys(
        &mut self,
        plan: &Plan,
        values: &[Value],
        context: &Context,
        mut write: impl FnMut(&mut Self) -> Result<Complete, SqlError>,
    ) -> Result<Complete, SqlError> {
        let was_violated = self.deferred_violation().is_some();
        match write(self) {
            Ok(complete) => {
                self.check_immediate(plan, values, was_violated, context).map(|()| complete)
            }
            // SQLite checks RESTRICT after each row. Turning deferral off forgets violations, so
            // there must be none.
            Err(error)
                if error.state == SqlState::FOREIGN_KEY_VIOLATION
                    && !was_violated
                    && !self.defers_all()
                    && cascades::may_satisfy_restrict(plan, &self.catalog) =>
            {
                self.batch("SAVEPOINT _rung_keys; PRAGMA defer_foreign_keys = ON")?;
                let result = write(self).and_then(|complete| match self.deferred_violation() {
                    Some(_) => Err(error),
                    None => Ok(complete),
                });
                let undo = if result.is_ok() { "" } else { "ROLLBACK TO _rung_keys;" };
                let end = format!("PRAGMA defer_foreign_keys = OFF; {undo} RELEASE _rung_keys");
                let ended = self.batch(&end);
                result.and_then(|complete| ended.map(|()| complete))
            }
            Err(error) => Err(error),
        }
    }

    /// Fails if a write has caused a violation that no deferred key explains. SQLite reports only
    /// whether there is any, so one that a deferred key may explain is left to `COMMIT`.
    pub(super) fn check_immediate(
        &self,
        plan: &Plan,
        values: &[Value],
        was_violated: bool,
        context: &Context,
    ) -> Result<(), SqlError> {
        if was_violated || self.deferred_violation().is_none() {
            return Ok(());
        }
        let (Some(target), Some(written)) = (&plan.target, self.tables_of(plan)) else {
            return Ok(());
        };
        let modes = context.constraint_modes();
        let is_written = |name: &str| written.iter().any(|it| **it == *name);
        let is_explained = self.catalog.relations.values().any(|child| {
            child.constraints.iter().any(|key| {
                matches!(&key.kind,
                    ConstraintKind::ForeignKey { table, deferrable: true, initially_deferred, .. }
                    if *modes.get(&key.name).or(modes.get(ALL)).unwrap_or(initially_deferred)
                        && (is_written(&child.name) || is_written(table)))
            })
        });
        if is_explained { Ok(()) } else { Err(self.foreign_key(target, plan, values)) }
    }

    fn defers_all(&self) -> bool {
        self.connection.pragma_query_value(None, "defer_foreign_keys", |it| it.get(0)) != Ok(false)
    }

    fn batch(&self, text: &str) -> Result<(), SqlError> {
        self.connection.execute_batch(text).map_err(|error| errors::plain(&error))
    }

    /// `SET CONSTRAINTS`; no names mean all of them.
    pub(super) fn set_constraints(
        &mut self,
        names: &[String],
        deferred: bool,
        context: &Context,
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
            self.batch("PRAGMA defer_foreign_keys = ON")?;
        }
        let effects = context.constraint_effects(names, deferred);
        match violation(&self.connection) {
            Some(error) if !deferred => Err(error),
            _ => Ok(Complete { tag: "SET CONSTRAINTS".to_owned(), effects, ..Complete::default() }),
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
