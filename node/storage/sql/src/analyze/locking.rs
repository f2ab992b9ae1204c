//! `FOR UPDATE` and its weaker forms, as a condition that reports each selected row's keys.

use std::collections::BTreeSet;

use sqlparser::ast::{LockClause, LockType, NonBlock};

use super::Analyzer;
use super::expression::quoted_string;
use super::scope::{Relations, ScopeRelation, name_parts};
use crate::parse::WEAKER_LOCK;
use crate::row_locks::{Lock, NOWAIT, unique_keys};
use crate::{Column, RelationKind};

impl Analyzer<'_> {
    /// A condition that is always true. It is a subquery, so that SQLite evaluates it last.
    pub(super) fn lock_condition(
        &self,
        clauses: &[LockClause],
        from: &Relations,
    ) -> Option<String> {
        let (mut calls, mut is_weaker) = (BTreeSet::new(), false);
        for clause in clauses {
            let of = clause.of.as_ref().and_then(|name| name_parts(name).ok()?.pop());
            let mode = match (clause.lock_type, is_weaker) {
                (LockType::Share, true) => Lock::KEY_SHARE,
                (LockType::Share, false) => Lock::SHARE,
                (LockType::Update, true) => Lock::NO_KEY_UPDATE,
                (LockType::Update, false) => Lock::UPDATE,
            };
            let nowait = if clause.nonblock == Some(NonBlock::Nowait) { NOWAIT } else { 0 };
            is_weaker = of.as_deref() == Some(WEAKER_LOCK);
            let is_named = |it: &&ScopeRelation| of.as_ref().is_none_or(|of| *of == it.name);
            for relation in from.relations.iter().filter(is_named) {
                self.lock_calls(relation, mode, nowait, &mut calls);
            }
        }
        (!calls.is_empty()).then(|| format!("(SELECT {})", Vec::from_iter(calls).join(" + ")))
    }

    /// Locks whole tables if `relation` does not show the primary keys of its rows.
    fn lock_calls(
        &self,
        relation: &ScopeRelation,
        mode: u16,
        nowait: u16,
        calls: &mut BTreeSet<String>,
    ) {
        let call = |table: &str, mode: u16, key: &str| {
            format!("rung_lock({}, {}{key})", quoted_string(table), mode | nowait)
        };
        let origins = relation.columns.iter().filter_map(|it| Some(it.origin?.table_oid));
        let origins = BTreeSet::from_iter(origins);
        for table in origins.into_iter().filter_map(|oid| self.catalog.relation_by_oid(oid)) {
            if table.kind == RelationKind::View {
                calls.extend(self.catalog.relations.keys().map(|it| call(it, Lock::TABLE, "")));
                continue;
            }
            let argument = |column: &Column| {
                let wanted = Some((table.oid, column.number));
                let mut columns = relation.columns.iter();
                let shown = columns
                    .find(|it| it.origin.map(|it| (it.table_oid, it.column_number)) == wanted)?;
                Some(format!(", {}, {}", column.number, shown.sql))
            };
            let shows = |name: &String| table.column(name).and_then(argument).is_some();
            if !table.primary_key().is_some_and(|key| key.columns.iter().all(shows)) {
                calls.insert(call(&table.name, Lock::TABLE, ""));
            }
            for key in unique_keys(table) {
                let key: Option<String> = key.into_iter().map(argument).collect();
                calls.extend(key.map(|key| call(&table.name, mode, &key)));
            }
        }
    }
}
