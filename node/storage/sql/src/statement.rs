//! A parsed statement, and what a session must know of it before it is executed.

mod schema_command;
mod shard_command;

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sqlparser::ast;

pub use schema_command::Identity;
pub(crate) use schema_command::{ColumnChange, Options as SequenceOptions, Renamed, SchemaCommand};
pub(crate) use shard_command::ShardCommand;

use crate::parse::Extras;

use crate::{PgType, SqlError, walk};

/// One statement: its text and what was understood of it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Statement(Arc<Parsed>);

#[derive(Clone, Debug)]
struct Parsed {
    text: Box<str>,
    form: Arc<Form>,
    /// What the text has at the places that the form leaves open.
    literals: Box<[Literal]>,
    /// See [`Statement::keep_for`].
    keeps: Option<Duration>,
    /// See [`Statement::note`].
    note: Option<u128>,
}

/// What was understood of a statement, or of all that differ in constants alone.
#[derive(Debug)]
pub(crate) struct Form {
    pub kind: Kind,
    pub body: Body,
    /// What sqlparser does not know of it.
    pub extras: Extras,
    /// Set where literals were taken out.
    pub shape: Option<Shape>,
    /// See [`Statement::number`].
    pub number: OnceLock<u64>,
    /// See [`Statement::is_wide`].
    pub is_wide: OnceLock<bool>,
}

impl Form {
    pub fn new(kind: Kind, body: Body) -> Self {
        Self {
            kind,
            body,
            extras: Extras::default(),
            shape: None,
            number: OnceLock::new(),
            is_wide: OnceLock::new(),
        }
    }
}

/// The text without its literals.
#[derive(Debug)]
pub(crate) struct Shape {
    pub key: Box<[u8]>,
    pub hash: u64,
    /// It cannot be translated without them.
    is_refused: AtomicBool,
}

impl Shape {
    pub fn new(key: Vec<u8>, hash: u64) -> Self {
        Self { key: key.into(), hash, is_refused: AtomicBool::new(false) }
    }

    pub fn refuse(&self) {
        self.is_refused.store(true, Ordering::Relaxed);
    }

    pub fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }
}

/// A literal that was taken out: where its content is in the text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Literal {
    pub start: usize,
    pub end: usize,
    pub kind: LiteralKind,
}

/// What a literal is before its place gives it a type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LiteralKind {
    /// A string, of type unknown.
    Text,
    Int4,
    Int8,
    Numeric,
}

impl LiteralKind {
    /// What stands for it in a shape; no text that is scanned has such a byte.
    pub fn mark(self) -> u8 {
        1 + self as u8
    }
}

impl Literal {
    /// Its value, with quotes as they are meant.
    pub fn content(self, text: &str) -> Cow<'_, str> {
        let content = text.get(self.start..self.end).unwrap_or_default();
        match self.kind == LiteralKind::Text && content.contains('\'') {
            true => Cow::Owned(content.replace("''", "'")),
            false => Cow::Borrowed(content),
        }
    }
}

/// The part that is executed on a connection.
#[derive(Debug)]
pub(crate) enum Body {
    /// Nothing to execute: empty, or a command for the session.
    None,
    /// A query, DML or a change of the schema.
    Statement(Box<ast::Statement>),
    Explain(Statement),
    Vacuum(Vacuum),
    /// A change of the schema that sqlparser does not know.
    Schema(Box<SchemaCommand>),
    /// Rung's own, about shards.
    Shard(Box<ShardCommand>),
}

/// `VACUUM` and `ANALYZE`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Vacuum {
    /// Rewrites the file (`VACUUM FULL`).
    pub full: bool,
    pub analyze: bool,
    /// All of them, if empty.
    pub tables: Vec<String>,
}

