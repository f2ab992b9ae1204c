//! What prevents Citus from distributing tables, and the migration that removes it.

use rung_api::TableSpread;
use rung_proto::{Code, Failure};

use super::schema::{ForeignKey, Keys, Schema, Table, UniqueKey};
use crate::server::sql::quoted;

/// A refusal lists at most this many obstacles.
const MAX_OBSTACLES: usize = 20;

/// Columns and foreign keys can change only after the constraints on them are dropped, so the
/// statements run in this order: all of `drop`, all of `alter`, all of `add`.
#[derive(Debug, Default)]
pub(super) struct Migration {
    reasons: Vec<String>,
    drop: Vec<String>,
    alter: Vec<String>,
    add: Vec<String>,
}

impl Migration {
    /// For these shard keys, if the other tables that they reference are on every shard.
    pub fn for_keys(schema: &Schema, keys: &Keys<'_>) -> Self {
        let key_of = |table: &Table| match &table.spread {
            Some(TableSpread::Key(key)) => Some(key.clone()),
            _ => keys.get(&*table.name).map(|key| (*key).to_owned()),
        };
        let mut migration = Self::default();
        for (table, link, target) in schema.links() {
            if keys.contains_key(&*table.name) || keys.contains_key(&*target.name) {
                migration.adapt_link((table, key_of(table)), link, (target, key_of(target)));
            }
        }
        for (name, key) in keys {
            let table = &schema.tables[*name];
            for unique in
                table.unique_keys.iter().filter(|it| !it.columns.iter().any(|it| it == key))
            {
                migration.widen(table, unique, key);
            }
            migration.prepare(table);
        }
        migration
    }

    /// Removes the obstacles that apply however a table is distributed.
    pub fn prepare(&mut self, table: &Table) {
        for (reason, statement) in &table.obstacles {
            if !self.alter.contains(statement) {
                self.alter(reason.clone(), statement.clone());
            }
        }
    }

    pub fn alter(&mut self, reason: String, statement: String) {
        self.reasons.push(reason);
        self.alter.push(statement);
    }

    pub fn drop_link(&mut self, reason: String, table: &Table, link: &ForeignKey) {
        self.reasons.push(reason);
        if table.is_managed {
            // Otherwise Citus may rebuild the table when it loses the foreign key.
            let name = quoted(&table.name, '\'');
            self.drop.push(format!("SELECT citus_add_local_table_to_metadata({name})"));
        }
        self.drop.push(format!("ALTER TABLE {} DROP CONSTRAINT {}", table.name, link.name));
    }

    fn widen(&mut self, table: &Table, unique: &UniqueKey, key: &str) {
        let (table, UniqueKey { name, definition, .. }) = (&table.name, unique);
        let operator = if definition.starts_with("EXCLUDE") { " WITH =" } else { "" };
        let widened = definition.replacen(" (", &format!(" ({}{operator}, ", quoted(key, '"')), 1);
        self.reasons.push(format!("{name} does not include {key}"));
        self.alter.extend(match unique.is_constraint {
            true => [
                format!("ALTER TABLE {table} DROP CONSTRAINT {name}"),
                format!("ALTER TABLE {table} ADD CONSTRAINT {name} {widened}"),
            ],
            false => [format!("DROP INDEX {name}"), widened.replacen(" ON ONLY ", " ON ", 1)],
        });
    }

    /// Adds the shard keys to a foreign key, and removes actions that would change them. Drops it
    /// if it can lead to another shard.
    fn adapt_link(
        &mut self,
        (table, key): (&Table, Option<String>),
        link: &ForeignKey,
        (target, wanted): (&Table, Option<String>),
    ) {
        let (name, mut pairs, mut reason) = (&link.name, link.columns.clone(), None);
        if let Some(wanted) = wanted {
            let mismatch = format!("{name} does not match a shard key to {}.{wanted}", target.name);
            let fits = |key: &&String| {
                pairs.iter().all(|(own, other)| (own == *key) == (*other == wanted))
            };
            let Some(key) = key.as_ref().filter(fits) else {
                return self.drop_link(mismatch, table, link);
            };
            if let Some(other) =
                target.type_of(&wanted).filter(|it| Some(*it) != table.type_of(key))
            {
                let alter =
                    format!("ALTER TABLE {} ALTER {} TYPE {other}", table.name, quoted(key, '"'));
                self.alter(format!("{name} joins keys of different types"), alter);
            }
            if pairs.iter().all(|(own, _)| own != key) {
                pairs.insert(0, (key.clone(), wanted));
                reason = Some(mismatch);
            }
        }
        if let Some(key) =
            key.filter(|key| link.changes_columns && pairs.iter().any(|it| it.0 == *key))
        {
            reason.get_or_insert(format!("an action of {name} changes {key}"));
        }
        let Some(reason) = reason else { return };
        self.drop_link(reason, table, link);
        let (own, other): (Vec<_>, Vec<_>) =
            pairs.iter().map(|(own, other)| (quoted(own, '"'), quoted(other, '"'))).unzip();
        let (table, own, other) = (&table.name, own.join(", "), other.join(", "));
        self.add.push(format!(
            "ALTER TABLE {table} ADD CONSTRAINT {name} FOREIGN KEY ({own}) REFERENCES {} ({other}){}",
            target.name, link.safe_options
        ));
    }

    /// One transaction, or nothing.
    pub fn statements(&self) -> Vec<String> {
        let (begin, commit) = (["BEGIN".to_owned()], ["COMMIT".to_owned()]);
        let all = [&begin[..], &self.drop, &self.alter, &self.add, &commit];
        if self.reasons.is_empty() { Vec::new() } else { all.concat() }
    }

    /// Fails if there are obstacles.
    pub fn refuse(&self, what: &str) -> Result<(), Failure> {
        let next = match self.reasons.len() {
            0 => return Ok(()),
            1..=MAX_OBSTACLES => format!("migrate first: {}", self.statements().join("; ")),
            count => format!("add --dry-run to print the migration for all {count} obstacles"),
        };
        Err(Failure::new(Code::Precondition, format!("Citus cannot distribute {what}"))
            .because(self.reasons[..self.reasons.len().min(MAX_OBSTACLES)].join("; "))
            .next(next))
    }
}
