//! The statements that make SQLite's tables and indexes of the catalog's.
//!
//! What SQLite has is a function of the catalog. Column types are those of the stored
//! forms (see [`PgType`]); tables are STRICT, so that a value of another form is an
//! error rather than a row that compares wrongly. Unique constraints are indexes with
//! the constraint's name. A primary key of one integer is the row's number; a nullable
//! value for it is refused by the analyzer, since SQLite would choose a number.

use sqlparser::ast::Expr;

use super::names::quote;
use super::translate;
use crate::analyze;
use crate::catalog::split_key;
use crate::parse::{parse_expression, parse_query};
use crate::pg_type::storage;
use crate::{
    Catalog, Column, Constraint, ConstraintKind, Context, Index, PgType, Relation, SqlError,
};

/// Starts the name of the placeholder of a dropped column.
pub(super) const DROPPED_PREFIX: &str = "_rung_dropped_";

/// How the rows of a table lie in the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Layout {
    /// By a number that is the column of this name too.
    Numbered(String),
    /// By the columns of the primary key.
    Keyed(Vec<String>),
    /// By a number that nobody sees.
    Hidden,
}

/// A key of short rows holds them itself, which saves a second tree.
pub(super) fn layout(relation: &Relation) -> Layout {
    let Some(key) = relation.primary_key() else {
        return Layout::Hidden;
    };
    let column = |name: &String| relation.column(name).map(|column| &column.data_type.base);
    if let [only] = key.columns.as_slice()
        && matches!(column(only), Some(PgType::Int2 | PgType::Int4 | PgType::Int8))
    {
        return Layout::Numbered(only.clone());
    }
    let is_short = |column: &Column| {
        storage(&column.data_type.base).0 == "INTEGER" || key.columns.contains(&column.name)
    };
    let has_short_rows = relation.columns.len() <= 8 && relation.columns.iter().all(is_short);
    if relation.row_format.is_keyed.unwrap_or(has_short_rows) {
        return Layout::Keyed(key.columns.clone());
    }
    Layout::Hidden
}

/// `CREATE TABLE` for a table under a name of its own.
pub(super) fn table(
    relation: &Relation,
    name: &str,
    with_foreign_keys: bool,
    catalog: &Catalog,
    context: &Context,
) -> Result<String, SqlError> {
    let layout = layout(relation);
    let mut parts = Vec::with_capacity(relation.columns.len() + relation.constraints.len());
    for column in &relation.columns {
        parts.push(self::column(column, &layout, relation, catalog, context)?);
    }
    for number in relation.row_format.dropped.iter().rev() {
        // As a generated column, it loses its old value with the row's next update.
        let place = relation.columns.partition_point(|column| column.number < *number);
        parts.insert(place, format!("{DROPPED_PREFIX}{number} ANY AS (NULL) STORED"));
    }
    for constraint in &relation.constraints {
        match &constraint.kind {
            ConstraintKind::PrimaryKey => {
                if let Layout::Keyed(columns) = &layout {
                    parts.push(format!("PRIMARY KEY ({})", quote_all(columns)));
                }
            }
            ConstraintKind::Unique => {}
            ConstraintKind::Check { expression } => {
                let expression = parse_expression(expression)?;
                let condition = translate::condition(&expression, relation, catalog, context)?;
                parts.push(format!("CONSTRAINT {} CHECK ({condition})", quote(&constraint.name)));
            }
            ConstraintKind::ForeignKey { .. } if with_foreign_keys => {
                parts.push(foreign_key(constraint));
            }
            ConstraintKind::ForeignKey { .. } => {}
        }
    }
    if parts.is_empty() {
        // PostgreSQL has tables without columns, SQLite has not.
        parts.push("\"_rung_none\" INTEGER".to_owned());
    }
    let rowid = if matches!(layout, Layout::Keyed(_)) { ", WITHOUT ROWID" } else { "" };
    Ok(format!("CREATE TABLE {} ({}) STRICT{rowid}", quote(name), parts.join(", ")))
}

fn column(
    column: &Column,
    layout: &Layout,
    relation: &Relation,
    catalog: &Catalog,
    context: &Context,
) -> Result<String, SqlError> {
    let (storage, collation) = storage(&column.data_type.base);
    let mut text = format!("{} {storage}", quote(&column.name));
    if matches!(layout, Layout::Numbered(name) if *name == column.name) {
        text.push_str(" PRIMARY KEY");
    }
    if column.not_null {
        text.push_str(" NOT NULL");
    }
    if let Some(literal) = relation.row_format.missing.get(&column.number) {
        text.extend([" DEFAULT ", literal]);
    }
    let by_value = column.data_type.base.collation().filter(|_| relation.row_format.has_collations);
    if let Some(collation) = by_value.or(collation) {
        text.push_str(" COLLATE ");
        text.push_str(collation);
    }
    if column.generated
        && let Some(expression) = &column.default
    {
        let value = translate::assignment(
            &parse_expression(expression)?,
            &column.data_type,
            Some(relation),
            catalog,
            context,
        )?;
        text.push_str(&format!(" GENERATED ALWAYS AS ({value}) STORED"));
    }
    Ok(text)
}

