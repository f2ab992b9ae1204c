//! Operations and answers as they travel between nodes: MessagePack with names, so
//! that nodes of neighbouring versions understand each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_sql::sharding::coordination::Coordination;
use rung_sql::{Context, Formats, Parameters, PgType, Statement, TimeZone};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::answers::{AnswerForm, FailureForm};
use crate::backend::{Call, Failure, Level, Open, Operation, database_of};

/// How a stream begins.
#[derive(Serialize, Deserialize)]
pub struct Header {
    pub purpose: Purpose,
}

#[derive(Serialize, Deserialize)]
pub enum Purpose {
    Session { database: String },
    Cancel { process: i32, secret: i32 },
}

impl Header {
    pub fn encode(&self) -> Bytes {
        // Writing to memory fails only for types that MessagePack does not have.
        rmp_serde::to_vec_named(self).unwrap_or_default().into()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(bytes).ok()
    }
}

/// The time left for an operation, in front of its request.
pub fn deadline(left: Duration) -> [u8; 8] {
    u64::try_from(left.as_millis()).unwrap_or(u64::MAX).to_be_bytes()
}

/// Takes the time left off the front of a body.
pub fn split_deadline(body: &Bytes) -> Option<(Duration, Bytes)> {
    let left = body.get(..8)?.try_into().ok()?;
    let left = Duration::from_millis(u64::from_be_bytes(left).min(7 * 86_400_000));
    Some((left, body.slice(8..)))
}

/// What rarely changes in a session, sent when it did.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SessionForm {
    user: String,
    application_name: String,
    node: String,
    settings: BTreeMap<String, String>,
    search_path: String,
    time_zone: String,
    backend_pid: i32,
    sequence_values: BTreeMap<String, i64>,
    last_sequence: Option<String>,
}

/// What one side has told the other of the session.
#[derive(Default)]
pub struct CallForms {
    told: Option<SessionForm>,
    /// The context that the last form was made of.
    of: Option<Context>,
}

impl CallForms {
    /// What must be told of the session before this call.
    fn news(&mut self, context: &Context) -> Option<SessionForm> {
        if self.of.as_ref().is_some_and(|of| is_same_session(of, context)) {
            return None;
        }
        let form = SessionForm {
            user: context.user.to_string(),
            application_name: context.application_name.to_string(),
            node: context.node.to_string(),
            settings: (*context.settings).clone(),
            search_path: context.search_path.to_string(),
            time_zone: context.time_zone.name().to_owned(),
            backend_pid: context.backend_pid,
            sequence_values: (*context.sequence_values).clone(),
            last_sequence: context.last_sequence.as_ref().map(|name| name.to_string()),
        };
        self.of = Some(context.clone());
        Some(form)
    }

    /// Takes what is told, and makes a call whole again.
    pub fn context(&mut self, form: &CallForm, database: &str) -> Option<Context> {
        if let Some(session) = &form.session {
            self.told = Some(session.clone());
        }
        let told = self.told.as_ref()?;
        let mut context = Context::new(&told.user, database_of(database));
        context.is_internal = form.is_internal;
        context.tells_tables = form.tells_tables;
        context.coordination = form.coordination.clone().map(Arc::new);
        context.application_name = told.application_name.as_str().into();
        context.node = told.node.as_str().into();
        context.settings = Arc::new(told.settings.clone());
        context.search_path = told.search_path.as_str().into();
        context.time_zone = TimeZone::parse(&told.time_zone).unwrap_or_default();
        context.backend_pid = told.backend_pid;
        context.sequence_values = Arc::new(told.sequence_values.clone());
        context.last_sequence = told.last_sequence.as_deref().map(Into::into);
        context.statement_time = form.statement_time;
        context.transaction_time = form.transaction_time;
        context.transaction_id = form.transaction_id;
        Some(context)
    }
}

/// Whether nothing but the times differ. What is shared is compared by place.
fn is_same_session(one: &Context, other: &Context) -> bool {
    Arc::ptr_eq(&one.settings, &other.settings)
        && Arc::ptr_eq(&one.sequence_values, &other.sequence_values)
        && one.user == other.user
        && one.application_name == other.application_name
        && one.search_path == other.search_path
        && one.time_zone.name() == other.time_zone.name()
        && one.last_sequence == other.last_sequence
}

#[derive(Debug, Serialize, Deserialize)]
pub struct CallForm {
    text: String,
    types: Vec<Option<PgType>>,
    values: Vec<Option<ByteBuf>>,
    formats: Vec<i16>,
    result_formats: Vec<i16>,
    session: Option<SessionForm>,
    statement_time: i64,
    transaction_time: i64,
    transaction_id: u64,
    /// Rung itself asks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_internal: bool,
    /// Whoever asks keeps the answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    tells_tables: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    coordination: Option<Coordination>,
}

