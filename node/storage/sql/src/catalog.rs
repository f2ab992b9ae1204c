//! What a database holds, as its clients see it: tables, columns, constraints,
//! indexes, views, sequences.
//!
//! The catalog is data of the database itself: a row of JSON for each relation in
//! the table `_rung_relations`, written by the same transaction as the change, so
//! that it travels to replicas with the pages.

pub(crate) mod declared;
pub(crate) mod mentions;
pub(crate) mod oids;
pub(crate) mod regex_indexes;
pub(crate) mod shard_key;
pub(crate) mod shard_keys;
pub(crate) mod system_relations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Identity, PgType, TypeUse};
use crate::{SqlError, SqlState};
use declared::Declared;

/// Every relation of one database at one version. There is one schema, `public`.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Rises with each change of the schema.
    pub version: u64,
    /// By name, as SQLite knows it too.
    pub relations: BTreeMap<String, Arc<Relation>>,
    pub sequences: BTreeMap<String, Arc<Sequence>>,
    /// Which shard the file is, if its database was ever split.
    pub shard: Option<u16>,
    /// Its rows are in a database of PostgreSQL by now: nobody reads or writes them here.
    pub has_moved: bool,
    pub(crate) regex_indexes: regex_indexes::RegexIndexes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RelationKind {
    Table,
    View,
}

/// A table or a view.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Relation {
    /// From 16384 upwards, never used twice in a database.
    pub oid: u32,
    pub name: String,
    pub kind: RelationKind,
    pub columns: Vec<Column>,
    pub constraints: Vec<Constraint>,
    /// Those that no constraint owns.
    pub indexes: Vec<Index>,
    /// A view's query as PostgreSQL's text.
    pub definition: Option<String>,
    pub comment: Option<String>,
    /// The number that the next new column gets; 0 stands for one more than the last
    /// column's.
    #[serde(default)]
    pub next_column: i16,
    #[serde(default, skip_serializing_if = "RowFormat::is_plain")]
    pub row_format: RowFormat,
    #[serde(default, skip_serializing_if = "Declared::is_empty")]
    pub declared: Declared,
}

/// How a table's stored rows differ from its columns, after changes that did not rewrite them.
/// It describes one file, so it may differ between shards.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct RowFormat {
    /// The numbers of dropped columns that still have a place in each row.
    pub(crate) dropped: BTreeSet<i16>,
    /// By column number, SQLite's literal of the value in rows that predate the column.
    pub(crate) missing: BTreeMap<i16, String>,
    /// Whether rows are stored by their primary key, if that no longer follows from the columns.
    pub(crate) is_keyed: Option<bool>,
    /// Whether `jsonb`, arrays and index expressions have their types' collations. Needs cluster
    /// format 22. Without it, SQLite's schema may also hold an earlier release's translation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_collations: bool,
}

impl RowFormat {
    fn is_plain(&self) -> bool {
        *self == Self::default()
    }
}

impl Relation {
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub fn constraint(&self, name: &str) -> Option<&Constraint> {
        self.constraints.iter().find(|constraint| constraint.name == name)
    }

    pub fn primary_key(&self) -> Option<&Constraint> {
        self.constraints.iter().find(|constraint| constraint.kind == ConstraintKind::PrimaryKey)
    }

    /// The primary key and the unique constraints.
    pub fn keys(&self) -> impl Iterator<Item = &Constraint> {
        self.constraints.iter().filter(|constraint| {
            matches!(constraint.kind, ConstraintKind::PrimaryKey | ConstraintKind::Unique)
        })
    }
}

impl Catalog {
    pub fn relation(&self, name: &str) -> Option<&Arc<Relation>> {
        self.relations.get(name)
    }

    pub fn relation_by_oid(&self, oid: u32) -> Option<&Arc<Relation>> {
        self.relations.values().find(|relation| relation.oid == oid)
    }

    /// The relation that has an index of this name; the index may be a constraint's.
    pub fn relation_of_index(&self, name: &str) -> Option<&Arc<Relation>> {
        self.relations.values().find(|relation| {
            relation.indexes.iter().any(|index| index.name == name)
                || relation.keys().any(|key| key.name == name)
        })
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    /// PostgreSQL's attnum, from 1, never used twice in a table.
    pub number: i16,
    pub data_type: TypeUse,
    pub not_null: bool,
    /// PostgreSQL's text of the default expression, or of a generated column's.
    pub default: Option<String>,
    pub identity: Option<Identity>,
    /// Generated always as (default) stored.
    pub generated: bool,
    /// The sequence that a serial or identity column owns.
    pub sequence: Option<String>,
    pub comment: Option<String>,
}

impl Column {
    /// One without rules, which may be null.
    pub fn plain(name: String, number: i16, data_type: TypeUse) -> Self {
        Self {
            name,
            number,
            data_type,
            not_null: false,
            default: None,
            identity: None,
            generated: false,
            sequence: None,
            comment: None,
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConstraintKind {
    PrimaryKey,
    Unique,
    Check {
        expression: String,
    },
    ForeignKey {
        table: String,
        columns: Vec<String>,
        on_update: String,
        on_delete: String,
        deferrable: bool,
        initially_deferred: bool,
    },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Constraint {
    pub oid: u32,
    pub name: String,
    pub kind: ConstraintKind,
    pub columns: Vec<String>,
    /// The index that enforces a primary key or unique constraint.
    pub index_oid: Option<u32>,
    /// Rows that were there before it have not been checked: `NOT VALID`.
    #[serde(default)]
    pub not_valid: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Index {
    pub oid: u32,
    pub name: String,
    pub unique: bool,
    /// Column names or expressions, with `DESC` where it was said, as PostgreSQL's text.
    pub keys: Vec<String>,
    /// The condition of a partial index.
    pub predicate: Option<String>,
}

impl Index {
    /// Whether it indexes the slots of a shard key, which clients do not see.
    pub(crate) fn is_internal(&self) -> bool {
        self.keys.iter().any(|key| key.starts_with("rung_slot"))
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sequence {
    pub oid: u32,
    pub name: String,
    pub data_type: PgType,
    pub start: i64,
    pub increment: i64,
    pub minimum: i64,
    pub maximum: i64,
    pub cycle: bool,
    /// Table and column that own it.
    pub owned_by: Option<(String, String)>,
}

/// An index key's expression, and whether it descends. Where nulls stand in an index
/// does not show in SQLite: it sorts those of a query as the query says.
pub(crate) fn split_key(key: &str) -> (&str, bool) {
    let key = key.strip_suffix(" NULLS FIRST").or(key.strip_suffix(" NULLS LAST")).unwrap_or(key);
    match key.strip_suffix(" DESC") {
        Some(expression) => (expression, true),
        None => (key, false),
    }
}

pub(crate) fn missing_relation(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
}

pub(crate) fn missing_column(column: &str, table: &str) -> SqlError {
    SqlError::new(
        SqlState::UNDEFINED_COLUMN,
        format!("column \"{column}\" of relation \"{table}\" does not exist"),
    )
}
