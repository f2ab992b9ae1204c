//! Which keys suit what a database is asked.
//!
//! Every column that could be a key is tried: the tables that refer to it or have a column of
//! the same name go along, and the statements that were seen are sent on their way as if the
//! tables were spread like that. What is best is what keeps most of them on one shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::mentions::mentions;
use super::route::{Given, Route, route};
use super::{OneRow, ShardKey, Spread, comment_with, spread_of};
use crate::catalog::shard_keys::{check_foreign_keys, declare};
use crate::statement::Kind;
use crate::{
    Catalog, ConstraintKind, Context, Formats, Parameters, Relation, RelationKind, Statement, parse,
};

/// Columns that are tried, those of the tables that are asked most first.
const MAX_TRIED: usize = 100;
/// Constants of a statement.
const MAX_CONSTANTS: usize = 200;

/// What becomes of a statement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fate {
    /// It stays on one shard, whichever that is.
    OneShard,
    /// It stays on shard 0, which has what is not spread.
    First,
    AllShards,
    Refused,
}

/// Statements that differ in constants only.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// With `?` for constants.
    pub text: String,
    pub calls: u64,
}

/// A way to spread the tables of a database.
#[derive(Clone, PartialEq, Debug)]
pub struct Advice {
    pub tables: BTreeMap<String, Option<Spread>>,
    /// What would become of the statements, the most frequent ones first.
    pub fates: Vec<(Fate, Seen)>,
    /// What has to be changed first.
    pub obstacle: Option<String>,
}

impl Advice {
    /// How often statements had a fate.
    pub fn calls(&self, fate: Fate) -> u64 {
        self.fates.iter().filter(|(it, _)| *it == fate).map(|(_, seen)| seen.calls).sum()
    }

    /// How much it is worth. What never leaves shard 0 does not grow with the shards, and what
    /// stands in the way costs work.
    fn score(&self) -> i128 {
        let worth =
            [(Fate::OneShard, 10), (Fate::First, -5), (Fate::AllShards, -1), (Fate::Refused, -10)];
        let worth: i128 =
            worth.into_iter().map(|(fate, worth)| i128::from(self.calls(fate)) * worth).sum();
        // A table that grows is better spread than copied: each is worth 2% of all calls.
        let keyed = self.tables.values().flatten().filter(|it| matches!(it, Spread::Key(_)));
        let all: i128 = self.fates.iter().map(|(_, seen)| i128::from(seen.calls)).sum();
        let worth = worth + all * keyed.count() as i128 / 5;
        if self.obstacle.is_none() { worth } else { worth * 4 / 5 }
    }
}

/// A statement that was understood.
struct Known {
    seen: Seen,
    statement: Statement,
    tables: BTreeSet<String>,
}

/// The ways to spread a database that suit these statements best. Those that are not understood
/// do not count.
pub fn advise(catalog: &Catalog, seen: &[Seen], context: &Context) -> Vec<Advice> {
    let known: Vec<Known> = seen.iter().filter_map(|seen| understand(catalog, seen)).collect();
    let asked = |table: &str| -> u64 {
        let about = known.iter().filter(|known| known.tables.contains(table));
        about.map(|known| known.seen.calls).sum()
    };
    let mut tried: Vec<(u64, &Relation, &str)> = Vec::new();
    for relation in tables(catalog) {
        let calls = asked(&relation.name);
        let columns = relation.columns.iter().filter(|column| is_key(relation, &column.name));
        tried.extend(columns.map(|column| (calls, &**relation, column.name.as_str())));
    }
    tried.retain(|(calls, ..)| *calls > 0);
    tried.sort_by_key(|(calls, ..)| std::cmp::Reverse(*calls));
    let mut layouts: Vec<BTreeMap<String, Option<Spread>>> = Vec::new();
    for (_, relation, column) in tried.into_iter().take(MAX_TRIED) {
        let layout = layout(catalog, &known, relation, column);
        if !layouts.contains(&layout) {
            layouts.push(layout);
        }
    }
    let judged = layouts.into_iter().map(|tables| judge(catalog, &known, tables, context));
    let mut advice: Vec<Advice> = judged.filter(|it| it.calls(Fate::OneShard) > 0).collect();
    advice.sort_by_key(|advice| std::cmp::Reverse(advice.score()));
    advice
}

fn tables(catalog: &Catalog) -> impl Iterator<Item = &Arc<Relation>> {
    catalog.relations.values().filter(|relation| relation.kind == RelationKind::Table)
}

