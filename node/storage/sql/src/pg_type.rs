//! The types that clients see, and how their values are stored.

use serde::{Deserialize, Serialize};

use crate::{SqlError, SqlState};

/// A PostgreSQL type.
///
/// | type | stored in SQLite as |
/// | --- | --- |
/// | bool | INTEGER 0 or 1 |
/// | int2, int4, int8, oid | INTEGER; ranges are checked on assignment |
/// | float4, float8 | REAL; NaN is refused (22003): SQLite has none |
/// | numeric | TEXT, canonical decimal digits, collation `rung_numeric` |
/// | text, varchar, char(n), name, unknown, void | TEXT |
/// | bytea | BLOB |
/// | date | INTEGER, days since 2000-01-01 |
/// | time | INTEGER, microseconds since midnight |
/// | timestamp, timestamptz | INTEGER, microseconds since 2000-01-01 (UTC for timestamptz) |
/// | interval | TEXT, ISO 8601 canonical (`P1Y2M3DT4H5M6.7S`), collation `rung_interval` |
/// | json | TEXT as given; jsonb | TEXT as PostgreSQL prints it (keys by length, then bytes; duplicates gone) |
/// | uuid | TEXT, lower case with hyphens |
/// | arrays | TEXT, a JSON array of the elements' stored forms |
/// | records | as an array of their fields; no column of a table holds them |
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PgType {
    Bool,
    Int2,
    Int4,
    Int8,
    Oid,
    Float4,
    Float8,
    Numeric,
    Text,
    Varchar,
    /// `char(n)`, blank-padded; PostgreSQL's internal name is bpchar.
    Char,
    Name,
    /// The one-byte internal type `"char"` of the system catalog.
    InternalChar,
    Bytea,
    Date,
    Time,
    Timestamp,
    Timestamptz,
    Interval,
    Json,
    Jsonb,
    Uuid,
    Regclass,
    Regtype,
    Regproc,
    Regnamespace,
    Void,
    /// A literal or parameter whose type the context has not decided.
    Unknown,
    Array(Box<PgType>),
    /// A row of a function as one value: the names and types of its fields.
    Record(Vec<(String, PgType)>),
}

/// A type with its modifier, such as the length of a varchar.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TypeUse {
    pub base: PgType,
    /// PostgreSQL's atttypmod, -1 for none.
    pub modifier: i32,
}

impl TypeUse {
    /// The modifier of an array that clients know as int2vector or oidvector, which
    /// some columns of the system catalog are: its text has no braces.
    pub(crate) const VECTOR: i32 = -2;
    /// The modifier of a vector that was cast to an array. Its subscripts still begin at 0.
    pub(crate) const ZERO_BASED: i32 = -3;

    pub(crate) fn is_vector(&self) -> bool {
        matches!(self.base, PgType::Array(_)) && self.modifier == Self::VECTOR
    }

    /// By which an array's elements are counted.
    pub(crate) fn first_subscript(&self) -> i32 {
        i32::from(!self.is_vector() && self.modifier != Self::ZERO_BASED)
    }

    /// The type's OID as clients are told.
    pub fn oid(&self) -> u32 {
        match &self.base {
            PgType::Array(element) if self.is_vector() => match element.as_ref() {
                PgType::Int2 => 22,
                _ => 30,
            },
            base => base.oid(),
        }
    }
}

/// SQLite's type for values of a type, and the collation that it has in every release.
pub(crate) fn storage(data_type: &PgType) -> (&'static str, Option<&'static str>) {
    match data_type {
        PgType::Bool
        | PgType::Int2
        | PgType::Int4
        | PgType::Int8
        | PgType::Oid
        | PgType::Regclass
        | PgType::Regtype
        | PgType::Regproc
        | PgType::Regnamespace
        | PgType::Date
        | PgType::Time
        | PgType::Timestamp
        | PgType::Timestamptz => ("INTEGER", None),
        PgType::Float4 | PgType::Float8 => ("REAL", None),
        PgType::Bytea => ("BLOB", None),
        PgType::Numeric => ("TEXT", Some("rung_numeric")),
        PgType::Interval => ("TEXT", Some("rung_interval")),
        PgType::Char => ("TEXT", Some("RTRIM")),
        PgType::Text
        | PgType::Varchar
        | PgType::Name
        | PgType::InternalChar
        | PgType::Json
        | PgType::Jsonb
        | PgType::Uuid
        | PgType::Void
        | PgType::Unknown
        | PgType::Array(_)
        | PgType::Record(_) => ("TEXT", None),
    }
}

pub(crate) fn cannot_convert(from: &PgType, to: &PgType) -> SqlError {
    SqlError::new(
        SqlState::CANNOT_COERCE,
        format!("cannot cast type {} to {}", from.name(), to.name()),
    )
}
