//! A database as a script that PostgreSQL executes.

mod indexes;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::ops::ControlFlow;

use crate::parse::names::quote_if_needed as quoted;
use crate::result::{Formats, Parameters, ResultColumn, RowSink};
use crate::system::{constraint_text, index_texts, read_by, type_text};
use crate::{
    Catalog, Column, Context, Executor, Identity, Relation, RelationKind, Sequence, SqlError,
};

/// Why a script was not written.
#[derive(Debug, thiserror::Error)]
pub enum ScriptError {
    #[error("{0}")]
    Sql(Box<SqlError>),
    #[error("{0}")]
    Sqlite(#[from] rusqlite::Error),
    #[error("the script cannot be written: {0}")]
    Write(#[from] io::Error),
}

impl From<SqlError> for ScriptError {
    fn from(error: SqlError) -> Self {
        Self::Sql(Box::new(error))
    }
}

pub(crate) const HEAD: &str = "SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SET client_min_messages = warning;
SET check_function_bodies = false;
";

impl Executor {
    /// Writes statements that make tables, rows, sequences and views as they are now, in an
    /// order in which rows come before what they are checked by.
    ///
    /// # Errors
    /// When a table cannot be read, or the script not be written.
    pub fn write_script(&mut self, out: &mut dyn Write) -> Result<(), ScriptError> {
        self.write_tables(out, Self::write_rows)?;
        self.write_values_and_views(out)
    }

    /// Writes sequences, tables, their `rows`, constraints and indexes.
    pub(crate) fn write_tables(
        &mut self,
        out: &mut dyn Write,
        rows: impl Fn(&mut Self, &Relation, &mut dyn Write) -> Result<(), ScriptError>,
    ) -> Result<(), ScriptError> {
        let catalog = self.catalog()?;
        let mut tables = oldest_first(&catalog);
        tables.retain(|relation| relation.kind == RelationKind::Table);
        let identities = tables.iter().flat_map(|table| &table.columns);
        let identities: Vec<&String> = identities
            .filter(|column| column.identity.is_some())
            .filter_map(|column| column.sequence.as_ref())
            .collect();
        out.write_all(HEAD.as_bytes())?;
        for extension in catalog.index_extensions() {
            writeln!(out, "CREATE EXTENSION IF NOT EXISTS {extension};")?;
        }
        for sequence in catalog.sequences.values() {
            if !identities.contains(&&sequence.name) {
                let (name, options) = (quoted(&sequence.name), options(sequence));
                writeln!(out, "CREATE SEQUENCE {name} AS {}{options};", sequence.data_type.name())?;
            }
        }
        for table in &tables {
            let columns = table.columns.iter().map(|column| {
                let sequence = column.sequence.as_ref().and_then(|it| catalog.sequences.get(it));
                self::column(column, sequence.map(|sequence| &**sequence))
            });
            let columns: Vec<String> = columns.collect();
            writeln!(
                out,
                "CREATE TABLE {} (\n    {}\n){};",
                quoted(&table.name),
                columns.join(",\n    "),
                table.declared.parameters.clause()
            )?;
        }
        for table in &tables {
            write_defaults(table, out)?;
            rows(self, table, out)?;
        }
        for sequence in catalog.sequences.values() {
            if let Some((table, column)) = &sequence.owned_by
                && !identities.contains(&&sequence.name)
            {
                let (name, table) = (quoted(&sequence.name), quoted(table));
                writeln!(out, "ALTER SEQUENCE {name} OWNED BY {table}.{};", quoted(column))?;
            }
        }
        Ok(write_constraints(&tables, out)?)
    }

    /// Writes the values of sequences, views and comments.
    pub(crate) fn write_values_and_views(
        &mut self,
        out: &mut dyn Write,
    ) -> Result<(), ScriptError> {
        let catalog = self.catalog()?;
        catalog.sequences.values().try_for_each(|sequence| self.write_value(sequence, out))?;
        for relation in dependencies_first(&catalog) {
            if let (RelationKind::View, Some(query)) = (relation.kind, &relation.definition) {
                let columns: Vec<String> =
                    relation.columns.iter().map(|column| quoted(&column.name)).collect();
                let (name, columns) = (quoted(&relation.name), columns.join(", "));
                let options = relation.declared.parameters.clause();
                writeln!(out, "CREATE VIEW {name} ({columns}){options} AS\n{query};")?;
            }
            write_comments(relation, out)?;
        }
        Ok(())
    }

    fn write_rows(&mut self, table: &Relation, out: &mut dyn Write) -> Result<(), ScriptError> {
        let stored = table.columns.iter().filter(|column| !column.generated);
        let columns: Vec<String> = stored.map(|column| quoted(&column.name)).collect();
        if columns.is_empty() {
            return Ok(());
        }
        let (name, columns) = (quoted(&table.name), columns.join(", "));
        writeln!(out, "COPY {name} ({columns}) FROM stdin;")?;
        let statement = crate::parse(&format!("COPY {name} ({columns}) TO STDOUT"))?.remove(0);
        let context = Context { is_internal: true, ..Context::new("", "") };
        let mut rows = Rows { out, failed: None };
        let (parameters, formats) = (Parameters::default(), Formats::default());
        self.execute(&statement, &[], &parameters, &formats, &context, &mut rows)?;
        if let Some(error) = rows.failed {
            return Err(error.into());
        }
        Ok(writeln!(out, "\\.")?)
    }

    /// Lets a sequence go on where it is.
    fn write_value(&self, sequence: &Sequence, out: &mut dyn Write) -> Result<(), ScriptError> {
        let value = self.connection().query_row(
            "SELECT last_value, is_called FROM _rung_sequences WHERE oid = ?1",
            [sequence.oid],
            |row| Ok((row.get::<_, i64>(0)?, row.get::<_, bool>(1)?)),
        );
        let (value, is_called) = value.map_err(|error| {
            SqlError::new(crate::SqlState::INTERNAL, format!("{}: {error}", sequence.name))
        })?;
        let name = quoted(&sequence.name).replace('\'', "''");
        Ok(writeln!(out, "SELECT pg_catalog.setval('{name}', {value}, {is_called});")?)
    }
}

/// After `CREATE OR REPLACE`, a view may read one that is younger.
fn dependencies_first(catalog: &Catalog) -> Vec<&Relation> {
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
    let mut stack = Vec::from_iter(oldest_first(catalog).into_iter().rev().map(|it| (it, false)));
    while let Some((relation, is_ready)) = stack.pop() {
        if is_ready {
            ordered.push(relation);
        } else if seen.insert(relation.oid) {
            stack.push((relation, true));
            let read = relation.definition.iter().flat_map(|_| read_by(relation, catalog));
            stack.extend(read.filter_map(|oid| Some((&**catalog.relation_by_oid(oid)?, false))));
        }
    }
    ordered
}

fn oldest_first(catalog: &Catalog) -> Vec<&Relation> {
    let mut relations: Vec<&Relation> = catalog.relations.values().map(|it| &**it).collect();
    relations.sort_by_key(|relation| relation.oid);
    relations
}

/// Writes rows as they come.
struct Rows<'a> {
    out: &'a mut dyn Write,
    failed: Option<io::Error>,
}

impl RowSink for Rows<'_> {
    fn columns(&mut self, _: &[ResultColumn]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn row(&mut self, data: &[u8], _: usize) -> ControlFlow<()> {
        match self.out.write_all(data) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                self.failed = Some(error);
                ControlFlow::Break(())
            }
        }
    }
}