fn understand(catalog: &Catalog, seen: &Seen) -> Option<Known> {
    // Constants are given like parameters, whose numbers are higher than any in the text.
    let mut number = MAX_CONSTANTS / 2;
    let mut text = String::with_capacity(seen.text.len() + 32);
    for piece in seen.text.split_inclusive('?') {
        let Some(before) = piece.strip_suffix('?') else {
            text.push_str(piece);
            continue;
        };
        number += 1;
        text.push_str(&format!("{before}${number}"));
    }
    let statement = parse(&text).ok()?.into_iter().next().filter(|_| number <= MAX_CONSTANTS)?;
    let tables = mentions(&statement, catalog);
    (!tables.is_empty()).then(|| Known { seen: seen.clone(), statement, tables })
}

/// A relation that is spread in a way.
fn with(relation: &Relation, spread: Option<&Spread>) -> Relation {
    let comment = Some(comment_with(relation, spread)).filter(|comment| !comment.is_empty());
    Relation { comment, ..relation.clone() }
}

fn is_key(relation: &Relation, column: &str) -> bool {
    declare(&with(relation, Some(&Spread::Key(ShardKey::single(column))))).is_ok()
}

/// The tables when that column is a key, with all that belongs to it.
fn layout(
    catalog: &Catalog,
    known: &[Known],
    first: &Relation,
    column: &str,
) -> BTreeMap<String, Option<Spread>> {
    let mut keys = BTreeMap::from([(first.name.clone(), column.to_owned())]);
    loop {
        let others = tables(catalog).filter(|relation| !keys.contains_key(&relation.name));
        let next = others.filter_map(|relation| {
            let column = belongs(relation, &keys).filter(|column| is_key(relation, column))?;
            Some((relation.name.clone(), column))
        });
        let next: Vec<(String, String)> = next.collect();
        if next.is_empty() {
            break;
        }
        keys.extend(next);
    }
    let mut layout: BTreeMap<String, Option<Spread>> = tables(catalog)
        .map(|relation| {
            (relation.name.clone(), keys.get(&relation.name).map(ShardKey::single).map(Spread::Key))
        })
        .collect();
    let is_written = |table: &str| {
        known.iter().any(|known| {
            known.tables.contains(table) && matches!(known.statement.kind(), Kind::Write)
        })
    };
    let is_joined = |table: &str| {
        known.iter().any(|known| {
            known.tables.contains(table) && known.tables.iter().any(|it| keys.contains_key(it))
        })
    };
    for (table, spread) in &mut layout {
        if spread.is_none() && !is_written(table) && is_joined(table) {
            *spread = Some(Spread::Reference);
        }
    }
    // What rows of every shard refer to has to be on every shard.
    loop {
        let spread = tables(catalog).filter(|relation| layout[&relation.name].is_some());
        let needed = spread.flat_map(|relation| foreign_tables(relation));
        let next: Vec<String> = needed
            .filter(|table| layout.get(*table).is_some_and(Option::is_none))
            .map(str::to_owned)
            .collect();
        if next.is_empty() {
            return layout;
        }
        layout.extend(next.into_iter().map(|table| (table, Some(Spread::Reference))));
    }
}

fn foreign_tables(relation: &Relation) -> impl Iterator<Item = &str> {
    relation.constraints.iter().filter_map(|constraint| match &constraint.kind {
        ConstraintKind::ForeignKey { table, .. } => Some(table.as_str()),
        _ => None,
    })
}

/// The column by which a table belongs to others that have these keys: one that refers to a
/// key, or has the name and the type of one.
fn belongs(relation: &Relation, keys: &BTreeMap<String, String>) -> Option<String> {
    let refers = relation.constraints.iter().find_map(|constraint| {
        let ConstraintKind::ForeignKey { table, columns, .. } = &constraint.kind else {
            return None;
        };
        let at = columns.iter().position(|column| keys.get(table) == Some(column))?;
        constraint.columns.get(at).cloned()
    });
    let named = || {
        // Every table has an `id`, which says nothing of another one.
        let names = keys.values().filter(|name| *name != "id");
        names.into_iter().find(|name| relation.column(name).is_some()).cloned()
    };
    refers.or_else(named)
}