fn foreign_key(constraint: &Constraint) -> String {
    let ConstraintKind::ForeignKey {
        table,
        columns,
        on_update,
        on_delete,
        deferrable,
        initially_deferred,
    } = &constraint.kind
    else {
        return String::new();
    };
    let deferral = match (deferrable, initially_deferred) {
        (_, true) => " DEFERRABLE INITIALLY DEFERRED",
        (true, false) => " DEFERRABLE INITIALLY IMMEDIATE",
        (false, false) => "",
    };
    format!(
        "CONSTRAINT {} FOREIGN KEY ({}) REFERENCES {} ({}) ON UPDATE {on_update} \
         ON DELETE {on_delete}{deferral}",
        quote(&constraint.name),
        quote_all(&constraint.columns),
        quote(table),
        quote_all(columns),
    )
}

/// `CREATE UNIQUE INDEX` for a primary key or unique constraint; None if the table
/// itself is ordered by it.
pub(super) fn key_index(relation: &Relation, constraint: &Constraint) -> Option<String> {
    if constraint.kind == ConstraintKind::PrimaryKey && layout(relation) != Layout::Hidden {
        return None;
    }
    Some(format!(
        "CREATE UNIQUE INDEX {} ON {} ({})",
        quote(&constraint.name),
        quote(&relation.name),
        quote_all(&constraint.columns)
    ))
}

/// `CREATE INDEX` for an index that no constraint owns.
pub(super) fn index(
    relation: &Relation,
    index: &Index,
    catalog: &Catalog,
    context: &Context,
) -> Result<String, SqlError> {
    // A substitute for GIN or GiST serves no comparison, and ordering by bytes is much cheaper.
    let method = relation.declared.indexes.get(&index.oid).and_then(|it| it.method.as_deref());
    let is_inverted = !index.unique && matches!(method, Some("gin" | "gist"));
    let translate = |text: &str| -> Result<String, SqlError> {
        let key = parse_expression(text)?;
        let base = analyze::type_of_expression(&key, Some(relation), catalog, context)?.base;
        let sql = translate::expression(&key, relation, catalog, context)?;
        Ok(match base.collation().filter(|_| relation.row_format.has_collations) {
            Some(_) if is_inverted && storage(&base).1.is_none() => sql + " COLLATE BINARY",
            Some(name) if !matches!(key, Expr::Identifier(_)) => format!("{sql} COLLATE {name}"),
            _ => sql,
        })
    };
    let mut keys = Vec::with_capacity(index.keys.len());
    for key in &index.keys {
        let (expression, descending) = split_key(key);
        let direction = if descending { " DESC" } else { "" };
        keys.push(format!("{}{direction}", translate(expression)?));
    }
    let condition = match &index.predicate {
        Some(predicate) => {
            let predicate = parse_expression(predicate)?;
            format!(" WHERE {}", translate::condition(&predicate, relation, catalog, context)?)
        }
        None => String::new(),
    };
    Ok(format!(
        "CREATE {}INDEX {} ON {} ({}){condition}",
        if index.unique { "UNIQUE " } else { "" },
        quote(&index.name),
        quote(&relation.name),
        keys.join(", ")
    ))
}

/// `CREATE VIEW`.
pub(super) fn view(
    relation: &Relation,
    catalog: &Catalog,
    context: &Context,
) -> Result<String, SqlError> {
    let query = parse_query(relation.definition.as_deref().unwrap_or_default())?;
    let mut translated = analyze::translate_query(&query, catalog, context)?;
    let has_collations = relation.row_format.has_collations;
    // Earlier releases lack these collations.
    for name in ["interval", "jsonb", "bpchar"].iter().filter(|_| !has_collations) {
        translated.text = translated.text.replace(&format!("rung_{name}_array"), "rung_array");
    }
    let columns: Vec<String> = relation.columns.iter().map(|c| c.name.clone()).collect();
    Ok(format!(
        "CREATE VIEW {} ({}) AS {}",
        quote(&relation.name),
        quote_all(&columns),
        translated.text
    ))
}

pub(super) fn quote_all(names: &[String]) -> String {
    names.iter().map(|name| quote(name)).collect::<Vec<_>>().join(", ")
}
