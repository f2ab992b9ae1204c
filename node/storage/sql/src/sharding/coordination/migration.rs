//! Schema changes that keep every row findable and every shard able to move its rows.

use std::collections::BTreeSet;

use sqlparser::ast::{self, AlterColumnOperation, AlterTableOperation, CommentObject};

use super::{Checks, Need};
use crate::analyze::{quoted, quoted_string};
use crate::catalog::shard_keys::{check_foreign_keys_of, declared_in, keyed_tables, may_be_key};
use crate::parse::names;
use crate::sharding::{Share, Spread, comment_with, key_of, share, spread_of};
use crate::statement::{Body, Statement};
use crate::{Catalog, Complete, Context, Executor, Relation, RelationKind, SqlError, SqlState};

impl Executor {
    /// Executes a client's schema change in a file that may be a shard.
    pub(crate) fn change_schema_on_shard(
        &mut self,
        statement: &Statement,
        context: &Context,
    ) -> Result<Complete, SqlError> {
        if context.is_internal || !statement.changes_schema() {
            return self.change_schema(statement, context);
        }
        let before = self.catalog()?;
        let Some(share) = self.partial_share()? else {
            let complete = self.change_schema(statement, context)?;
            // A key that cannot be declared again is reported by the next split.
            return match self.declare_renamed_keys(&before, context) {
                Err(error) if error.state != SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE => {
                    Err(error)
                }
                _ => Ok(complete),
            };
        };
        if context.coordination.is_none() && share::is_upgraded(self.connection())? {
            return Err(Need::Broadcast.error());
        }
        let done = self.atomically(|executor| executor.lead(&share, statement, &before, context));
        self.schema_changed();
        done
    }

    /// Changes the schema on shard 0, and logs what the other shards must do.
    fn lead(
        &mut self,
        share: &Share,
        statement: &Statement,
        before: &Catalog,
        context: &Context,
    ) -> Result<Complete, SqlError> {
        let known: BTreeSet<u32> = self.unique_keys()?.iter().map(|key| key.oid).collect();
        let commented = commented_table(statement, before);
        let retained = commented.and_then(|(table, text)| retained_declaration(table, text));
        let mut complete = match &retained {
            Some((table, comment)) => self.set_comment(table, comment, context)?,
            None => self.migrate(share, statement, context)?,
        };
        complete.notices.extend(retained.map(|(table, comment)| {
            format!("the comment of \"{table}\" retains how the table is sharded: {comment}")
        }));
        self.declare_renamed_keys(before, context)?;
        let after = self.catalog()?;
        check_declarations(before, &after)?;
        self.check_new_foreign_keys(before)?;
        if context.coordination.is_none() {
            return Ok(complete);
        }
        let retyped = retyped_table(statement);
        let is_retyped = |table: &Relation| retyped.as_ref() == Some(&table.name);
        for table in after.relations.values().filter(|table| is_reference(table)) {
            // New values may be random, or come from a sequence that differs between shards.
            let is_same = before.relation_by_oid(table.oid).is_some_and(|old| {
                is_reference(old) && old.columns.len() >= table.columns.len() && !is_retyped(table)
            });
            if !is_same {
                self.publish(table)?;
            }
        }
        let keys = self.unique_keys()?.into_iter();
        let validate = keys.filter(|key| !known.contains(&key.oid) || is_retyped(&key.table));
        let declared = commented.and_then(|(_, text)| declared_in(text));
        let relocate = matches!(declared, Some(Spread::Key(_)));
        Checks { validate: validate.map(|key| key.oid).collect(), relocate, ..Checks::default() }
            .attach(&mut complete)?;
        Ok(complete)
    }

    /// Executes one schema change on this shard's rows.
    pub(super) fn migrate(
        &mut self,
        share: &Share,
        statement: &Statement,
        context: &Context,
    ) -> Result<Complete, SqlError> {
        let before = self.catalog()?;
        let retyped = retyped_table(statement);
        // A change that shard 0 has committed must be applied, whatever it does to the keys.
        let may_refuse = context.coordination.is_some() || !context.is_internal;
        let is_checked = |table: &Relation| may_refuse && retyped.as_ref() == Some(&table.name);
        let complete = self
            .keeping_rows_in_place(share, is_checked, |it| it.change_schema(statement, context))?;
        let has_other_ranges = self.catalog()?.sequences.iter().any(|(name, sequence)| {
            before.sequences.get(name).is_some_and(|old| old.data_type != sequence.data_type)
        });
        if retyped.is_some() || has_other_ranges {
            share::forget_ranges(self.connection())?;
        }
        Ok(complete)
    }

    fn set_comment(
        &mut self,
        table: &str,
        comment: &str,
        context: &Context,
    ) -> Result<Complete, SqlError> {
        let text = format!("COMMENT ON TABLE {} IS {}", quoted(table), quoted_string(comment));
        self.change_schema(&crate::parse(&text)?.remove(0), context)
    }

