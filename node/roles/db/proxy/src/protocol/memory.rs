//! What a session has on its server, so that it can go on with another one.
//!
//! Follows both sides. Between two transactions, when the server owes nothing, a session is
//! its settings and its prepared statements, which another server can be given. Other things,
//! such as temporary tables, tie it to its server.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use rung_db_wire::statistics::Completed;
use rung_postgres::quoted;
use rung_postgres::wire::{HEADER, Malformed, header, put, split};

use crate::protocol::classifier::{REPORTED, Tie, Trace, traces};
use crate::protocol::relay::End;
use crate::protocol::told::Told;

mod outcome;
mod parameters;
pub mod pins;
pub mod pooled;
pub mod routed;
mod shapes;
mod statements;
pub mod timing;

/// So much of a request is read, in bytes. Of a longer one, only that it is one.
const MAX_READ: usize = 64 * 1024;
/// The same for the text of a statement. The state of a session that runs a longer one is unknown.
const MAX_TEXT: usize = 1024 * 1024;
/// What is remembered of a session, in bytes and in number of settings.
const MAX_KEPT: usize = 1024 * 1024;
const MAX_SETTINGS: usize = 100;
/// So many requests can wait for their answers, and be parts of one. Of more, only the number
/// is known.
const MAX_ASKED: usize = 1_000;

/// Stands for the statement of that name among the settings of an open transaction.
const RESET_ALL: &[u8] = b"RESET ALL";

/// The name of a setting, and the statement that changes it.
type Setting = (Box<[u8]>, Box<[u8]>);

/// What a client asks for at once: up to a Sync, or in a Query.
#[derive(Default, Debug)]
struct Request {
    /// Its Parse and Close messages that have no response yet.
    steps: VecDeque<statements::Step>,
    /// The statement of each Describe without a response, if it is known.
    described: VecDeque<Box<[u8]>>,
    /// The portal and the statement of the last Bind.
    bound: (Box<[u8]>, Box<[u8]>),
    /// Messages of the extended protocol that were sent, and that have completed.
    sent: usize,
    completed: usize,
    traces: Vec<Trace>,
    /// Bytes of all those messages.
    size: usize,
    has_failed: bool,
    /// It ends with Sync, which a server overlooks while rows are copied to it.
    by_sync: bool,
    /// See [`timing::SlowRequest::texts`].
    texts: Vec<u8>,
}

/// What a client has said since the server owed it nothing, as long as no word of an answer
/// has come. A server that ends then has done nothing of it, unless it commits on its way.
#[derive(Default, Debug)]
struct Unanswered {
    said: BytesMut,
    is_all: bool,
    /// It was said to another server before, which ended as well.
    is_repeated: bool,
}

/// What is known of a session.
#[derive(Debug)]
pub struct Memory {
    /// Messages that make prepared statements again, by the names of these. Nothing instead of
    /// a message that was too long.
    statements: BTreeMap<Box<[u8]>, Bytes>,
    kept: usize,
    shapes: BTreeMap<Box<[u8]>, shapes::Shape>,
    /// The custom settings that the client has named.
    configured: BTreeSet<Box<[u8]>>,
    /// Those that leave something behind when they are executed.
    marked: BTreeMap<Box<[u8]>, Vec<Trace>>,
    settings: Vec<Setting>,
    /// Settings of the transaction that is open.
    unsettled: Vec<Setting>,
    /// The open transaction has settings that end with it.
    has_local_settings: bool,
    has_executed: bool,
    /// A statement without a response may have committed on another shard, so none is repeated.
    pub is_sharded: bool,
    autocommit: outcome::Autocommit,
    /// What the server tells of settings.
    reported: parameters::Parameters,
    ties: BTreeSet<Tie>,
    /// Ties that the open transaction has released, and that a rollback restores.
    released: BTreeSet<Tie>,
    /// As the last ReadyForQuery says.
    status: u8,
    asked: VecDeque<Request>,
    /// How many more have been sent after these.
    asked_also: usize,
    /// What has been said since the last Sync.
    next: Option<Request>,
    /// Bytes of a message of the client that are still to come.
    missing: usize,
    unanswered: Unanswered,
    /// The client has said goodbye, or the server has said why it ends.
    is_over: bool,
    /// The open transaction has written, as far as its statements say.
    writes: bool,
    /// A transaction that has written has ended.
    pub has_written: bool,
    pub ended: Completed,
    pub timing: timing::Timing,
    /// Something of the server is on its way to the client.
    pub is_telling: bool,
    /// What it does for a request whose life is followed.
    pub told: Option<Told>,
    pub pooled: Option<Box<pooled::Pooled>>,
    /// The server exited with `57P01`: at a shutdown, or because of `pg_terminate_backend`.
    pub was_terminated: bool,
    /// Replacements in the bytes that were parsed last.
    edits: Vec<(std::ops::Range<usize>, BytesMut)>,
    /// Its queries may run on replicas.
    is_routed: bool,
    /// Only a replica has parsed the unnamed statement.
    lacks_unnamed: bool,
    /// It has named `synchronous_commit`, so a read index may lack its commits.
    may_commit_async: bool,
    code: pins::CodeUse,
    routing: routed::Routing,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            statements: BTreeMap::new(),
            kept: 0,
            shapes: BTreeMap::new(),
            configured: BTreeSet::new(),
            marked: BTreeMap::new(),
            settings: Vec::new(),
            unsettled: Vec::new(),
            has_local_settings: false,
            has_executed: false,
            is_sharded: false,
            autocommit: outcome::Autocommit::default(),
            reported: parameters::Parameters::default(),
            ties: BTreeSet::new(),
            released: BTreeSet::new(),
            status: b'I',
            asked: VecDeque::new(),
            asked_also: 0,
            next: None,
            missing: 0,
            unanswered: Unanswered::default(),
            is_over: false,
            writes: false,
            has_written: false,
            ended: Completed::default(),
            timing: timing::Timing::default(),
            is_telling: false,
            told: None,
            pooled: None,
            was_terminated: false,
            edits: Vec::new(),
            is_routed: false,
            lacks_unnamed: false,
            may_commit_async: false,
            code: pins::CodeUse::default(),
            routing: routed::Routing::default(),
        }
    }
}

