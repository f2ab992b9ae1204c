//! How names are read and quoted.

use sqlparser::ast::{Ident, ObjectName};

pub(crate) use crate::values::decode::cut;
use crate::{SqlError, SqlState};

/// Bytes of a name; longer ones are cut, as in PostgreSQL.
pub(crate) const MAXIMUM_BYTES: usize = 63;

/// An identifier as PostgreSQL has it: lower case unless quoted.
pub(crate) fn folded(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_lowercase(),
    }
}

/// An identifier as the catalog has it: lower case unless quoted.
pub(crate) fn ident(ident: &Ident) -> String {
    cut(&folded(ident), MAXIMUM_BYTES).to_owned()
}

pub(crate) fn idents(all: &[Ident]) -> Vec<String> {
    all.iter().map(ident).collect()
}

/// The name of a table, view, index or sequence, which is in the schema `public`.
pub(crate) fn object(name: &ObjectName) -> Result<String, SqlError> {
    let parts = parts(name)?;
    let (schema, last) = match parts.as_slice() {
        [last] => ("public", last),
        [schema, last] | [_, schema, last] => (schema.as_str(), last),
        _ => return Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("improper name: {name}"))),
    };
    match schema {
        "public" => Ok(last.clone()),
        "pg_catalog" | "information_schema" => Err(SqlError::new(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("permission denied: \"{schema}.{last}\" belongs to the system"),
        )),
        _ => Err(SqlError::new(
            SqlState::INVALID_SCHEMA_NAME,
            format!("schema \"{schema}\" does not exist"),
        )
        .hint("A database has one schema, public.")),
    }
}

/// Every part of a name with dots.
pub(crate) fn parts(name: &ObjectName) -> Result<Vec<String>, SqlError> {
    name.0
        .iter()
        .map(|part| part.as_ident().map(ident))
        .collect::<Option<Vec<_>>>()
        .filter(|parts| parts.iter().all(|part| !part.is_empty()))
        .ok_or_else(|| SqlError::new(SqlState::SYNTAX_ERROR, format!("improper name: {name}")))
}

/// A name in double quotes, for SQLite and where PostgreSQL needs them.
pub(crate) fn quote(name: &str) -> String {
    ["\"", &name.replace('"', "\"\""), "\""].concat()
}

/// A name as PostgreSQL prints it: quoted only if it must be.
pub(crate) fn quote_if_needed(name: &str) -> String {
    let starts = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_');
    let plain = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
    if starts && plain && !RESERVED.contains(&name) { name.to_owned() } else { quote(name) }
}

/// PostgreSQL's reserved words, which cannot be names without quotes.
const RESERVED: &[&str] = &[
    "all",
    "analyse",
    "analyze",
    "and",
    "any",
    "array",
    "as",
    "asc",
    "asymmetric",
    "authorization",
    "between",
    "bigint",
    "binary",
    "bit",
    "boolean",
    "both",
    "case",
    "cast",
    "char",
    "character",
    "check",
    "coalesce",
    "collate",
    "collation",
    "column",
    "concurrently",
    "constraint",
    "create",
    "cross",
    "current_catalog",
    "current_date",
    "current_role",
    "current_schema",
    "current_time",
    "current_timestamp",
    "current_user",
    "dec",
    "decimal",
    "default",
    "deferrable",
    "desc",
    "distinct",
    "do",
    "else",
    "end",
    "except",
    "exists",
    "extract",
    "false",
    "fetch",
    "float",
    "for",
    "foreign",
    "freeze",
    "from",
    "full",
    "grant",
    "greatest",
    "group",
    "grouping",
    "having",
    "ilike",
    "in",
    "initially",
    "inner",
    "inout",
    "int",
    "integer",
    "intersect",
    "interval",
    "into",
    "is",
    "isnull",
    "join",
    "lateral",
    "leading",
    "least",
    "left",
    "like",
    "limit",
    "localtime",
    "localtimestamp",
    "national",
    "natural",
    "nchar",
    "none",
    "normalize",
    "not",
    "notnull",
    "null",
    "nullif",
    "numeric",
    "offset",
    "on",
    "only",
    "or",
    "order",
    "out",
    "outer",
    "overlaps",
    "overlay",
    "placing",
    "position",
    "precision",
    "primary",
    "real",
    "references",
    "returning",
    "right",
    "row",
    "select",
    "session_user",
    "setof",
    "similar",
    "smallint",
    "some",
    "substring",
    "symmetric",
    "table",
    "tablesample",
    "then",
    "time",
    "timestamp",
    "to",
    "trailing",
    "treat",
    "trim",
    "true",
    "union",
    "unique",
    "user",
    "using",
    "values",
    "varchar",
    "variadic",
    "verbose",
    "when",
    "where",
    "window",
    "with",
    "xmlattributes",
    "xmlconcat",
    "xmlelement",
    "xmlexists",
    "xmlforest",
    "xmlnamespaces",
    "xmlparse",
    "xmlpi",
    "xmlroot",
    "xmlserialize",
    "xmltable",
];
