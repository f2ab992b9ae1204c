//! Changes of the schema that are parsed here, since sqlparser does not know them.

use serde::{Deserialize, Serialize};

use crate::PgType;

/// A name, of an object in the schema `public`.
type Name = String;

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum SchemaCommand {
    CreateSequence {
        name: Name,
        if_not_exists: bool,
        options: Options,
    },
    /// `ALTER SEQUENCE ... options`
    AlterSequence {
        name: Name,
        if_exists: bool,
        options: Options,
    },
    /// `ALTER { INDEX | SEQUENCE | VIEW } ... RENAME TO`
    Rename {
        what: Renamed,
        name: Name,
        if_exists: bool,
        new_name: Name,
    },
    /// `ALTER VIEW ... RENAME COLUMN` and what else is about one column.
    AlterColumn {
        table: Name,
        if_exists: bool,
        column: Name,
        change: ColumnChange,
    },
    /// `ALTER ... OWNER TO`: every object belongs to the database's user.
    Owner {
        name: Name,
        if_exists: bool,
    },
    /// What is dropped if it exists, of a kind of which there is nothing. It has this tag.
    Nothing(&'static str),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Renamed {
    Index,
    Sequence,
    View,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ColumnChange {
    DropIdentity { if_exists: bool },
    AlterIdentity { identity: Option<Identity>, options: Box<Options> },
    DropExpression { if_exists: bool },
}

impl SchemaCommand {
    /// PostgreSQL's command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::CreateSequence { .. } => "CREATE SEQUENCE",
            Self::AlterSequence { .. } => "ALTER SEQUENCE",
            Self::Rename { what: Renamed::Index, .. } => "ALTER INDEX",
            Self::Rename { what: Renamed::Sequence, .. } => "ALTER SEQUENCE",
            Self::Rename { what: Renamed::View, .. } => "ALTER VIEW",
            Self::AlterColumn { .. } | Self::Owner { .. } => "ALTER TABLE",
            Self::Nothing(tag) => tag,
        }
    }
}

/// What a statement said of a sequence. Inner None means the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Options {
    /// Of the sequence of an identity column.
    pub name: Option<String>,
    pub data_type: Option<PgType>,
    pub increment: Option<i64>,
    pub minimum: Option<Option<i64>>,
    pub maximum: Option<Option<i64>>,
    pub start: Option<i64>,
    pub cycle: Option<bool>,
    /// `RESTART`, and where if that was said.
    pub restart: Option<Option<i64>>,
    /// Inner None is `OWNED BY NONE`.
    pub owned_by: Option<Option<(String, String)>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Identity {
    Always,
    ByDefault,
}
