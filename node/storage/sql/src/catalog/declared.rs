//! Clauses that the embedded engine accepts and ignores. The catalog records them for dumps and
//! for a move to PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sqlparser::ast::{
    BinaryOperator, CreateIndex, CreateTableOptions, Expr, Ident, IndexColumn, SqlOption,
};

use super::split_key;
use crate::parse::names;
use crate::{PgType, Relation};

/// The ignored clauses of a table or view. Older versions drop them when they alter the relation.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Declared {
    /// By index oid. An index without an entry may have lost its clauses.
    pub(crate) indexes: BTreeMap<u32, IndexClauses>,
    /// The oids of foreign keys with `MATCH FULL`.
    pub(crate) match_full: BTreeSet<u32>,
    /// The oids of checks with `NO INHERIT`.
    pub(crate) no_inherit: BTreeSet<u32>,
    pub(crate) parameters: Parameters,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct IndexClauses {
    /// `None` for a B-tree.
    pub method: Option<String>,
    /// For each key, the SQL of its collation and operator class, each after a space.
    pub classes: Vec<String>,
    /// Column numbers, which may include those of dropped columns.
    pub include: Vec<i16>,
    pub parameters: Parameters,
}

/// The names and values in `WITH (...)`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Parameters(pub Vec<(String, String)>);

impl Declared {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn with_options(options: &CreateTableOptions) -> Self {
        let mut declared = Self::default();
        if let CreateTableOptions::With(options) = options {
            declared.parameters.set_all(options);
        }
        declared
    }
}

impl Parameters {
    pub(crate) fn set_all(&mut self, options: &[SqlOption]) {
        for option in options {
            if let SqlOption::KeyValue { key, value } = option
                && let Some(key) = key.0.last().and_then(|part| part.as_ident())
            {
                self.set(key, value);
            }
        }
    }

    fn set(&mut self, name: &Ident, value: &Expr) {
        let name = names::ident(name);
        let string = match value {
            Expr::Identifier(word) => Some(names::ident(word)),
            Expr::Value(literal) => literal.value.clone().into_string(),
            _ => None,
        };
        self.0.retain(|(other, _)| *other != name);
        self.0.push((name, string.unwrap_or_else(|| value.to_string())));
    }

    /// ` WITH (...)`, or an empty string.
    pub fn clause(&self) -> String {
        let all = Vec::from_iter(self.0.iter().map(|(name, value)| {
            format!("{}='{}'", names::quote_if_needed(name), value.replace('\'', "''"))
        }));
        if all.is_empty() { String::new() } else { format!(" WITH ({})", all.join(", ")) }
    }
}

impl IndexClauses {
    pub(crate) fn including(columns: &[Ident], table: &Relation) -> Self {
        let columns = columns.iter().filter_map(|name| table.column(&names::ident(name)));
        Self { include: columns.map(|it| it.number).collect(), ..Self::default() }
    }

    /// `None` if PostgreSQL's method cannot build such an index, which then moves as a B-tree.
    pub(crate) fn of(index: &CreateIndex, table: &Relation) -> Option<Self> {
        let method = index.using.as_ref().map(|it| it.to_string().to_lowercase());
        let method = method.filter(|it| it != "btree");
        let is_sorted = index.columns.iter().any(|it| it.column.options != Default::default());
        let (has_one_key, has_only_keys) = (index.columns.len() == 1, index.include.is_empty());
        let is_possible = match method.as_deref() {
            None => true,
            Some(_) if index.unique || is_sorted => false,
            Some("hash") => has_one_key && has_only_keys,
            Some("gin" | "brin") => has_only_keys,
            Some("spgist") => has_one_key,
            Some(other) => other == "gist",
        };
        let classes = index.columns.iter().map(class).collect();
        let mut clauses = Self { method, classes, ..Self::including(&index.include, table) };
        for parameter in &index.with {
            if let Expr::BinaryOp { left, op: BinaryOperator::Eq, right } = parameter
                && let Expr::Identifier(name) = &**left
            {
                clauses.parameters.set(name, right);
            } else if let Expr::Identifier(name) = parameter {
                clauses.parameters.set(name, &Expr::Identifier(Ident::new("true")));
            }
        }
        is_possible.then_some(clauses)
    }
}

fn class(key: &IndexColumn) -> String {
    let last = |name| names::parts(name).ok()?.pop();
    let mut text = String::new();
    if let Expr::Collate { collation, .. } = &key.column.expr
        && let Some(name @ ("C" | "POSIX" | "ucs_basic")) = last(collation).as_deref()
    {
        text = format!(" COLLATE {}", names::quote_if_needed(name));
    }
    if let Some(class) = key.operator_class.as_ref().and_then(last) {
        // A dump has no search path in which to find the classes of an extension.
        let schema = if class.ends_with("_trgm_ops") { "public." } else { "" };
        text += &format!(" {schema}{}", names::quote_if_needed(&class));
    }
    text
}

/// Forgets the operator classes of a column that gets a type which they do not accept.
pub(crate) fn retype(table: &mut Relation, position: usize, new: &PgType) {
    let column = &table.columns[position];
    let is_string = |it: &PgType| matches!(it, PgType::Text | PgType::Varchar);
    if column.data_type.base == *new || is_string(&column.data_type.base) && is_string(new) {
        return;
    }
    let name = names::quote_if_needed(&column.name);
    for index in &table.indexes {
        let Some(clauses) = table.declared.indexes.get_mut(&index.oid) else { continue };
        let keys = index.keys.iter().zip(&mut clauses.classes);
        keys.filter(|(key, _)| split_key(key).0 == name).for_each(|(_, class)| class.clear());
    }
}