impl Memory {
    /// Whether the server has answered everything, and the client has got it.
    pub fn owes_nothing(&self) -> bool {
        let has_answered = self.asked.is_empty() && self.asked_also == 0;
        has_answered && self.next.is_none() && self.missing == 0 && !self.is_telling
    }

    /// What ties the session to its server.
    pub fn tie(&self) -> Option<Tie> {
        let is_lost = self.statements.values().any(Bytes::is_empty);
        let is_open = self.status != b'I';
        let other = is_lost.then_some(Tie::Statement).or(is_open.then_some(Tie::Transaction));
        self.ties.first().copied().or(other)
    }

    /// Whether no transaction is open or under way.
    pub fn is_between(&self) -> bool {
        self.owes_nothing() && self.status == b'I'
    }

    /// Whether a request can be answered by somebody else than the server.
    pub fn may_be_told(&self) -> bool {
        self.owes_nothing()
            && !self.is_over
            && (self.status == b'I' || self.status == b'T' && !self.writes)
            && self.is_state_known()
    }

    /// Whether [`Self::add_settings`] describes all state that a query's result may depend on.
    fn is_state_known(&self) -> bool {
        let affects_results = |tie| {
            matches!(tie, &(Tie::Temporary | Tie::Setting | Tie::Configuration | Tie::Statement))
                || *tie == Tie::Function
        };
        !self.has_local_settings && !self.ties.iter().any(affects_results)
    }

    /// Whether a server has completed a request of this session.
    pub fn has_executed(&self) -> bool {
        self.has_executed
    }

    /// The status of the transaction, as a ReadyForQuery says it.
    pub fn status(&self) -> u8 {
        self.status
    }

    /// The text of a prepared statement.
    pub fn statement(&self, name: &[u8]) -> Option<&[u8]> {
        let message = self.statements.get(name)?.get(HEADER..)?;
        Some(split(split(message).1).0)
    }

    /// Adds what answers depend on besides the request.
    pub fn add_settings(&self, all: &mut Vec<u8>) {
        let settings = self.settings.iter().chain(&self.unsettled);
        let reported = self.reported.iter().filter(|(name, _)| &***name != b"application_name");
        for (name, value) in settings.map(|(name, value)| (name, value)).chain(reported) {
            for part in [name, value] {
                all.extend_from_slice(&(part.len() as u32).to_be_bytes());
                all.extend_from_slice(part);
            }
        }
    }

    /// Whether the session can go on with another server now.
    pub fn may_move(&self) -> bool {
        self.owes_nothing() && self.tie().is_none() && !self.is_over
    }

    /// What there is to say when the server is gone.
    pub fn end(&self) -> End {
        match self.tie() {
            _ if self.is_over || self.is_telling => End::Server,
            _ if !self.owes_nothing() => End::Unsure,
            Some(tie) => End::Tied(tie),
            None => End::Moves,
        }
    }

