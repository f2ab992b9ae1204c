//! Answers as they travel between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_proto::NodeId;
use rung_shard::Writes;
use rung_sql::advisory::LockLife;
use rung_sql::{Complete, Description, Effects, PgType, ResultColumn, SqlError, SqlState, TypeUse};
use serde::{Deserialize, Serialize};

use crate::backend::{Answer, Failure, LocalSession};
use crate::rows::Rows;

#[derive(Serialize, Deserialize)]
pub struct ColumnForm {
    name: String,
    data_type: TypeUse,
    table_oid: u32,
    column_number: i16,
    format: i16,
}

impl From<&ResultColumn> for ColumnForm {
    fn from(column: &ResultColumn) -> Self {
        Self {
            name: column.name.clone(),
            data_type: column.data_type.clone(),
            table_oid: column.table_oid,
            column_number: column.column_number,
            format: column.format,
        }
    }
}

impl From<ColumnForm> for ResultColumn {
    fn from(form: ColumnForm) -> Self {
        Self {
            name: form.name,
            data_type: form.data_type,
            table_oid: form.table_oid,
            column_number: form.column_number,
            format: form.format,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct ErrorForm {
    state: String,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
    position: Option<u32>,
    table: Option<String>,
    column: Option<String>,
    constraint: Option<String>,
}

impl From<&SqlError> for ErrorForm {
    fn from(error: &SqlError) -> Self {
        Self {
            state: error.state.0.to_owned(),
            message: error.message.clone(),
            detail: error.detail.clone(),
            hint: error.hint.clone(),
            position: error.position,
            table: error.table.clone(),
            column: error.column.clone(),
            constraint: error.constraint.clone(),
        }
    }
}

impl From<ErrorForm> for Box<SqlError> {
    fn from(form: ErrorForm) -> Self {
        Box::new(SqlError {
            state: SqlState::named(&form.state),
            message: form.message,
            detail: form.detail,
            hint: form.hint,
            position: form.position,
            table: form.table,
            column: form.column,
            constraint: form.constraint,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub enum FailureForm {
    Sql { error: ErrorForm },
    NotDone { why: ErrorForm, primary: Option<NodeId> },
    TooFarBehind,
    WrongGeneration { error: ErrorForm },
    Unknown { error: ErrorForm },
}

impl From<&Failure> for FailureForm {
    fn from(failure: &Failure) -> Self {
        match failure {
            Failure::Sql(error) => FailureForm::Sql { error: (&**error).into() },
            Failure::NotDone { why, primary } => {
                FailureForm::NotDone { why: (&**why).into(), primary: *primary }
            }
            Failure::TooFarBehind => FailureForm::TooFarBehind,
            Failure::WrongGeneration(error) => {
                FailureForm::WrongGeneration { error: (&**error).into() }
            }
            Failure::Unknown(error) => FailureForm::Unknown { error: (&**error).into() },
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct DescriptionForm {
    parameters: Vec<PgType>,
    columns: Vec<ColumnForm>,
}

/// How long the advisory locks live that the session has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum LifeForm {
    Transaction,
    Session,
}

impl From<LockLife> for LifeForm {
    fn from(life: LockLife) -> Self {
        match life {
            LockLife::Transaction => LifeForm::Transaction,
            LockLife::Session => LifeForm::Session,
        }
    }
}

/// What came of an operation, after its rows.
#[derive(Default, Serialize, Deserialize)]
pub struct AnswerForm {
    pub has_transaction: bool,
    #[serde(default)]
    locks: Option<LifeForm>,
    pub failure: Option<FailureForm>,
    tag: String,
    rows: u64,
    suspended: bool,
    settings: Vec<(String, String, bool)>,
    sequence_values: Vec<(String, i64)>,
    #[serde(default)]
    notices: Vec<String>,
    columns: Option<Vec<ColumnForm>>,
    /// How many messages the rows are.
    messages: u64,
    description: Option<DescriptionForm>,
    token: Option<String>,
    /// The tables that it was made of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tables: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writes: Option<WritesForm>,
}

/// Which tables were written when.
#[derive(Serialize, Deserialize)]
struct WritesForm {
    seen: String,
    all: u64,
    tables: BTreeMap<String, u64>,
}

impl From<&Writes> for WritesForm {
    fn from(writes: &Writes) -> Self {
        let tables = writes.tables.iter().map(|(table, written)| (table.to_string(), *written));
        Self { seen: writes.seen.to_string(), all: writes.all, tables: tables.collect() }
    }
}

impl WritesForm {
    fn read(self) -> Option<Writes> {
        let tables = self.tables.into_iter().map(|(table, written)| (table.into(), written));
        Some(Writes { seen: self.seen.parse().ok()?, all: self.all, tables: tables.collect() })
    }
}

impl AnswerForm {
    pub fn new(done: &Result<Answer, Failure>, session: &LocalSession) -> Self {
        let state = Self {
            has_transaction: session.has_transaction(),
            locks: session.lock_life().map(LifeForm::from),
            ..Self::default()
        };
        let answer = match done {
            Ok(answer) => answer,
            Err(failure) => return Self { failure: Some(failure.into()), ..state },
        };
        let columns = |columns: &[ResultColumn]| columns.iter().map(ColumnForm::from).collect();
        Self {
            tag: answer.complete.tag.clone(),
            rows: answer.complete.rows,
            suspended: answer.complete.suspended,
            settings: answer.complete.effects.settings.clone(),
            sequence_values: answer.complete.effects.sequence_values.clone(),
            notices: answer.complete.notices.clone(),
            columns: answer.rows.has_columns.then(|| columns(&answer.rows.columns)),
            messages: answer.rows.count(),
            description: answer.description.as_ref().map(|description| DescriptionForm {
                parameters: description.parameters.clone(),
                columns: columns(&description.columns),
            }),
            token: answer.token.map(|token| token.to_string()),
            tables: answer
                .complete
                .tables
                .as_ref()
                .map(|tables| tables.iter().map(|table| table.to_string()).collect()),
            writes: answer.writes.as_ref().map(WritesForm::from),
            ..state
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        rmp_serde::to_vec_named(self)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(bytes).ok()
    }

    pub fn lock_life(&self) -> Option<LockLife> {
        self.locks.map(|life| match life {
            LifeForm::Transaction => LockLife::Transaction,
            LifeForm::Session => LockLife::Session,
        })
    }

    /// The answer again, with the rows that came before it.
    pub fn into_answer(self, mut rows: Rows) -> Result<Answer, Failure> {
        if let Some(failure) = self.failure {
            return Err(failure.into());
        }
        let columns = |forms: Vec<ColumnForm>| forms.into_iter().map(ResultColumn::from).collect();
        rows.has_columns = self.columns.is_some();
        rows.columns = self.columns.map(columns).unwrap_or_default();
        rows.set_count(self.messages);
        Ok(Answer {
            complete: Complete {
                tag: self.tag,
                rows: self.rows,
                suspended: self.suspended,
                effects: Effects { settings: self.settings, sequence_values: self.sequence_values },
                notices: self.notices,
                tables: self.tables.map(|tables| tables.into_iter().map(Arc::from).collect()),
            },
            rows,
            description: self.description.map(|form| Description {
                parameters: form.parameters,
                columns: form.columns.into_iter().map(ResultColumn::from).collect(),
            }),
            token: self.token.and_then(|token| token.parse().ok()),
            writes: self.writes.and_then(WritesForm::read),
        })
    }
}