/// What a session does with a statement.
#[derive(Clone, Debug)]
pub enum Kind {
    /// Nothing between two semicolons.
    Empty,
    /// Reads only: any copy of the data can execute it.
    Read,
    /// Changes or locks rows, or takes values of sequences.
    Write,
    /// Changes the schema; also TRUNCATE and ANALYZE.
    Schema,
    /// VACUUM, which cannot run in a transaction block.
    Vacuum,
    /// Begins or ends a transaction or a part of one.
    Control(Control),
    /// About the session, not the data.
    Session(Box<SessionCommand>),
    Copy(Box<CopyCommand>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

/// What a statement does with advisory locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum AdvisoryUse {
    #[default]
    None,
    /// It only frees them: nothing is to be done for a session that has none.
    Frees,
    Takes,
}

/// Properties of a transaction that a statement may give.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TransactionModes {
    pub read_only: Option<bool>,
    pub isolation: Option<Isolation>,
    pub deferrable: Option<bool>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Control {
    Begin(TransactionModes),
    Commit { chain: bool },
    Rollback { chain: bool },
    Savepoint(String),
    Release(String),
    RollbackTo(String),
}

#[derive(Clone, Debug)]
pub enum SessionCommand {
    /// No value means the default. Several values are joined by `, ` as PostgreSQL
    /// does for lists.
    Set {
        name: String,
        value: Option<String>,
        local: bool,
    },
    /// `SET TRANSACTION`; for the session: `SET SESSION CHARACTERISTICS AS TRANSACTION`.
    SetTransaction {
        modes: TransactionModes,
        session: bool,
    },
    /// `SET CONSTRAINTS`: none named means ALL.
    SetConstraints {
        names: Vec<String>,
        deferred: bool,
    },
    /// No name means ALL.
    Reset {
        name: Option<String>,
    },
    /// No name means ALL.
    Show {
        name: Option<String>,
    },
    Discard(Discard),
    Prepare {
        name: String,
        types: Vec<PgType>,
        statement: Statement,
    },
    /// The arguments are a query of one row, to be given on in text format.
    Execute {
        name: String,
        arguments: Option<Statement>,
    },
    /// No name means ALL.
    Deallocate {
        name: Option<String>,
    },
    Declare {
        name: String,
        binary: bool,
        scroll: Option<bool>,
        hold: bool,
        query: Statement,
    },
    Fetch {
        name: String,
        direction: FetchDirection,
        is_move: bool,
    },
    /// No name means ALL.
    Close {
        name: Option<String>,
    },
    /// Of a session that listens to nothing.
    Unlisten,
    LockTable {
        tables: Vec<String>,
        /// The weakest mode, which `pg_dump` requests.
        is_access_share: bool,
        nowait: bool,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Discard {
    All,
    Plans,
    Sequences,
    Temporary,
}

/// Which rows of a cursor. Counts below zero go backward.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchDirection {
    Forward(i64),
    Backward(i64),
    ForwardAll,
    BackwardAll,
    Absolute(i64),
    Relative(i64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyFormat {
    Text,
    Csv,
    Binary,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyDirection {
    /// `COPY ... FROM STDIN`
    In,
    /// `COPY ... TO STDOUT`
    Out,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyHeader {
    None,
    /// Written, or skipped when read.
    Present,
    /// The names must be those of the columns.
    Match,
}

#[derive(Clone, Debug)]
pub enum CopySource {
    /// No columns means all.
    Table { schema: Option<String>, table: String, columns: Vec<String> },
    /// Only outward.
    Query(Statement),
}

/// `COPY` from or to the client.
#[derive(Clone, Debug)]
pub struct CopyCommand {
    pub source: CopySource,
    pub direction: CopyDirection,
    pub format: CopyFormat,
    pub delimiter: u8,
    pub null: String,
    pub header: CopyHeader,
    pub quote: u8,
    pub escape: u8,
    /// Columns whose values are always quoted (csv, outward); `*` as the only one
    /// means all.
    pub force_quote: Vec<String>,
    /// Columns in which the null string is an ordinary value (csv, inward).
    pub force_not_null: Vec<String>,
    /// Columns in which the quoted null string is null (csv, inward).
    pub force_null: Vec<String>,
}

impl Statement {
    pub(crate) fn new(text: &str, kind: Kind, body: Body) -> Self {
        Self::whole(text, Form::new(kind, body))
    }

    pub(crate) fn with_extras(text: &str, kind: Kind, body: Body, extras: Extras) -> Self {
        Self::whole(text, Form { extras, ..Form::new(kind, body) })
    }

    fn whole(text: &str, form: Form) -> Self {
        Self::of_shape(text, Arc::new(form), Vec::new())
    }

    /// A statement of a known form with its own literals.
    pub(crate) fn of_shape(text: &str, form: Arc<Form>, literals: Vec<Literal>) -> Self {
        let (text, literals) = (text.into(), literals.into());
        Self(Arc::new(Parsed { text, form, literals, keeps: None, note: None }))
    }

    /// The same, with what a comment said of its answer.
    pub(crate) fn kept_for(mut self, time: Option<Duration>) -> Self {
        if let Some(parsed) = Arc::get_mut(&mut self.0) {
            parsed.keeps = time;
        }
        self
    }

    /// The same, with something that whoever parsed it wants to know of it later. It means
    /// nothing here.
    #[must_use]
    pub fn noted(mut self, note: u128) -> Self {
        Arc::make_mut(&mut self.0).note = Some(note);
        self
    }

    pub fn note(&self) -> Option<u128> {
        self.0.note
    }

    /// How long its answer may be given to others who ask the same, as a comment says:
    /// `/* cache 60s */`.
    pub fn keep_for(&self) -> Option<Duration> {
        self.0.keeps
    }

    /// The statement parsed with its literals.
    pub(crate) fn with_literals(&self) -> Result<Statement, SqlError> {
        match self.0.form.shape {
            None => Ok(self.clone()),
            Some(_) => crate::parse::parse_whole(self.text()),
        }
    }

    pub(crate) fn shape(&self) -> Option<&Shape> {
        self.0.form.shape.as_ref()
    }

    pub(crate) fn literals(&self) -> &[Literal] {
        &self.0.literals
    }

    pub(crate) fn extras(&self) -> &Extras {
        &self.0.form.extras
    }

    /// The statement alone, without the semicolon.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// What `of` makes of the text, which must not depend on its constants: it is asked
    /// once for all statements that differ in these alone.
    pub fn number(&self, of: impl FnOnce(&str) -> u64) -> u64 {
        *self.0.form.number.get_or_init(|| of(self.text()))
    }

    /// Whether it is a query, `INSERT`, `UPDATE` or `DELETE`.
    pub fn is_dml(&self) -> bool {
        use ast::Statement::{Delete, Insert, Query, Update};
        let Body::Statement(statement) = self.body() else { return false };
        matches!(**statement, Query(_) | Insert(_) | Update(_) | Delete(_))
    }

    /// Whether a write depends on rows that it does not lock, through a subquery or a join.
    pub fn is_wide(&self) -> bool {
        *self.0.form.is_wide.get_or_init(|| match self.body() {
            Body::Statement(statement) => is_wide(statement),
            _ => true,
        })
    }

    /// Whether it is an `INSERT` with `ON CONFLICT DO UPDATE`.
    pub(crate) fn is_upsert(&self) -> bool {
        let Body::Statement(statement) = self.body() else { return false };
        let ast::Statement::Insert(insert) = &**statement else { return false };
        matches!(&insert.on, Some(ast::OnInsert::OnConflict(it)) if it.action != ast::OnConflictAction::DoNothing)
    }

    /// The tables that `TRUNCATE` or `ALTER TABLE` names. Both change rows without the hook.
    pub(crate) fn rewritten_tables(&self) -> impl Iterator<Item = String> {
        let tables = match self.body() {
            Body::Statement(it) if let ast::Statement::Truncate(it) = &**it => {
                Vec::from_iter(it.table_names.iter().map(|it| &it.name))
            }
            Body::Statement(it) if let ast::Statement::AlterTable(it) = &**it => vec![&it.name],
            _ => Vec::new(),
        };
        tables.into_iter().filter_map(|it| it.0.last()?.as_ident()).map(crate::parse::names::ident)
    }

    /// Whether it leaves another schema behind, and not only other statistics or files.
    pub(crate) fn changes_schema(&self) -> bool {
        !matches!(self.body(), Body::Vacuum(_) | Body::Shard(_))
    }

    /// `CREATE TABLE AS` and `SELECT INTO`.
    pub(crate) fn fills_new_table(&self) -> bool {
        let Body::Statement(statement) = self.body() else { return false };
        match &**statement {
            ast::Statement::CreateTable(table) => table.query.is_some(),
            ast::Statement::Query(_) => matches!(self.kind(), Kind::Schema),
            _ => false,
        }
    }

    /// What it does with advisory locks.
    pub fn advisory_use(&self) -> AdvisoryUse {
        self.0.form.extras.advisory
    }

    pub fn kind(&self) -> &Kind {
        &self.0.form.kind
    }

    pub(crate) fn body(&self) -> &Body {
        &self.0.form.body
    }

    /// What was understood of it, if nobody else has it.
    pub(crate) fn into_form(self) -> Option<Form> {
        Arc::into_inner(Arc::into_inner(self.0)?.form)
    }
}

fn is_wide(statement: &ast::Statement) -> bool {
    let mut tables = 0;
    walk::relations(statement, |_| tables += 1);
    match statement {
        ast::Statement::Query(query) if query.locks.is_empty() => tables > 0,
        _ => tables > 1,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_write_that_reads_other_rows_is_wide() {
        for (is_wide, text) in [
            (false, "UPDATE t SET a = a + $1, b = lower(b) WHERE id = $2 AND n > 0"),
            (false, "DELETE FROM t"),
            (false, "INSERT INTO t VALUES (1, now()), (2, nextval('s')) RETURNING id"),
            (false, "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET a = t.a + 1"),
            (false, "SELECT nextval('s')"),
            (false, "SELECT a FROM t WHERE id = 1 FOR NO KEY UPDATE OF t"),
            (true, "SELECT setval('s', max(id)) FROM t"),
            (true, "UPDATE t SET a = (SELECT max(a) FROM u) WHERE id = 1"),
            (true, "UPDATE t SET a = u.a FROM u WHERE u.id = t.id"),
            (true, "DELETE FROM t USING u WHERE t.id = u.id"),
            (true, "INSERT INTO t SELECT max(a) + 1 FROM t"),
            (true, "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET a = (SELECT a FROM u)"),
            (true, "WITH n AS (SELECT a FROM u) INSERT INTO t SELECT a FROM n"),
        ] {
            assert_eq!(crate::parse(text).unwrap()[0].is_wide(), is_wide, "{text}");
        }
    }
}