    /// Whether a server that says that it ends has done nothing of what it was asked last, so
    /// that another one can be asked.
    pub fn may_ask_again(&self) -> bool {
        let Unanswered { is_all, is_repeated, .. } = self.unanswered;
        let lasts = |request: &Request| request.traces.contains(&Trace::Lasts);
        let is_whole = !self.asked.iter().chain(&self.next).any(lasts);
        is_all && is_whole && !is_repeated && self.tie().is_none() && !self.is_over
    }

    /// Makes ready for another server, and gives what it is to be asked.
    pub fn move_on(&mut self) -> BytesMut {
        (self.next, self.missing, self.asked_also) = (None, 0, 0);
        self.asked.clear();
        let said = std::mem::take(&mut self.unanswered.said);
        self.unanswered = Unanswered { is_repeated: !said.is_empty(), ..Unanswered::default() };
        said
    }

    /// Takes what can be passed on of what the client says.
    ///
    /// # Errors
    /// When it is no message of the protocol.
    pub fn hear(&mut self, input: &[u8]) -> Result<usize, Malformed> {
        let begins = self.is_between();
        let length = self.follow(input)?;
        let unanswered = &mut self.unanswered;
        unanswered.is_all |= begins;
        if unanswered.is_all && unanswered.said.len() + length <= MAX_READ {
            unanswered.said.extend_from_slice(&input[..length]);
        } else {
            (unanswered.is_all, unanswered.said) = (false, BytesMut::new());
        }
        Ok(length)
    }

    fn follow(&mut self, input: &[u8]) -> Result<usize, Malformed> {
        let mut length = 0;
        loop {
            let part = self.missing.min(input.len() - length);
            (self.missing, length) = (self.missing - part, length + part);
            if self.missing > 0 {
                return Ok(length);
            }
            let rest = &input[length..];
            let Some((kind, body)) = header(rest)? else { return Ok(length) };
            let read = body.min(match kind {
                b'Q' | b'P' => MAX_TEXT,
                b'B' | b'C' | b'D' => MAX_READ,
                _ => 0,
            });
            let Some(message) = rest.get(..HEADER + read) else { return Ok(length) };
            if !self.prepare_for(kind, &message[HEADER..], length) {
                return Ok(length);
            }
            self.request(kind, message, read == body);
            self.missing = HEADER + body;
        }
    }

    fn request(&mut self, kind: u8, message: &[u8], is_whole: bool) {
        // Rows that are copied are a part of what was asked for before.
        if b"dcf".contains(&kind) {
            return;
        }
        let body = &message[HEADER..];
        if self.is_sharded {
            self.track_autocommit_request(kind, body);
        }
        self.may_commit_async |= self.is_routed && routed::mentions(body, b"synchronous_commit");
        self.track_uses(kind, body);
        self.routing.track(kind);
        let mut request = self.next.take().unwrap_or_default();
        self.time_message(kind, body, &mut request);
        match kind {
            b'Q' => {
                let text = body.strip_suffix(&[0]).unwrap_or(body);
                request.traces.extend(read(text, is_whole));
            }
            b'P' => {
                let (name, text) = split(body);
                let (text, _) = split(text);
                let is_kept = is_whole && body.len() <= MAX_READ;
                let message = if is_kept { Bytes::copy_from_slice(message) } else { Bytes::new() };
                request.size += message.len();
                request.add_step(name, Some(message), read(text, is_whole));
            }
            b'B' => {
                let (name, _) = split(split(body).1);
                let traces = self.traces_of(name, Some(&request));
                request.traces.extend(traces);
                request.bound = (split(body).0.into(), name.into());
            }
            b'D' => {
                let name: Box<[u8]> = match split(body).0 {
                    [b'S', name @ ..] => name.into(),
                    [b'P', portal @ ..] if *portal == *request.bound.0 => {
                        std::mem::take(&mut request.bound.1)
                    }
                    _ => Box::default(),
                };
                // Later ones repeat a batch's statements.
                if request.sent < MAX_ASKED {
                    request.size += name.len();
                    request.described.push_back(name);
                }
            }
            b'C' if body.first() == Some(&b'S') => {
                request.add_step(split(&body[1..]).0, None, Vec::new());
            }
            // Of a portal. The server answers it alike.
            b'C' => request.add_step(b"\0", None, Vec::new()),
            b'X' => self.is_over = true,
            _ => {}
        }
        request.sent += usize::from(b"PBDEC".contains(&kind));
        if request.steps.len() + request.traces.len() > MAX_ASKED || request.size > MAX_KEPT {
            self.ties.insert(Tie::Statement);
            request = Request::default();
        }
        if !b"QSF".contains(&kind) {
            self.next = Some(request);
        } else if self.asked.len() < MAX_ASKED && self.asked_also == 0 {
            request.by_sync = kind == b'S';
            self.asked.push_back(request);
        } else {
            self.ties.insert(Tie::Statement);
            self.asked_also += 1;
        }
    }

