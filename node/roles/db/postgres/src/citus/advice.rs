//! Suggests shard keys from the statements in `pg_stat_statements`.
//!
//! This is an estimate from the words of a statement: it counts as routable if it inserts values or
//! compares a shard key with a constant. Only Citus's planner knows for certain.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rung_api::{AdvisedStatement, ShardProposal, StatementFate, TableSpread, TableSpreadRequest};

use super::migration::Migration;
use super::schema::{Keys, Schema, Table};

const MAX_CANDIDATES: usize = 50;

struct Statement<'a> {
    text: &'a str,
    calls: u64,
    tables: Vec<&'a Table>,
    /// Columns that are compared with a constant, in lowercase.
    filters: BTreeSet<String>,
    is_read: bool,
    inserts_values: bool,
}

impl<'a> Statement<'a> {
    fn new(schema: &'a Schema, text: &'a str, calls: u64) -> Self {
        let spaced = text.to_lowercase().replace('=', " = ");
        let words = spaced.split(|c: char| !c.is_alphanumeric() && !"_$=<>!".contains(c));
        let words: Vec<&str> = words.filter(|word| !word.is_empty() && *word != "public").collect();
        let introduces_table =
            |pair: &&[&str]| ["from", "join", "into", "update"].contains(&pair[0]);
        let named: Vec<&str> =
            words.windows(2).filter(introduces_table).map(|pair| pair[1]).collect();
        let is_named =
            |it: &&Table| it.schema == "public" && named.contains(&&*it.unqualified.to_lowercase());
        let conditions = words.windows(3).skip_while(|it| it[0] != "where");
        let filters = conditions.filter(|it| it[1] == "=" && it[2].starts_with('$'));
        Self {
            text,
            calls,
            tables: schema.tables.values().filter(is_named).collect(),
            filters: filters.map(|it| it[0].to_owned()).collect(),
            is_read: words.first() == Some(&"select"),
            inserts_values: words.first() == Some(&"insert") && words.contains(&"values"),
        }
    }

    fn fate(&self, keys: &Keys<'_>) -> StatementFate {
        let used: Vec<_> = self.tables.iter().filter_map(|it| keys.get(&*it.name)).collect();
        if used.is_empty() {
            StatementFate::FirstShard
        } else if self.inserts_values
            || used.iter().any(|it| self.filters.contains(&it.to_lowercase()))
        {
            StatementFate::OneShard
        } else {
            StatementFate::AllShards
        }
    }
}

/// Proposals for statements and their numbers of calls, the best first.
pub fn advise(schema: &Schema, calls: &BTreeMap<String, u64>) -> Vec<ShardProposal> {
    let statements = calls.iter().map(|(text, calls)| Statement::new(schema, text, *calls));
    let mut statements: Vec<_> = statements.filter(|it| !it.tables.is_empty()).collect();
    statements.sort_by_key(|statement| Reverse(statement.calls));
    let mut layouts = Vec::new();
    for (statement, table) in
        statements.iter().flat_map(|it| it.tables.iter().map(move |table| (it, *table)))
    {
        for column in table.columns.iter().map(|column| column.name.as_str()) {
            if statement.filters.contains(&column.to_lowercase()) && layouts.len() < MAX_CANDIDATES
            {
                let keys = layout(schema, table, column);
                if !layouts.contains(&keys) {
                    layouts.push(keys);
                }
            }
        }
    }
    let mut proposals: Vec<_> =
        layouts.iter().map(|keys| proposal(schema, &statements, keys)).collect();
    proposals.sort_by_key(|it| (Reverse(it.calls(StatementFate::OneShard)), it.obstacle.is_some()));
    proposals
}

/// Extends a key to tables with the same column, and along foreign keys.
fn layout<'a>(schema: &'a Schema, table: &Table, column: &'a str) -> Keys<'a> {
    let shares = |it: &&Table| {
        it.name == table.name
            || column != "id"
                && it.schema == table.schema
                && it.type_of(column) == table.type_of(column)
    };
    schema
        .with_related(schema.tables.values().filter(shares).map(|it| (&*it.name, column)).collect())
}

fn proposal(schema: &Schema, statements: &[Statement<'_>], keys: &Keys<'_>) -> ShardProposal {
    let links = schema.links().filter(|(table, ..)| keys.contains_key(&*table.name));
    let referenced: BTreeSet<&str> = links.map(|(.., target)| &*target.name).collect();
    let table = |name: &String| {
        let uses = || statements.iter().filter(|it| it.tables.iter().any(|it| it.name == *name));
        let is_lookup = uses().all(|it| it.is_read)
            && uses().any(|it| it.fate(keys) != StatementFate::FirstShard);
        let spread = match keys.get(name.as_str()) {
            Some(key) => TableSpread::Key((*key).to_owned()),
            None if is_lookup || referenced.contains(name.as_str()) => TableSpread::Reference,
            None => TableSpread::First,
        };
        TableSpreadRequest { table: name.clone(), spread }
    };
    let mut tables: Vec<_> = schema.tables.keys().map(table).collect();
    // The order in which the commands must run.
    tables.sort_by_key(|it| it.spread != TableSpread::Reference);
    let advised = |it: &Statement<'_>| AdvisedStatement {
        text: it.text.to_owned(),
        calls: it.calls,
        fate: it.fate(keys),
    };
    let refusal = Migration::for_keys(schema, keys).refuse("these tables").err();
    ShardProposal {
        tables,
        statements: statements.iter().map(advised).collect(),
        obstacle: refusal.map(|it| format!("{}; {}", it.why, it.next)),
    }
}
