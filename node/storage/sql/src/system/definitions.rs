//! Objects as the statements that would make them.

use super::objects::{IndexView, included, indexes_of};
use crate::catalog::split_key;
use crate::parse::names::quote_if_needed;
use crate::{Constraint, ConstraintKind, Relation};

/// A constraint as it stands in ALTER TABLE, without the name.
pub(crate) fn constraint_text(table: &Relation, it: &Constraint) -> String {
    constraint(table, it, false, "")
}

/// What makes the indexes of a table that no constraint owns.
pub(crate) fn index_texts(table: &Relation) -> impl Iterator<Item = String> {
    let own = indexes_of(table).into_iter().skip(table.keys().count());
    own.map(|it| index(table, &it, false))
}

/// `CREATE INDEX ...`; `pretty` leaves the schema out.
pub(super) fn index(table: &Relation, index: &IndexView<'_>, pretty: bool) -> String {
    let condition = match index.predicate {
        Some(predicate) => format!(" WHERE {}", in_parentheses(predicate)),
        None => String::new(),
    };
    let clauses = table.declared.indexes.get(&index.oid).cloned().unwrap_or_default();
    let mut keys = index.keys.clone();
    for (key, class) in keys.iter_mut().zip(&clauses.classes) {
        key.insert_str(split_key(key).0.len(), class);
    }
    format!(
        "CREATE {}INDEX {} ON {}{} USING {} ({}){}{}{condition}",
        if index.unique { "UNIQUE " } else { "" },
        quote_if_needed(index.name),
        if pretty { "" } else { "public." },
        quote_if_needed(&table.name),
        clauses.method.as_deref().unwrap_or("btree"),
        keys.join(", "),
        include(table, index.oid),
        clauses.parameters.clause()
    )
}

fn include(table: &Relation, index: u32) -> String {
    let names = Vec::from_iter(included(table, index).map(|it| quote_if_needed(&it.name)));
    if names.is_empty() { String::new() } else { format!(" INCLUDE ({})", names.join(", ")) }
}

fn in_parentheses(expression: &str) -> String {
    let is_name = expression.chars().all(|c| c.is_alphanumeric() || c == '_');
    if is_name { expression.to_owned() } else { format!("({expression})") }
}

/// As it stands in CREATE TABLE, without the name. `schema` precedes a referenced table.
pub(super) fn constraint(
    owner: &Relation,
    constraint: &Constraint,
    pretty: bool,
    schema: &str,
) -> String {
    let names = |columns: &[String]| -> String {
        columns.iter().map(|name| quote_if_needed(name)).collect::<Vec<_>>().join(", ")
    };
    let not_valid = if constraint.not_valid { " NOT VALID" } else { "" };
    let include = constraint.index_oid.map(|oid| include(owner, oid)).unwrap_or_default();
    let inherit =
        if owner.declared.no_inherit.contains(&constraint.oid) { " NO INHERIT" } else { "" };
    match &constraint.kind {
        ConstraintKind::PrimaryKey => {
            format!("PRIMARY KEY ({}){include}", names(&constraint.columns))
        }
        ConstraintKind::Unique => format!("UNIQUE ({}){include}", names(&constraint.columns)),
        ConstraintKind::Check { expression } if pretty => {
            format!("CHECK ({expression}){inherit}{not_valid}")
        }
        ConstraintKind::Check { expression } => {
            format!("CHECK (({expression})){inherit}{not_valid}")
        }
        ConstraintKind::ForeignKey {
            table,
            columns,
            on_update,
            on_delete,
            deferrable,
            initially_deferred,
        } => {
            let mut text = format!(
                "FOREIGN KEY ({}) REFERENCES {schema}{}({})",
                names(&constraint.columns),
                quote_if_needed(table),
                names(columns)
            );
            if owner.declared.match_full.contains(&constraint.oid) {
                text.push_str(" MATCH FULL");
            }
            for (event, action) in [("UPDATE", on_update), ("DELETE", on_delete)] {
                if action != "NO ACTION" {
                    text.push_str(&format!(" ON {event} {action}"));
                }
            }
            if *deferrable {
                text.push_str(" DEFERRABLE");
            }
            if *initially_deferred {
                text.push_str(" INITIALLY DEFERRED");
            }
            text + not_valid
        }
    }
}

/// A view's query.
pub(super) fn view(view: &Relation) -> String {
    format!(" {};", view.definition.as_deref().unwrap_or_default())
}