    /// Updates the comments that name a key column by its former name.
    fn declare_renamed_keys(
        &mut self,
        before: &Catalog,
        context: &Context,
    ) -> Result<(), SqlError> {
        let after = self.catalog()?;
        for old in before.relations.values() {
            let Some(key) = key_of(old) else { continue };
            let Some(table) = after.relation_by_oid(old.oid) else { continue };
            let mut renamed = key.clone();
            for column in key.columns_of(old).unwrap_or_default() {
                if let Some(new) = table.columns.iter().find(|it| it.number == column.number) {
                    renamed = renamed.renamed(&column.name, &new.name);
                }
            }
            if renamed != key {
                let comment = comment_with(table, Some(&Spread::Key(renamed)));
                self.set_comment(&table.name, &comment, context)?;
            }
        }
        Ok(())
    }

    /// Refuses a new foreign key to rows of other shards. An empty table may have one, since its
    /// key is declared by a later statement; until then it accepts no rows.
    pub(super) fn check_new_foreign_keys(&mut self, before: &Catalog) -> Result<(), SqlError> {
        let after = self.catalog()?;
        for table in after.relations.values() {
            let old = before.relation_by_oid(table.oid);
            if old.is_none_or(|old| check_foreign_keys_of(old, before).is_ok()) {
                self.check_foreign_keys_of_rows(table, &after)?;
            }
        }
        Ok(())
    }

    pub(in crate::sharding) fn check_foreign_keys_of_rows(
        &self,
        table: &Relation,
        catalog: &Catalog,
    ) -> Result<(), SqlError> {
        match check_foreign_keys_of(table, catalog) {
            Err(error) if self.has_rows(table)? => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) fn has_rows(&self, table: &Relation) -> Result<bool, SqlError> {
        let query = format!("SELECT 1 FROM {} LIMIT 1", quoted(&table.name));
        Ok(self.select_integer(&query, [])?.is_some())
    }
}

fn is_reference(table: &Relation) -> bool {
    table.kind == RelationKind::Table && spread_of(table) == Some(Spread::Reference)
}

/// The table of a `COMMENT ON TABLE`, and its new comment.
fn commented_table<'a>(
    statement: &'a Statement,
    catalog: &'a Catalog,
) -> Option<(&'a Relation, &'a str)> {
    let Body::Statement(ast) = statement.body() else { return None };
    let ast::Statement::Comment {
        object_type: CommentObject::Table | CommentObject::View,
        object_name,
        comment,
        ..
    } = &**ast
    else {
        return None;
    };
    let table = catalog.relation(&names::object(object_name).ok()?)?;
    Some((table, comment.as_deref().unwrap_or_default()))
}

/// The table's name and a comment that still declares how it is sharded, if `text` does not.
fn retained_declaration(table: &Relation, text: &str) -> Option<(String, String)> {
    let spread = spread_of(table).filter(|_| declared_in(text).is_none())?;
    let commented = Relation { comment: Some(text.to_owned()), ..table.clone() };
    Some((table.name.clone(), comment_with(&commented, Some(&spread))))
}

/// The table of an `ALTER COLUMN ... TYPE`, which may give its rows any values.
fn retyped_table(statement: &Statement) -> Option<String> {
    let Body::Statement(ast) = statement.body() else { return None };
    let ast::Statement::AlterTable(alter) = &**ast else { return None };
    let retypes = alter.operations.iter().any(|operation| {
        matches!(
            operation,
            AlterTableOperation::AlterColumn { op: AlterColumnOperation::SetDataType { .. }, .. }
        )
    });
    retypes.then(|| names::object(&alter.name).ok())?
}

/// Refuses a schema in which a sharded table has lost its key or changed its kind.
fn check_declarations(before: &Catalog, after: &Catalog) -> Result<(), SqlError> {
    for table in after.relations.values() {
        let Some(old) = before.relation_by_oid(table.oid) else { continue };
        if spread_of(old).is_some() && is_reference(old) != is_reference(table) {
            return Err(SqlError::not_supported(
                format!("changing \"{}\" between a sharded and a reference table", table.name),
                "Create a new table and copy the rows, or merge the shards first.",
            ));
        }
        if check_key(old).is_ok() {
            check_key(table)?;
        }
    }
    match keyed_tables(before) {
        Ok(_) => keyed_tables(after).map(drop),
        Err(_) => Ok(()),
    }
}

/// Fails if a column of the table's shard key cannot place rows.
pub(super) fn check_key(table: &Relation) -> Result<(), SqlError> {
    for name in key_of(table).iter().flat_map(|key| key.columns()) {
        let is_primary = table.primary_key().is_some_and(|key| key.columns.contains(name));
        let requirement = match table.column(name) {
            None => "exist",
            Some(column) if !may_be_key(&column.data_type.base) => {
                "be an integer, a string or a UUID"
            }
            Some(column) if !column.not_null && !is_primary => "be NOT NULL",
            Some(_) => continue,
        };
        let table = &table.name;
        let message =
            format!("column \"{name}\" is the shard key of \"{table}\" and must {requirement}");
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
            .hint("To change the key, use COMMENT ON TABLE ... IS 'shard key: column'."));
    }
    Ok(())
}

/// Fails if the rows of some table cannot be moved by their keys.
pub(in crate::sharding) fn check_movable(catalog: &Catalog) -> Result<(), SqlError> {
    catalog.relations.values().try_for_each(|table| check_key(table))
}