fn options(sequence: &Sequence) -> String {
    let Sequence { start, increment, minimum, maximum, .. } = sequence;
    let cycle = if sequence.cycle { " CYCLE" } else { "" };
    format!(
        " START WITH {start} INCREMENT BY {increment} MINVALUE {minimum} MAXVALUE {maximum}{cycle}"
    )
}

fn column(column: &Column, sequence: Option<&Sequence>) -> String {
    let data_type = type_text(&column.data_type.base, column.data_type.modifier);
    let mut text = format!("{} {data_type}", quoted(&column.name));
    match (&column.identity, &column.default, sequence) {
        (Some(identity), _, sequence) => {
            let when = match identity {
                Identity::Always => "ALWAYS",
                Identity::ByDefault => "BY DEFAULT",
            };
            text += &format!(" GENERATED {when} AS IDENTITY");
            if let Some(sequence) = sequence {
                text +=
                    &format!(" (SEQUENCE NAME {}{})", quoted(&sequence.name), options(sequence));
            }
        }
        (None, Some(value), _) if column.generated => {
            text += &format!(" GENERATED ALWAYS AS ({value}) STORED");
        }
        (None, ..) => {}
    }
    if column.not_null {
        text += " NOT NULL";
    }
    text
}

/// Unlike `CREATE TABLE`, this accepts any expression, and the names of younger relations.
fn write_defaults(table: &Relation, out: &mut dyn Write) -> io::Result<()> {
    for column in table.columns.iter().filter(|it| !it.generated) {
        if let Some(value) = &column.default {
            let (table, column) = (quoted(&table.name), quoted(&column.name));
            writeln!(out, "ALTER TABLE {table} ALTER {column} SET DEFAULT {value};")?;
        }
    }
    Ok(())
}

