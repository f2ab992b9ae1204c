//! The tables of a database, and what prevents Citus from distributing them.

use std::collections::BTreeMap;

use rung_proto::api::{TableSpread, TableSpreadRequest};
use rung_proto::{Code, Failure};
use serde::Deserialize;

use super::Session;
use crate::sql::quoted;

/// A refusal lists at most this many obstacles.
const MAX_OBSTACLES: usize = 20;

const DISTRIBUTIONS: &str = "
    SELECT logicalrelid::text AS table, CASE
        WHEN partkey IS NOT NULL
            THEN json_build_object('key', column_to_column_name(logicalrelid, partkey))
        WHEN repmodel = 't' THEN to_json('reference'::text)
        ELSE to_json('schema'::text) END AS spread
    FROM pg_dist_partition WHERE colocationid <> 0 OR partkey IS NOT NULL";

/// A reason for a refusal, and the migration that removes it.
pub(super) type Obstacle = (String, String);
/// Shard keys by table.
pub(super) type Keys<'a> = BTreeMap<&'a str, &'a str>;

/// Names of tables, schemas and constraints are quoted for SQL. Names of columns are not.
#[derive(Debug, Deserialize)]
pub(super) struct Table {
    pub name: String,
    pub unqualified: String,
    pub schema: String,
    pub columns: Vec<Column>,
    unique_keys: Vec<UniqueKey>,
    pub foreign_keys: Vec<ForeignKey>,
    /// Those that apply however it is distributed.
    pub obstacles: Vec<Obstacle>,
    /// `None` if it is only on shard 0.
    pub spread: Option<TableSpread>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Column {
    pub name: String,
    type_name: String,
}

#[derive(Debug, Deserialize)]
struct UniqueKey {
    name: String,
    is_constraint: bool,
    definition: String,
    columns: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ForeignKey {
    pub name: String,
    pub target: String,
    pub definition: String,
    /// Whether an action such as `ON DELETE SET NULL` writes to all its columns.
    changes_columns: bool,
    /// Each column with the one that it references.
    columns: Vec<(String, String)>,
}

impl Table {
    pub fn type_of(&self, column: &str) -> Option<&str> {
        self.columns.iter().find(|it| it.name == column).map(|it| it.type_name.as_str())
    }

    pub fn drop_constraint(&self, name: &str) -> String {
        format!("ALTER TABLE {} DROP CONSTRAINT {name}", self.name)
    }

    fn unique_obstacle(&self, unique: &UniqueKey, key: &str) -> Obstacle {
        let UniqueKey { name, definition, .. } = unique;
        let operator = if definition.starts_with("EXCLUDE") { " WITH =" } else { "" };
        let widened = definition.replacen(" (", &format!(" ({}{operator}, ", quoted(key, '"')), 1);
        let migration = match unique.is_constraint {
            true => format!("{}, ADD CONSTRAINT {name} {widened}", self.drop_constraint(name)),
            false => format!("DROP INDEX {name}; {widened}"),
        };
        (format!("{name} does not include {key}"), migration)
    }
}

/// The app's tables.
#[derive(Debug)]
pub struct Schema {
    pub(super) tables: BTreeMap<String, Table>,
}

impl Schema {
    /// Reads it on the coordinator, with or without Citus.
    pub async fn read(session: &Session) -> Result<Self, Failure> {
        let tables: Vec<Table> = session.records(include_str!("schema.sql")).await?;
        let mut tables: BTreeMap<_, _> =
            tables.into_iter().map(|it| (it.name.clone(), it)).collect();
        if session.has_citus().await? {
            for row in session.records::<TableSpreadRequest>(DISTRIBUTIONS).await? {
                tables.entry(row.table).and_modify(|table| table.spread = Some(row.spread));
            }
        }
        Ok(Self { tables })
    }

    /// How each table is distributed.
    pub fn distributions(self) -> Vec<TableSpreadRequest> {
        let row = |it: Table| TableSpreadRequest {
            table: it.name,
            spread: it.spread.unwrap_or(TableSpread::First),
        };
        self.tables.into_values().map(row).collect()
    }