impl CallForm {
    fn new(call: &Call, known: &mut CallForms) -> Self {
        let value = |value: &Option<Bytes>| value.as_ref().map(|v| ByteBuf::from(v.to_vec()));
        Self {
            text: call.statement.text().to_owned(),
            types: call.types.to_vec(),
            values: call.parameters.values.iter().map(value).collect(),
            formats: call.parameters.formats.0.clone(),
            result_formats: call.formats.0.clone(),
            session: known.news(&call.context),
            statement_time: call.context.statement_time,
            transaction_time: call.context.transaction_time,
            transaction_id: call.context.transaction_id,
            is_internal: call.context.is_internal,
            tells_tables: call.context.tells_tables,
            coordination: call.context.coordination.as_deref().cloned(),
        }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn into_call(self, statement: Statement, context: Context) -> Call {
        let value = |value: Option<ByteBuf>| value.map(|v| Bytes::from(v.into_vec()));
        Call {
            statement,
            types: self.types.into(),
            parameters: Parameters {
                values: self.values.into_iter().map(value).collect(),
                formats: Formats(self.formats),
            },
            formats: Formats(self.result_formats),
            context,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum LevelForm {
    Any,
    Bounded { milliseconds: u64 },
    Session,
    Linearizable,
    Primary,
    Current,
}

/// A level, and the token of it as text.
fn level_form(level: Level) -> (LevelForm, Option<String>) {
    match level {
        Level::Any => (LevelForm::Any, None),
        Level::Bounded(age) => (LevelForm::Bounded { milliseconds: age.as_millis() as u64 }, None),
        Level::Session(token) => (LevelForm::Session, token.map(|token| token.to_string())),
        Level::Current { token, .. } => (LevelForm::Current, token.map(|token| token.to_string())),
        Level::Linearizable => (LevelForm::Linearizable, None),
        Level::Primary => (LevelForm::Primary, None),
    }
}

fn level(form: LevelForm, token: Option<&str>) -> Option<Level> {
    let token = token.map(|token| token.parse()).transpose().ok()?;
    Some(match form {
        LevelForm::Any => Level::Any,
        LevelForm::Bounded { milliseconds } => Level::Bounded(Duration::from_millis(milliseconds)),
        LevelForm::Session => Level::Session(token),
        LevelForm::Current => Level::Current { token, may_fall_back: false },
        LevelForm::Linearizable => Level::Linearizable,
        LevelForm::Primary => Level::Primary,
    })
}

#[derive(Debug, Serialize, Deserialize)]
pub enum OpenForm {
    Nothing,
    Snapshot { level: LevelForm, token: Option<String> },
    Writer { savepoints: u32, repeatable: bool },
}

impl From<Open> for OpenForm {
    fn from(open: Open) -> Self {
        match open {
            Open::Nothing => OpenForm::Nothing,
            Open::Snapshot(level) => {
                let (level, token) = level_form(level);
                OpenForm::Snapshot { level, token }
            }
            Open::Writer { savepoints, repeatable } => {
                OpenForm::Writer { savepoints: savepoints as u32, repeatable }
            }
        }
    }
}

fn open(form: &OpenForm) -> Option<Open> {
    Some(match form {
        OpenForm::Nothing => Open::Nothing,
        OpenForm::Snapshot { level: form, token } => {
            Open::Snapshot(level(*form, token.as_deref())?)
        }
        OpenForm::Writer { savepoints, repeatable } => {
            Open::Writer { savepoints: *savepoints as usize, repeatable: *repeatable }
        }
    })
}

/// An operation. The data of COPY travels in frames of its own.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Describe { call: CallForm, level: LevelForm, token: Option<String> },
    Read { call: CallForm, level: LevelForm, token: Option<String> },
    Write { call: CallForm },
    Alone { call: CallForm },
    Run { call: CallForm, open: OpenForm },
    Savepoint { number: u32 },
    Release { number: u32 },
    RollbackTo { number: u32 },
    CopyIn { call: CallForm, open: OpenForm },
    CopyDone,
    Commit,
    Rollback,
    Lock { call: CallForm, in_transaction: bool, patience_ms: Option<u64> },
    EndLocks,
    Writes,
}

impl Request {
    pub fn new(operation: &Operation, known: &mut CallForms) -> Self {
        match operation {
            Operation::Describe { call, level } => {
                let (level, token) = level_form(*level);
                Request::Describe { call: CallForm::new(call, known), level, token }
            }
            Operation::Read { call, level } => {
                let (level, token) = level_form(*level);
                Request::Read { call: CallForm::new(call, known), level, token }
            }
            Operation::Write(call) => Request::Write { call: CallForm::new(call, known) },
            Operation::Alone(call) => Request::Alone { call: CallForm::new(call, known) },
            Operation::Run { call, open } => {
                Request::Run { call: CallForm::new(call, known), open: (*open).into() }
            }
            Operation::Savepoint(number) => Request::Savepoint { number: *number as u32 },
            Operation::Release(number) => Request::Release { number: *number as u32 },
            Operation::RollbackTo(number) => Request::RollbackTo { number: *number as u32 },
            Operation::CopyIn { call, open } => {
                Request::CopyIn { call: CallForm::new(call, known), open: (*open).into() }
            }
            Operation::CopyDone | Operation::CopyData(_) => Request::CopyDone,
            Operation::Commit => Request::Commit,
            Operation::Rollback => Request::Rollback,
            Operation::Lock { call, in_transaction, patience } => Request::Lock {
                call: CallForm::new(call, known),
                in_transaction: *in_transaction,
                patience_ms: patience.map(|patience| patience.as_millis() as u64),
            },
            Operation::EndLocks => Request::EndLocks,
            Operation::Writes => Request::Writes,
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        rmp_serde::to_vec_named(self)
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(bytes).ok()
    }

    /// The operation again; `call` makes a call whole. `None` for what no node of
    /// any version sends.
    pub fn into_operation<E>(
        self,
        mut call: impl FnMut(CallForm) -> Result<Arc<Call>, E>,
    ) -> Result<Option<Operation>, E> {
        Ok(Some(match self {
            Request::Describe { call: form, level: read, token } => {
                let Some(level) = level(read, token.as_deref()) else {
                    return Ok(None);
                };
                Operation::Describe { call: call(form)?, level }
            }
            Request::Read { call: form, level: read, token } => {
                let Some(level) = level(read, token.as_deref()) else {
                    return Ok(None);
                };
                Operation::Read { call: call(form)?, level }
            }
            Request::Write { call: form } => Operation::Write(call(form)?),
            Request::Alone { call: form } => Operation::Alone(call(form)?),
            Request::Run { call: form, open: opens } => {
                let Some(open) = open(&opens) else {
                    return Ok(None);
                };
                Operation::Run { call: call(form)?, open }
            }
            Request::CopyIn { call: form, open: opens } => {
                let Some(open) = open(&opens) else {
                    return Ok(None);
                };
                Operation::CopyIn { call: call(form)?, open }
            }
            Request::Savepoint { number } => Operation::Savepoint(number as usize),
            Request::Release { number } => Operation::Release(number as usize),
            Request::RollbackTo { number } => Operation::RollbackTo(number as usize),
            Request::CopyDone => Operation::CopyDone,
            Request::Commit => Operation::Commit,
            Request::Rollback => Operation::Rollback,
            Request::Lock { call: form, in_transaction, patience_ms } => Operation::Lock {
                call: call(form)?,
                in_transaction,
                patience: patience_ms.map(Duration::from_millis),
            },
            Request::EndLocks => Operation::EndLocks,
            Request::Writes => Operation::Writes,
        }))
    }
}

impl From<FailureForm> for Failure {
    fn from(form: FailureForm) -> Self {
        match form {
            FailureForm::Sql { error } => Failure::Sql(error.into()),
            FailureForm::NotDone { why, primary } => Failure::NotDone { why: why.into(), primary },
            FailureForm::TooFarBehind => Failure::TooFarBehind,
            FailureForm::WrongGeneration { error } => Failure::WrongGeneration(error.into()),
            FailureForm::Unknown { error } => Failure::Unknown(error.into()),
        }
    }
}

/// Reads bytes as everything that travels in frames.
pub fn parse_any(bytes: &[u8]) {
    let body = Bytes::copy_from_slice(bytes);
    if let Some((left, rest)) = split_deadline(&body) {
        assert!(left <= Duration::from_secs(7 * 86_400) && rest.len() + 8 == bytes.len());
    }
    if let Some(header) = Header::decode(bytes) {
        assert!(Header::decode(&header.encode()).is_some());
    }
    if let Some(request) = Request::decode(bytes) {
        let again = request.encode().unwrap_or_default();
        assert!(Request::decode(&again).is_some());
        let mut known = CallForms::default();
        let whole = request.into_operation(|form| {
            let context = known.context(&form, "app").ok_or(())?;
            let statement = rung_sql::parse(form.text()).map_err(|_| ())?.pop().ok_or(())?;
            Ok::<_, ()>(Arc::new(form.into_call(statement, context)))
        });
        if let Ok(Some(operation)) = whole {
            // Copies of data travel by themselves.
            let again = Request::new(&operation, &mut CallForms::default());
            assert!(again.encode().is_ok_and(|again| Request::decode(&again).is_some()));
        }
    }
    if let Some(answer) = AnswerForm::decode(bytes) {
        let again = answer.encode().unwrap_or_default();
        assert!(AnswerForm::decode(&again).is_some());
        if let Some(failure) = answer.failure {
            let _ = FailureForm::from(&Failure::from(failure));
        }
    }
}