/// Sends the statements on their way as if the tables were spread like that.
fn judge(
    catalog: &Catalog,
    known: &[Known],
    tables: BTreeMap<String, Option<Spread>>,
    context: &Context,
) -> Advice {
    let mut planned = catalog.clone();
    for relation in planned.relations.values_mut() {
        if let Some(spread) = tables.get(&relation.name)
            && spread_of(relation) != *spread
        {
            *relation = Arc::new(with(relation, spread.as_ref()));
        }
    }
    // Keys are numbers, texts or UUIDs, and no two constants are the same.
    let number = |at: usize| (1000 + at).to_string();
    let uuid = |at: usize| format!("00000000-0000-0000-0000-{at:012}");
    let values = [&number as &dyn Fn(usize) -> String, &uuid].map(|value| Parameters {
        values: (0..MAX_CONSTANTS).map(|at| Some(value(at).into_bytes().into())).collect(),
        formats: Formats::default(),
    });
    let fate = |known: &Known| {
        let fates = values.iter().map(|parameters| {
            let given = Given { types: &[], parameters, context };
            let row = OneRow::of(&known.statement, &given, &planned);
            // Where the row is has to be asked for.
            let is_unknown = row.as_ref().is_some_and(|row| row.written_back.is_none());
            if is_unknown {
                return Fate::AllShards;
            }
            let with_key = row.and_then(|row| {
                let key = row.written_back.clone();
                row.with(key.as_deref())
            });
            match route(with_key.as_ref().unwrap_or(&known.statement), &given, &planned) {
                Ok(Route::Anywhere | Route::Slot(_)) => Fate::OneShard,
                Ok(Route::First) => Fate::First,
                Ok(Route::Everywhere) => Fate::AllShards,
                Err(_) => Fate::Refused,
            }
        });
        fates.min().unwrap_or(Fate::Refused)
    };
    let mut fates: Vec<(Fate, Seen)> =
        known.iter().map(|known| (fate(known), known.seen.clone())).collect();
    fates.sort_by_key(|(_, seen)| std::cmp::Reverse(seen.calls));
    let obstacle = check_foreign_keys(&planned).err().map(|error| match error.hint {
        Some(hint) => format!("{}. {hint}", error.message),
        None => error.message,
    });
    Advice { tables, fates, obstacle }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharding::tests::file;

    fn seen(statements: &[(&str, u64)]) -> Vec<Seen> {
        let seen = |(text, calls): &(&str, u64)| Seen { text: (*text).to_owned(), calls: *calls };
        statements.iter().map(seen).collect()
    }

    fn best(schema: &str, statements: &[(&str, u64)]) -> Advice {
        let catalog = file(schema).catalog().unwrap();
        let advice = advise(&catalog, &seen(statements), &Context::new("", ""));
        let best = advice.into_iter().next().unwrap();
        assert_eq!(best.fates.len(), statements.len());
        best
    }

    fn key(column: &str) -> Option<Spread> {
        Some(Spread::Key(ShardKey::single(column)))
    }

    #[test]
    fn the_key_that_most_statements_name_takes_all_its_tables_along() {
        let schema = "
            CREATE TABLE customers (id bigint PRIMARY KEY, name text);
            CREATE TABLE countries (code text PRIMARY KEY);
            CREATE TABLE orders (id bigserial PRIMARY KEY, country text REFERENCES countries,
                customer_id bigint NOT NULL REFERENCES customers);
            CREATE TABLE notes (id uuid PRIMARY KEY, customer_id bigint NOT NULL, text text);
            CREATE TABLE settings (id int PRIMARY KEY, value text)";
        let advice = best(
            schema,
            &[
                ("SELECT * FROM orders WHERE customer_id = $1", 900),
                ("INSERT INTO notes (id, customer_id, text) VALUES (?, ?, ?)", 300),
                (
                    "SELECT * FROM customers c JOIN orders o ON o.customer_id = c.id WHERE c.id = ?",
                    50,
                ),
                ("SELECT * FROM orders WHERE id = $1", 40),
                ("UPDATE orders SET country = ? WHERE id = ?", 10),
                ("UPDATE settings SET value = ? WHERE id = ?", 5),
            ],
        );
        let expected = [
            ("countries", Some(Spread::Reference)),
            ("customers", key("id")),
            ("notes", key("customer_id")),
            ("orders", key("customer_id")),
            ("settings", None),
        ];
        assert_eq!(advice.tables, expected.map(|(name, it)| (name.to_owned(), it)).into());
        assert_eq!(advice.obstacle, None);
        let fates = [Fate::OneShard, Fate::First, Fate::AllShards, Fate::Refused];
        assert_eq!(fates.map(|fate| advice.calls(fate)), [1250, 5, 50, 0]);
    }

    #[test]
    fn what_stands_in_the_way_is_said() {
        let schema = "
            CREATE TABLE carts (id uuid PRIMARY KEY);
            CREATE TABLE lines (id bigserial PRIMARY KEY, cart uuid NOT NULL REFERENCES carts);
            CREATE TABLE gifts (id int PRIMARY KEY, line bigint REFERENCES lines)";
        let advice = best(
            schema,
            &[
                ("SELECT * FROM lines WHERE cart = $1", 9),
                ("INSERT INTO lines (cart) VALUES ($1)", 5),
                ("INSERT INTO gifts VALUES ($1, $2)", 1),
            ],
        );
        assert_eq!(advice.tables["lines"], key("cart"));
        assert!(advice.obstacle.unwrap().contains("\"gifts\""));
    }
}