/// Keys and checks come first, since foreign keys refer to them.
fn write_constraints(tables: &[&Relation], out: &mut dyn Write) -> io::Result<()> {
    for foreign in [false, true] {
        for table in tables {
            for constraint in &table.constraints {
                let text = constraint_text(table, constraint);
                if text.starts_with("FOREIGN KEY") == foreign {
                    let (table, name) = (quoted(&table.name), quoted(&constraint.name));
                    writeln!(out, "ALTER TABLE {table} ADD CONSTRAINT {name} {text};")?;
                }
            }
            if !foreign {
                index_texts(table).try_for_each(|index| writeln!(out, "{index};"))?;
            }
        }
    }
    Ok(())
}

fn write_comments(relation: &Relation, out: &mut dyn Write) -> io::Result<()> {
    let text = |comment: &String| format!("'{}'", comment.replace('\'', "''"));
    let name = quoted(&relation.name);
    if let Some(comment) = &relation.comment {
        let kind = if relation.kind == RelationKind::View { "VIEW" } else { "TABLE" };
        writeln!(out, "COMMENT ON {kind} {name} IS {};", text(comment))?;
    }
    for column in &relation.columns {
        if let Some(comment) = &column.comment {
            writeln!(
                out,
                "COMMENT ON COLUMN {name}.{} IS {};",
                quoted(&column.name),
                text(comment)
            )?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;

    fn run(executor: &mut Executor, script: &str) {
        for statement in crate::parse(script).unwrap() {
            let (none, context) = (Parameters::default(), Context::new("app", "app"));
            let mut rows = Rows { out: &mut io::sink(), failed: None };
            let formats = Formats::default();
            executor.execute(&statement, &[], &none, &formats, &context, &mut rows).unwrap();
        }
    }

    #[test]
    fn indexes_of_an_older_format_are_reported_until_they_are_recreated() {
        let mut executor = Executor::new(Connection::open_in_memory().unwrap()).unwrap();
        executor.install().unwrap();
        run(&mut executor, "CREATE TABLE t (j jsonb, url text, code varchar(9))");
        let create = "CREATE INDEX a ON t USING gin (j); CREATE INDEX b ON t USING hash (url);
            CREATE INDEX c ON t (code)";
        run(&mut executor, create);
        let mut catalog = Catalog::clone(&executor.catalog().unwrap());
        assert_eq!(catalog.size_limited_indexes(), [""; 0]);
        // Earlier releases did not record the methods.
        std::sync::Arc::make_mut(catalog.relations.get_mut("t").unwrap()).declared =
            Default::default();
        assert_eq!(catalog.size_limited_indexes(), ["a on t", "b on t"]);
        run(&mut executor, "DROP INDEX a, b, c");
        assert!(executor.catalog().unwrap().relations["t"].declared.is_empty());
    }

    #[test]
    fn rows_come_before_what_they_are_checked_by() {
        let mut executor = Executor::new(Connection::open_in_memory().unwrap()).unwrap();
        executor.install().unwrap();
        let made = "CREATE TABLE a (id serial PRIMARY KEY, \"B\" text NOT NULL DEFAULT 'x');
            CREATE TABLE c (id int GENERATED ALWAYS AS IDENTITY, a int REFERENCES a);
            CREATE VIEW v AS SELECT \"B\" FROM a; INSERT INTO a (\"B\") VALUES (E'1\\t2')";
        run(&mut executor, made);
        let mut script = Vec::new();
        executor.write_script(&mut script).unwrap();
        let script = String::from_utf8(script).unwrap();
        let lines: Vec<&str> = script.lines().skip(HEAD.lines().count()).collect();
        let expected = "\
CREATE SEQUENCE a_id_seq AS integer START WITH 1 INCREMENT BY 1 MINVALUE 1 MAXVALUE 2147483647;
CREATE TABLE a (
    id integer NOT NULL,
    \"B\" text NOT NULL
);
CREATE TABLE c (
    id integer GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME c_id_seq START WITH 1 INCREMENT BY 1 MINVALUE 1 MAXVALUE 2147483647) NOT NULL,
    a integer
);
ALTER TABLE a ALTER id SET DEFAULT nextval('a_id_seq'::regclass);
ALTER TABLE a ALTER \"B\" SET DEFAULT 'x'::text;
COPY a (id, \"B\") FROM stdin;
1\t1\\t2
\\.
COPY c (id, a) FROM stdin;
\\.
ALTER SEQUENCE a_id_seq OWNED BY a.id;
ALTER TABLE a ADD CONSTRAINT a_pkey PRIMARY KEY (id);
ALTER TABLE c ADD CONSTRAINT c_a_fkey FOREIGN KEY (a) REFERENCES a(id);
SELECT pg_catalog.setval('a_id_seq', 1, true);
SELECT pg_catalog.setval('c_id_seq', 1, false);
CREATE VIEW v (\"B\") AS
SELECT \"B\" FROM a;";
        assert_eq!(lines, expected.lines().collect::<Vec<_>>());
    }
}
