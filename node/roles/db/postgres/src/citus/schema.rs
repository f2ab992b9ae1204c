//! The tables of a database, and how they are distributed.

use std::collections::BTreeMap;

use rung_api::{TableSpread, TableSpreadRequest};
use rung_proto::{Code, Failure};
use serde::Deserialize;

use super::Session;
use crate::server::sql::quoted;

/// Reference tables that are not replicated yet; see [`Session::distribute`].
pub(super) const PENDING: &str = "
    SELECT tgrelid::regclass FROM pg_trigger t
    JOIN pg_description ON (classoid, objoid) = (t.tableoid, t.oid)
    WHERE tgname = 'rung_two_phase' AND NOT relation_is_a_known_shard(tgrelid)
        AND tgrelid NOT IN (SELECT logicalrelid FROM pg_dist_partition)";
const DISTRIBUTIONS: &str = "
    SELECT logicalrelid::text AS table, CASE
        WHEN partkey IS NOT NULL
            THEN json_build_object('key', column_to_column_name(logicalrelid, partkey))
        WHEN repmodel = 't' THEN to_json('reference'::text)
        WHEN colocationid = 0 THEN to_json('first'::text)
        ELSE to_json('schema'::text) END AS spread
    FROM pg_dist_partition";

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
    pub unique_keys: Vec<UniqueKey>,
    pub foreign_keys: Vec<ForeignKey>,
    /// Those that apply however it is distributed.
    pub obstacles: Vec<Obstacle>,
    /// `None` if it is only on shard 0.
    pub spread: Option<TableSpread>,
    /// Whether it is among [`PENDING`].
    #[serde(default)]
    pub is_pending: bool,
    /// Whether Citus manages it although it is only on shard 0.
    #[serde(default)]
    pub is_managed: bool,
}

#[derive(Debug, Deserialize)]
pub(super) struct Column {
    pub name: String,
    type_name: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct UniqueKey {
    pub name: String,
    pub is_constraint: bool,
    pub definition: String,
    pub columns: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ForeignKey {
    pub name: String,
    pub target: String,
    pub definition: String,
    /// Whether an action such as `ON DELETE SET NULL` writes to its columns.
    pub changes_columns: bool,
    /// The end of its definition, without such actions.
    pub safe_options: String,
    /// Each column with the one that it references.
    pub columns: Vec<(String, String)>,
}

impl Table {
    pub fn type_of(&self, column: &str) -> Option<&str> {
        self.columns.iter().find(|it| it.name == column).map(|it| it.type_name.as_str())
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
                tables.entry(row.table).and_modify(|table| match row.spread {
                    TableSpread::First => table.is_managed = true,
                    spread => table.spread = Some(spread),
                });
            }
            for name in session.rows(PENDING).await?.concat() {
                tables.entry(name).and_modify(|table| {
                    (table.spread, table.is_pending) = (Some(TableSpread::Reference), true);
                });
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
            if keys.len() > known {
                continue;
            }
            // A foreign key can be widened if its table also has the key column of its target.
            let widened = self.links().find_map(|(table, link, target)| {
                let key = *keys.get(&*target.name)?;
                let is_free = table.spread.is_none() && !keys.contains_key(&*table.name);
                let has_key = key != "id"
                    && table.type_of(key).is_some()
                    && link.columns.iter().all(|it| it.0 != key);
                (is_free && has_key).then_some((&*table.name, key))
            });
            let Some((table, key)) = widened else { return keys };
            keys.insert(table, key);
        }
    }

    /// The constraints, triggers and inheritance that a migration can change: pairs of a label and
    /// the rest of a description.
    pub(super) fn rules(&self) -> BTreeMap<String, String> {
        let mut rules = BTreeMap::new();
        for table in self.tables.values() {
            let unique = table.unique_keys.iter().map(|it| (&it.name, &it.definition));
            let foreign = table.foreign_keys.iter().map(|it| (&it.name, &it.definition));
            for (name, definition) in unique.chain(foreign) {
                rules.insert(format!("{name} on {}:", table.name), format!(" {definition}"));
            }
            rules.extend(table.obstacles.iter().map(|it| (it.0.clone(), String::new())));
        }
        rules
    }

    /// The constraints that have a shard key among several columns.
    pub fn widened(&self) -> Vec<String> {
        let mut found = Vec::new();
        for table in self.tables.values() {
            let Some(TableSpread::Key(key)) = &table.spread else { continue };
            let unique = table.unique_keys.iter().filter(|it| it.definition.contains(", "));
            let foreign = table
                .foreign_keys
                .iter()
                .filter(|it| it.columns.len() > 1 && it.columns.iter().any(|it| it.0 == *key));
            let all = unique
                .map(|it| (&it.name, &it.definition))
                .chain(foreign.map(|it| (&it.name, &it.definition)));
            found.extend(
                all.map(|(name, definition)| format!("{name} on {}: {definition}", table.name)),
            );
        }
        found
    }
}
