//! Plans a read of several shards: which rows and columns each table contributes, so that the
//! statement can be executed in one place.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast;

use super::constants::Constants;
use super::key_of;
use super::mentions::relations_used;
use super::pushed::{Scan, filters};
use super::rewrite::{reparsed, tree_of};
use super::route::Given;
use crate::analyze::{plan, quoted, translate_query};
use crate::parse::parse_query;
use crate::print::to_sql;
use crate::statement::{CopySource, Kind, Statement};
use crate::{Catalog, Column, ConstraintKind, PgType, Relation, RelationKind, SqlError};

/// What is read of a table so that a statement can be executed elsewhere.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gather {
    pub table: String,
    /// The columns, in the order in which `text` has them.
    pub columns: Vec<String>,
    pub text: String,
    /// Each shard has a part of the rows.
    pub is_keyed: bool,
}

/// How a read of several shards is executed where their rows come together.
pub struct Gathering {
    /// What is read of the shards.
    pub tables: Vec<Gather>,
    /// The tables and views of the in-memory database.
    pub catalog: Arc<Catalog>,
    pub statement: Statement,
    /// The types of the client's parameters. The statement and the queries for the shards all
    /// take all of them.
    pub types: Vec<Option<PgType>>,
}

/// Plans a read of several shards.
///
/// # Errors
/// Those of analyzing the statement, and 0A000 if it reads storage statistics.
pub fn gathering(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Result<Gathering, SqlError> {
    let used = relations_used(statement, catalog);
    let query = match statement.kind() {
        Kind::Copy(copy) => match &copy.source {
            CopySource::Query(query) => query,
            CopySource::Table { .. } => return Ok(copied_table(statement, &used)),
        },
        _ => statement,
    };
    let whole = query.with_literals()?;
    let Some(tree @ ast::Statement::Query(query)) = tree_of(&whole) else {
        return Err(SqlError::not_supported("this statement on several shards", "Use a query."));
    };
    let plan = plan(tree, whole.extras(), given.types, catalog, given.context)?;
    let mut needs = Needs { sql: plan.sql };
    for definition in used.iter().filter_map(|view| view.definition.as_deref()) {
        let view = translate_query(&parse_query(definition)?, catalog, given.context)?;
        needs.sql.push_str(&view.text);
    }
    needs.refuse_storage()?;
    let types: Vec<Option<PgType>> = plan.parameters.into_iter().map(Some).collect();
    let given = Given { types: &types, ..*given };
    let constants = Constants::new(&whole, &given, catalog);

    // Clauses of a scan are sent as text, so its text must survive printing.
    let scan = Scan::of(query, catalog).filter(|_| survives_printing(tree));
    if let Some(scan) = scan.as_ref().filter(|_| matches!(statement.kind(), Kind::Read))
        && let Some(grouped) = super::partial::grouped(scan, &plan.columns, &types)
    {
        return Ok(grouped);
    }
    let filters = filters(query, &constants, catalog);
    let source = |table: &Relation| match (&scan, filters.get(&table.name)) {
        (Some(scan), _) => scan.source() + &scan.limit(&constants).unwrap_or_default(),
        (None, Some(filter)) => format!("{} WHERE {filter}", qualified(table)),
        (None, None) => qualified(table),
    };
    let tables = used.iter().filter(|it| it.kind == RelationKind::Table);
    let tables = tables.map(|table| gather(table, needs.columns(table), &source(table))).collect();
    // A `regclass` literal may name any relation, whose rows are not needed.
    let text = whole.text().to_lowercase();
    let names_others = ["regclass", "pg_", "currval", "lastval", "_description"]
        .iter()
        .any(|word| text.contains(word));
    let others = catalog.relations.values().map(|it| &**it).filter(|_| names_others);
    let relations = others.chain(used.iter().copied());
    let mut scratch = catalog_of(relations.map(|it| without_rules(it, needs.primary_keys())));
    if names_others {
        scratch.sequences.clone_from(&catalog.sequences);
    }
    Ok(Gathering { tables, catalog: Arc::new(scratch), statement: statement.clone(), types })
}

fn survives_printing(tree: &ast::Statement) -> bool {
    reparsed(tree, &to_sql(tree)).is_some()
}

fn copied_table(statement: &Statement, used: &[&Relation]) -> Gathering {
    let whole =
        |table: &&Relation| gather(table, table.columns.iter().collect(), &qualified(table));
    Gathering {
        tables: used.iter().map(whole).collect(),
        catalog: Arc::new(catalog_of(used.iter().map(|table| without_rules(table, false)))),
        statement: statement.clone(),
        types: Vec::new(),
    }
}

/// What the in-memory database must provide.
struct Needs {
    /// The translations of the query and its views. The analyzer has expanded `*`, USING, aliases
    /// and whole-row references, so each column that is read appears here in quotes.
    sql: String,
}

impl Needs {
    /// These would report on the in-memory database.
    fn refuse_storage(&self) -> Result<(), SqlError> {
        let readers = [
            "FROM _rung_sequences",
            "\"pg_sequences\"",
            "rung_relation_size(",
            "rung_database_size(",
        ];
        match readers.iter().any(|reader| self.sql.contains(reader)) {
            false => Ok(()),
            true => Err(SqlError::not_supported(
                "the size of a relation or the state of a sequence in a query of several shards",
                "Use a separate query for it.",
            )),
        }
    }

    /// Grouping by a primary key makes the other columns of its table usable.
    fn primary_keys(&self) -> bool {
        self.sql.contains("GROUP BY")
    }

    fn columns<'r>(&self, table: &'r Relation) -> Vec<&'r Column> {
        let primary = table.primary_key().filter(|_| self.primary_keys());
        let is_needed = |column: &&Column| {
            self.sql.contains(&quoted(&column.name))
                || primary.is_some_and(|key| key.columns.contains(&column.name))
        };
        let needed: Vec<&Column> = table.columns.iter().filter(is_needed).collect();
        if needed.is_empty() { table.columns.iter().take(1).collect() } else { needed }
    }
}

fn qualified(table: &Relation) -> String {
    format!("public.{}", quoted(&table.name))
}

fn gather(table: &Relation, columns: Vec<&Column>, source: &str) -> Gather {
    let list: Vec<String> = columns.iter().map(|column| quoted(&column.name)).collect();
    Gather {
        text: format!("SELECT {} FROM {source}", list.join(", ")),
        table: table.name.clone(),
        columns: columns.into_iter().map(|column| column.name.clone()).collect(),
        is_keyed: key_of(table).is_some(),
    }
}

pub(super) fn catalog_of(relations: impl IntoIterator<Item = Relation>) -> Catalog {
    let relations: BTreeMap<_, _> =
        relations.into_iter().map(|it| (it.name.clone(), Arc::new(it))).collect();
    Catalog { relations, ..Catalog::default() }
}

/// A table without constraints, indexes and defaults: its rows have passed them, and columns that
/// are not gathered stay NULL.
pub(super) fn without_rules(relation: &Relation, keeps_primary_key: bool) -> Relation {
    let mut plain = relation.clone();
    if plain.kind == RelationKind::Table {
        plain.row_format = Default::default();
        plain.indexes.clear();
        plain.constraints.retain(|it| keeps_primary_key && it.kind == ConstraintKind::PrimaryKey);
        for column in &mut plain.columns {
            (column.not_null, column.generated) = (false, false);
            (column.default, column.identity, column.sequence) = (None, None, None);
        }
    }
    plain
}