    /// Notes a message of the server. Of rows it need not hear.
    pub fn note(&mut self, kind: u8, body: &[u8]) {
        // Notices and settings may come at any time.
        if self.unanswered.is_all && !b"NSA".contains(&kind) {
            self.unanswered.said.clear();
            (self.unanswered.is_all, self.unanswered.is_repeated) = (false, false);
        }
        self.track_statements(kind, body);
        self.track_shapes(kind, body);
        self.track_autocommit_response(kind, body);
        match kind {
            b'S' => {
                let (name, value) = split(body);
                self.reported.insert(name, split(value).0);
            }
            b'C' => {
                let writes = !only_reads(body);
                self.writes |= writes;
                self.ended.statements += 1;
                self.ended.reads += u64::from(body.starts_with(b"SELECT"));
                self.ended.writes += u64::from(writes);
            }
            b'E' => {
                self.ended.statements += 1;
                self.ended.errors += 1;
                let mut fields = body.split(|byte| *byte == 0);
                self.is_over |= fields.any(|field| field == b"VFATAL" || field == b"VPANIC");
                if let Some(request) = self.asked.front_mut().or(self.next.as_mut()) {
                    request.has_failed = true;
                }
            }
            // It waits for rows, and overlooks the Sync that came before them.
            b'G' if self.asked.front().is_some_and(|request| request.by_sync) => {
                self.next = self.asked.pop_front();
            }
            b'Z' => {
                let status = body.first().copied().unwrap_or(b'I');
                match self.asked.pop_front() {
                    Some(request) => self.settle(request, status),
                    None => self.asked_also = self.asked_also.saturating_sub(1),
                }
                self.status = status;
                if status == b'I' {
                    self.has_written |= std::mem::take(&mut self.writes);
                }
            }
            _ => {}
        }
    }

    /// Keeps what a request has left behind.
    fn settle(&mut self, mut request: Request, status: u8) {
        self.time_response(&mut request);
        // A Query drops the unnamed statement.
        if !request.by_sync {
            self.forget(b"");
        }
        self.has_executed = true;
        // It is not known where a failed request stopped: before a transaction ended, or after.
        let ends = |trace: &Trace| matches!(trace, Trace::Commit | Trace::Rollback);
        let sets = |trace: &Trace| matches!(trace, Trace::Set { .. } | Trace::ResetAll);
        let has_settings = !self.unsettled.is_empty() || request.traces.iter().any(sets);
        if request.has_failed && has_settings && request.traces.iter().any(ends) {
            self.ties.insert(Tie::Setting);
        }
        for trace in request.traces {
            self.leave(trace, request.has_failed, status);
        }
        if status == b'I' {
            self.end_transaction(!request.has_failed);
            self.has_local_settings = false;
        }
    }

    fn end_transaction(&mut self, commits: bool) {
        let unsettled = std::mem::take(&mut self.unsettled);
        // What a failed transaction has set is undone, also by COMMIT.
        if commits && self.status != b'E' {
            unsettled.into_iter().for_each(|setting| self.set(setting));
            self.released.clear();
        }
        self.ties.append(&mut self.released);
        self.status = b'I';
    }

    /// `status` is that of the transaction after the whole request.
    fn leave(&mut self, trace: Trace, has_failed: bool, status: u8) {
        self.pooled.iter_mut().for_each(|pooled| pooled.settle(&trace, has_failed));
        self.code.needs_inspection |= matches!(trace, Trace::Bind(_) | Trace::Configure(_));
        if trace == Trace::RollbackTo {
            self.ties.append(&mut self.released);
        }
        match trace {
            // Some of it may have been done.
            Trace::Bind(tie) => drop(self.ties.insert(tie)),
            Trace::Configure(name)
                if (self.pooled.is_some() || self.is_routed)
                    && self.configured.len() < MAX_SETTINGS =>
            {
                self.configured.insert(name);
                self.ties.insert(Tie::Configuration);
            }
            Trace::Configure(_) => drop(self.ties.insert(Tie::Setting)),
            Trace::SetLocal => self.has_local_settings = true,
            Trace::RollbackTo if !self.unsettled.is_empty() => {
                self.ties.insert(Tie::Setting);
            }
            // A savepoint may bring back what ran before the failure.
            Trace::Set { .. } | Trace::ResetAll if has_failed && status != b'I' => {
                self.ties.insert(Tie::Setting);
            }
            _ if has_failed => {}
            Trace::Commit => self.end_transaction(true),
            Trace::Rollback => self.end_transaction(false),
            Trace::RollbackTo => self.status = b'T',
            Trace::Set { name, statement } => self.unsettled.push((name, statement)),
            Trace::ResetAll => self.unsettled.push((RESET_ALL.into(), RESET_ALL.into())),
            Trace::Free(tie @ (Tie::Temporary | Tie::Listens)) => {
                self.released.extend(self.ties.take(&tie))
            }
            Trace::Free(tie) => drop(self.ties.remove(&tie)),
            Trace::Forget(name) => self.forget(&name),
            Trace::ForgetAll => self.forget_all(),
            Trace::DiscardAll => {
                self.forget_all();
                self.settings.clear();
                self.configured.clear();
                self.ties.clear();
            }
            Trace::Lasts => {}
        }
    }