    pub(super) fn find(&self, name: &str) -> Result<&Table, Failure> {
        self.tables.get(name).or_else(|| self.tables.get(&quoted(name, '"'))).ok_or_else(|| {
            Failure::new(Code::NotFound, format!("there is no table {name}"))
                .next("`ctl shard ls` lists the tables")
        })
    }

    /// Every foreign key, between its table and its target.
    pub(super) fn links(&self) -> impl Iterator<Item = (&Table, &ForeignKey, &Table)> {
        let all =
            self.tables.values().flat_map(|it| it.foreign_keys.iter().map(move |key| (it, key)));
        all.filter_map(|(table, key)| Some((table, key, self.tables.get(&key.target)?)))
    }

    /// Adds the undistributed tables that foreign keys tie to these shard keys. Citus cannot
    /// enforce a foreign key between a sharded table and an undistributed one.
    pub(super) fn with_related<'a>(&'a self, mut keys: Keys<'a>) -> Keys<'a> {
        loop {
            let known = keys.len();
            for (table, link, target) in self.links() {
                for (own, other) in &link.columns {
                    for (from, key, to, column) in
                        [(table, own, target, other), (target, other, table, own)]
                    {
                        if keys.get(&*from.name) == Some(&key.as_str()) && to.spread.is_none() {
                            keys.entry(&to.name).or_insert(column);
                        }
                    }
                }
            }
            if keys.len() == known {
                return keys;
            }
        }
    }

    /// What prevents these shard keys, if the other tables that they reference are on every shard.
    pub(super) fn obstacles(&self, keys: &Keys<'_>) -> Vec<Obstacle> {
        let key_of = |table: &Table| match &table.spread {
            Some(TableSpread::Key(key)) => Some(key.clone()),
            _ => keys.get(&*table.name).map(|key| (*key).to_owned()),
        };
        let mut found = Vec::new();
        for (table, link, target) in self.links() {
            if !keys.contains_key(&*table.name) && !keys.contains_key(&*target.name) {
                continue;
            }
            let (name, key) = (&link.name, key_of(table));
            let pair = link.columns.iter().find(|(own, _)| Some(own) == key.as_ref());
            match (pair, key_of(target)) {
                (Some((own, _)), _) if link.changes_columns => {
                    found.push((
                        format!("an action of {name} changes {own}"),
                        table.drop_constraint(name),
                    ));
                }
                (_, None) => {}
                (Some((own, other)), Some(wanted)) if *other == wanted => {
                    if let Some(wanted) =
                        target.type_of(other).filter(|it| Some(*it) != table.type_of(own))
                    {
                        let migration = format!(
                            "ALTER TABLE {} ALTER {} TYPE {wanted}",
                            table.name,
                            quoted(own, '"')
                        );
                        found.push((format!("{name} joins keys of different types"), migration));
                    }
                }
                (_, Some(wanted)) => {
                    let why =
                        format!("{name} does not match a shard key to {}.{wanted}", target.name);
                    found.push((why, table.drop_constraint(name)));
                }
            }
        }
        for (name, key) in keys {
            let table = &self.tables[*name];
            let narrow =
                table.unique_keys.iter().filter(|it| !it.columns.iter().any(|it| it == key));
            found.extend(narrow.map(|unique| table.unique_obstacle(unique, key)));
            found.extend(table.obstacles.iter().cloned());
        }
        found
    }
}

/// Fails if there are obstacles.
pub(super) fn refuse(what: &str, obstacles: Vec<Obstacle>) -> Result<(), Failure> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let (reasons, migration): (Vec<_>, Vec<_>) = obstacles.into_iter().take(MAX_OBSTACLES).unzip();
    Err(Failure::new(Code::Precondition, format!("Citus cannot distribute {what}"))
        .because(reasons.join("; "))
        .next(format!("migrate first: {}", migration.join("; "))))
}