    fn set(&mut self, (name, statement): Setting) {
        if &*name == RESET_ALL {
            // RESET ALL keeps the role. It lifts no tie, since `set_config` can change that too.
            let is_role = |name: &[u8]| name == b"role" || name == b"authorization";
            return self.settings.retain(|(known, _)| is_role(known));
        }
        self.settings.retain(|(known, _)| *known != name);
        if self.settings.len() < MAX_SETTINGS && statement.len() < MAX_READ / 16 {
            self.settings.push((name, statement));
        } else {
            self.ties.insert(Tie::Setting);
        }
    }

    /// The statements that give a new session this one's settings.
    fn settings_query(&self, new: &Self) -> Vec<u8> {
        let again = self.settings.iter().flat_map(|(_, statement)| [&statement[..], b";\n"]);
        let mut query: Vec<u8> = again.flatten().copied().collect();
        let mut calls = Vec::new();
        for name in REPORTED {
            let name = name.as_bytes();
            let value = self.reported.get(name);
            if let Some(value) = value.filter(|_| value != new.reported.get(name)) {
                let [name, value] =
                    [name, value].map(|it| quoted(&String::from_utf8_lossy(it), '\''));
                calls.push(format!("set_config({name}, {value}, false)"));
            }
        }
        if !calls.is_empty() {
            query.extend(format!("SELECT {};\n", calls.join(", ")).bytes());
        }
        query
    }

    /// What a new session has to be told to be what this one was, in parts that end with a
    /// ReadyForQuery each, and whether each of these must go well.
    pub fn to_say(&self, new: &Self) -> Vec<(BytesMut, bool)> {
        let mut parts = Vec::new();
        let mut query = self.settings_query(new);
        if !query.is_empty() {
            query.push(0);
            let mut message = BytesMut::new();
            put(&mut message, b'Q', &query);
            parts.push((message, true));
        }
        let (unnamed, named): (Vec<_>, Vec<_>) =
            self.statements.iter().partition(|(name, _)| name.is_empty());
        // A Query would end the unnamed one. Its tables may be gone, and nobody miss it.
        for (statements, must) in [(named, true), (unnamed, false)] {
            if !statements.is_empty() {
                let mut messages = BytesMut::new();
                for (name, message) in statements {
                    self.shapes
                        .get(name)
                        .cloned()
                        .unwrap_or_default()
                        .write_parse(message, &mut messages);
                }
                put(&mut messages, b'S', b"");
                parts.push((messages, must));
            }
        }
        parts
    }
}

/// Whether a statement that ended so has written nothing. What functions do is not seen.
fn only_reads(tag: &[u8]) -> bool {
    let word = tag.split(|byte| matches!(byte, b' ' | 0)).next().unwrap_or_default();
    let about_sessions: [&[u8]; 20] = [
        b"SELECT",
        b"BEGIN",
        b"COMMIT",
        b"SET",
        b"SHOW",
        b"FETCH",
        b"ROLLBACK",
        b"START",
        b"RESET",
        b"SAVEPOINT",
        b"RELEASE",
        b"DECLARE",
        b"MOVE",
        b"CLOSE",
        b"DEALLOCATE",
        b"PREPARE",
        b"DISCARD",
        b"LISTEN",
        b"UNLISTEN",
        b"LOCK",
    ];
    about_sessions.contains(&word)
}

fn read(text: &[u8], is_whole: bool) -> Vec<Trace> {
    match is_whole {
        true => traces(text),
        false => vec![Trace::Lasts, Trace::Bind(Tie::Statement)],
    }
}

#[cfg(test)]
mod tests;
