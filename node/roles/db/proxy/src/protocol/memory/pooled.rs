//! Transfers a client's state to a server session that other clients have used.
//!
//! A *prelude* precedes the client's first request in the same write, so it costs no round trip.
//! It resets the session, including state that statement texts do not reveal, and restores the
//! client's settings. It has no Sync: if it fails, the server skips the client's request. It also
//! reads the schema's version, which is all that it does on a session that the client used last.
//!
//! Prepared statements keep their names. The prelude closes those that the client does not have,
//! and a missing one is parsed just before its first use. The client sees none of the responses.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use rung_postgres::wire::{HEADER, error_code, header};
use rung_postgres::{VERSION, quoted};

use super::parameters::Parameters;
use super::shapes::{Shape, changed_error, hash_columns};
use super::{Memory, Request, put, split};
use crate::protocol::answers::Answers;
use crate::protocol::classifier::{REPORTED, Trace, traces};

/// `DISCARD ALL` without the loss of prepared statements and plans, and the statements' names.
const RESET: [(&str, &str); 6] = [
    ("rung.begin", "BEGIN ISOLATION LEVEL READ COMMITTED"),
    ("rung.settings", "RESET ALL"),
    ("rung.cursors", "CLOSE ALL"),
    ("rung.channels", "UNLISTEN *"),
    ("rung.tables", "DISCARD TEMP"),
    ("rung.sequences", "DISCARD SEQUENCES"),
];
/// The rest of the reset, in one statement because each has a fixed cost. The parameters are the
/// next client's name and a new seed for `random()`, which a client can set.
const RESET_FUNCTIONS: &str = "pg_catalog.set_config('role', NULL, false) AS rung_reset, \
    pg_catalog.set_config('application_name', $1, false), pg_catalog.setseed($2), \
    pg_catalog.pg_advisory_unlock_all()";
/// Fits a prelude without settings.
const PRELUDE_BYTES: usize = 512;

type Name = Box<[u8]>;

/// The state of a server session in a pool.
#[derive(Debug, Default)]
pub struct ServerState {
    /// The reported parameters at login, and now.
    defaults: Parameters,
    reported: Parameters,
    /// Parse messages, each with a time before the server parsed it.
    statements: BTreeMap<Name, (Bytes, Instant, Option<Shape>)>,
    /// The settings under which all of `statements` were parsed, if they did not change.
    settings: Option<Vec<Vec<u8>>>,
    /// The server has exactly `statements` and those of the prelude.
    is_prepared: bool,
    /// The prelude reads the schema's version.
    has_version: bool,
    /// Shared with the last client, until that uses another session.
    last_use: Arc<()>,
    /// The empty read buffer of the previous transaction.
    buffer: BytesMut,
}

impl ServerState {
    /// The state after a login with this response.
    pub fn new(greeting: &[u8]) -> Self {
        let mut memory = Memory::default();
        let _ = Answers::default().take(greeting, &mut memory);
        Self { defaults: memory.reported.clone(), reported: memory.reported, ..Self::default() }
    }
}

/// A Parse or Close of a missing statement, whose response is outstanding.
#[derive(Debug)]
struct Pending {
    /// Its position among the request's Parse and Close messages.
    index: usize,
    name: Name,
    is_inserted: bool,
    /// Once it succeeds, the server agrees with the client about this name.
    resolves: bool,
}

/// The comparison of a statement that was parsed again with its [`Shape`].
#[derive(Debug, Default)]
enum Check {
    #[default]
    Idle,
    /// The client's message waits for the response to an inserted Parse, and then to a Describe.
    Parsing(Name),
    Describing(Name),
    Changed(Name),
    /// The statement was closed, so that the client's message fails.
    Failing,
}

/// The additional state of a pooled client.
#[derive(Debug, Default)]
pub struct Pooled {
    server: ServerState,
    application_name: Box<[u8]>,
    last_use: Arc<()>,
    /// When the first message was sent to `server`.
    began: Option<Instant>,
    /// When the client last prepared a statement. An older parse may predate a schema change.
    last_parse: Option<Instant>,
    /// Execute and Close messages of the prelude that have not completed.
    prelude: usize,
    /// The client's statements that the server lacks.
    missing: BTreeMap<Name, Bytes>,
    pending: VecDeque<Pending>,
    /// Parse and Close messages of the newest request, and responses to those of the oldest.
    sent: usize,
    confirmed: usize,
    /// The server omits a parameter that it has already reported to another client.
    must_report: bool,
    /// The newest request drops all named statements.
    drops_all: bool,
    pub(super) is_pinned: bool,
    check: Check,
    /// The prelude's next row starts with the schema's version.
    awaits_version: bool,
    /// The next message waits until earlier requests have completed.
    pub(crate) is_stalled: bool,
    pub(crate) is_sending: bool,
}

impl Pooled {
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.server.buffer
    }

    /// Records a ParameterStatus that the client receives with its next response.
    pub(super) fn report_later(&mut self, body: &[u8]) {
        self.server.reported.insert(split(body).0, split(split(body).1).0);
        self.must_report = true;
    }

    /// Follows SQL statements that drop prepared statements.
    pub(super) fn settle(&mut self, trace: &Trace, has_failed: bool) {
        match trace {
            Trace::Forget(name) if !has_failed => drop(self.missing.remove(name)),
            Trace::Forget(_) | Trace::ForgetAll | Trace::DiscardAll => {
                self.server.is_prepared = false;
                self.missing.retain(|name, _| has_failed || name.is_empty());
            }
            _ => {}
        }
    }

    fn expect(&mut self, name: &[u8], is_inserted: bool, resolves: bool) {
        let (index, name) = (self.sent, name.into());
        self.pending.push_back(Pending { index, name, is_inserted, resolves });
        self.sent += usize::from(is_inserted);
    }

    /// For DEALLOCATE or a duplicate Parse. An empty statement parses even in a failed transaction.
    fn insert_placeholder(&mut self, name: &[u8], out: &mut BytesMut) {
        if self.lacks(name) {
            close(out, name);
            parse(out, name, b"");
            (0..2).for_each(|_| self.expect(name, true, false));
        }
    }

    fn lacks(&self, name: &[u8]) -> bool {
        (name.is_empty() || !self.drops_all)
            && self.missing.contains_key(name)
            && !self.pending.iter().any(|it| *it.name == *name)
    }
}

impl Memory {
    /// Makes this the state of a pooled client, and returns its ParameterStatus messages.
    pub fn start_pooling(&mut self, greeting: &[u8], application_name: &str) -> BytesMut {
        // As the server would store it.
        let printable = |byte: u8| if (32..127).contains(&byte) { byte } else { b'?' };
        let application_name: Name = application_name.bytes().take(63).map(printable).collect();
        self.reported = ServerState::new(greeting).reported;
        self.reported.insert(b"application_name", &application_name);
        self.pooled = Some(Box::new(Pooled { application_name, ..Pooled::default() }));
        changes(&Parameters::default(), &self.reported)
    }

    /// Whether this client was the last to use that session, and has used no other since.
    pub fn was_last_on(&self, server: &ServerState) -> bool {
        self.pooled.as_ref().is_some_and(|it| Arc::ptr_eq(&it.last_use, &server.last_use))
    }

    /// Assigns a server session. Nothing is sent to it before the client's next message.
    pub fn attach(&mut self, mut server: ServerState, has_version: bool) {
        let Some(pooled) = &mut self.pooled else { return };
        self.edits.clear();
        server.is_prepared &=
            std::mem::replace(&mut server.has_version, has_version) == has_version;
        **pooled = Pooled {
            server,
            application_name: take(&mut pooled.application_name),
            last_use: Arc::clone(&pooled.last_use),
            last_parse: pooled.last_parse,
            ..Pooled::default()
        };
    }

    /// Gives up the server session after [`crate::protocol::relay::End::Idle`], unless the client is tied to it.
    pub fn detach(&mut self) -> Option<ServerState> {
        let (is_pinned, settings) = (self.tie().is_some(), self.settings_to_restore());
        let pooled = self.pooled.as_mut()?;
        pooled.is_pinned = is_pinned;
        if is_pinned {
            return None;
        }
        let mut server = take(&mut pooled.server);
        if let Some(began) = pooled.began {
            let has = |name: &Name| !name.is_empty() && !pooled.missing.contains_key(name);
            server
                .statements
                .retain(|name, (parse, ..)| self.statements.get(name) == Some(&*parse));
            for (name, parse) in self.statements.iter().filter(|(name, _)| has(name)) {
                let shape = self.shapes.get(name);
                match server.statements.get_mut(name) {
                    Some((.., known)) if known.as_ref() == shape => {}
                    Some((.., known)) => *known = shape.cloned(),
                    None => drop(
                        server
                            .statements
                            .insert(name.clone(), (parse.clone(), began, shape.cloned())),
                    ),
                }
            }
            server.settings.take_if(|before| *before != settings);
        }
        Some(server)
    }

    /// Accepts a request that only prepares a named statement, without a server.
    pub fn defer_parse(&mut self, request: &[u8]) -> bool {
        let Ok(Some((b'P', length))) = header(request) else { return false };
        let is_alone = request.get(HEADER + length..) == Some(&b"S\0\0\0\x04"[..]);
        let name = split(&request[HEADER..]).0;
        let fits = request.len() <= super::MAX_READ.min(super::MAX_KEPT.saturating_sub(self.kept))
            && self.statements.len() < super::MAX_ASKED;
        if !is_alone || !fits || name.is_empty() || self.statements.contains_key(name) {
            return false;
        }
        self.request(b'P', &request[..HEADER + length], true);
        self.request(b'S', &request[HEADER + length..], true);
        self.note(b'1', b"");
        self.note(b'Z', b"I");
        self.pooled.iter_mut().for_each(|it| it.last_parse = Some(Instant::now()));
        true
    }

    /// Whether a pooled client has finished a transaction, and the pool has something to do.
    pub(crate) fn is_idle(&self) -> bool {
        let Some(pooled) = &self.pooled else { return false };
        let is_done = self.is_between() && !self.is_over && !pooled.is_sending;
        is_done && (!pooled.is_pinned || self.code.needs_inspection || self.tie().is_none())
    }

    pub(crate) fn is_in_prelude(&self) -> bool {
        self.pooled.as_ref().is_some_and(|pooled| pooled.prelude > 0)
    }

    /// Applies the insertions and removals to the bytes that were parsed last.
    pub(crate) fn edited<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        if self.edits.is_empty() {
            return Cow::Borrowed(bytes);
        }
        let inserted: usize = self.edits.iter().map(|(_, it)| it.len()).sum();
        let (mut out, mut copied) = (Vec::with_capacity(bytes.len() + inserted), 0);
        for (range, replacement) in self.edits.drain(..) {
            out.extend_from_slice(&bytes[copied..range.start]);
            out.extend_from_slice(&replacement);
            copied = range.end;
        }
        out.extend_from_slice(&bytes[copied..]);
        Cow::Owned(out)
    }

    /// The statements that restore the client's settings after a reset, except its name.
    fn settings_to_restore(&self) -> Vec<Vec<u8>> {
        let Some(pooled) = &self.pooled else { return Vec::new() };
        if self.settings.is_empty() && self.reported.eq_ignoring_name(&pooled.server.defaults) {
            return Vec::new();
        }
        let lasts = |name: &[u8]| match name {
            b"seed" | b"application_name" => false,
            _ => name == b"transaction_timeout" || !name.starts_with(b"transaction_"),
        };
        let lasting = self.settings.iter().filter(|(name, _)| lasts(name));
        let mut all: Vec<_> = lasting.map(|(_, statement)| statement.to_vec()).collect();
        for name in REPORTED.into_iter().filter(|name| *name != "application_name") {
            let alias: &[u8] = match name {
                "TimeZone" => b"time",
                "client_encoding" => b"names",
                _ => b"",
            };
            // `set_config` may have undone such a statement.
            let sets = |it: &[u8]| it == alias || it.eq_ignore_ascii_case(name.as_bytes());
            let value = self.reported.get(name.as_bytes());
            if value != pooled.server.defaults.get(name.as_bytes())
                || self.settings.iter().any(|(it, _)| sets(it))
            {
                all.extend(value.map(|value| set(name, value)));
            }
        }
        all
    }

    fn write_prelude(&mut self, out: &mut BytesMut) {
        let is_own = self.pooled.as_ref().is_some_and(|it| self.was_last_on(&it.server));
        let settings = self.settings_to_restore();
        let Some(pooled) = self.pooled.as_deref_mut() else { return };
        let server = &mut pooled.server;
        pooled.awaits_version = true;
        if is_own && server.is_prepared {
            [RESET[0].0, "rung.version", "rung.commit"].iter().for_each(|it| execute(out, it, &[]));
            pooled.prelude += 3;
            return;
        }
        let must_parse = !std::mem::replace(&mut server.is_prepared, true);
        out.reserve(PRELUDE_BYTES);
        let mut run = |name: &str, text: &[u8], parameters: &[&[u8]]| {
            if must_parse || name.is_empty() {
                parse(out, name.as_bytes(), text);
            }
            execute(out, name, parameters);
            pooled.prelude += 1;
        };
        if must_parse {
            server.statements.clear();
            for text in [RESET[0].1, "DEALLOCATE ALL", "COMMIT"] {
                run("", text.as_bytes(), &[]);
            }
        }
        RESET.iter().for_each(|(name, text)| run(name, text.as_bytes(), &[]));
        let name = match self.reported.application_name() {
            [] => &pooled.application_name[..],
            name => name,
        };
        let seed = (RandomState::new().hash_one(0_u8) as f64 / u64::MAX as f64).to_be_bytes();
        let version = if server.has_version { VERSION } else { "''" };
        let text = must_parse.then(|| format!("SELECT {version}, {RESET_FUNCTIONS}"));
        run("rung.functions", text.unwrap_or_default().as_bytes(), &[name, &seed[..]]);
        if must_parse {
            run("rung.version", format!("SELECT {version} AS rung_reset").as_bytes(), &[]);
        }
        settings.iter().for_each(|statement| run("", statement, &[]));
        run("rung.commit", b"COMMIT", &[]);
        // Names and literals are resolved when a statement is parsed.
        let has_same_settings = server.settings.as_ref() == Some(&settings);
        let mut discard = |name: &[u8]| {
            close(out, name);
            pooled.prelude += 1;
        };
        discard(b"");
        server.statements.retain(|name, (parse, parsed, shape)| {
            let is_shared = has_same_settings
                && Some(*parsed) > pooled.last_parse
                && self.shapes.get(name).is_none_or(|told| shape.as_ref() == Some(told))
                && self.statements.get(name) == Some(&*parse);
            if !is_shared {
                discard(name);
            }
            is_shared
        });
        (server.settings, server.last_use) = (Some(settings), Arc::default());
        (pooled.last_use, pooled.must_report) = (Arc::clone(&server.last_use), true);
    }

    /// Inserts what the server needs before the client's message at offset `at`. Returns false if
    /// that depends on the outcome of an earlier request, so that the message must wait.
    pub(super) fn prepare_for(&mut self, kind: u8, body: &[u8], at: usize) -> bool {
        let Some(pooled) = &self.pooled else {
            self.restore_unnamed(kind, body, at);
            return true;
        };
        // The rest of a failed COPY has no response, so nothing would flush that of a prelude.
        if pooled.began.is_none() && b"dcf".contains(&kind) {
            return true;
        }
        let name = match kind {
            b'P' => Some(split(body).0),
            b'B' => Some(split(split(body).1).0),
            b'C' | b'D' => body.strip_prefix(b"S").map(|rest| split(rest).0),
            _ => None,
        };
        let text = match kind {
            b'Q' => split(body).0,
            b'P' => split(split(body).1).0,
            _ => &[],
        };
        let may_unpin = pooled.is_pinned
            && super::pins::may_release(
                name.and_then(|it| self.statement(it)).filter(|_| kind == b'B').unwrap_or(text),
            );
        let executed = name.filter(|_| kind == b'B');
        let effects = match executed {
            Some(name) => self.traces_of(name, self.next.as_ref()),
            None if kind == b'Q' && self.statements.len() + pooled.missing.len() > 0 => {
                traces(text)
            }
            None => Vec::new(),
        };
        let is_undecided = executed.is_some_and(|name| {
            let changes = |request: &Request| request.step_for(name).is_some();
            !self.next.iter().any(changes) && self.asked.iter().any(changes)
        });
        let mut out = BytesMut::new();
        if pooled.began.is_none() {
            self.write_prelude(&mut out);
        }
        let Some(pooled) = self.pooled.as_deref_mut() else { return true };
        if pooled.began.is_none() {
            pooled.began = Some(Instant::now());
            let has = &pooled.server.statements;
            let missing = self.statements.iter().filter(|(name, _)| !has.contains_key(*name));
            pooled.missing = missing.map(|(name, parse)| (name.clone(), parse.clone())).collect();
        }
        let dropped = effects.iter().filter_map(|trace| match trace {
            Trace::Forget(name) => Some(&**name),
            _ => None,
        });
        let is_missing = dropped.clone().chain(name).any(|name| pooled.missing.contains_key(name));
        let is_pipelined = !self.asked.is_empty() || self.asked_also > 0;
        pooled.is_stalled = is_pipelined && (pooled.prelude > 0 || is_missing || is_undecided)
            || matches!(pooled.check, Check::Parsing(_) | Check::Describing(_));
        if pooled.is_stalled {
            return false;
        }
        self.code.needs_inspection |= may_unpin;
        if let Check::Changed(name) = &mut pooled.check {
            let name = take(name);
            close(&mut out, &name);
            pooled.expect(&name, true, false);
            pooled.check = Check::Failing;
        }
        match name.filter(|name| pooled.lacks(name)) {
            Some(name) if kind == b'C' || kind == b'P' && name.is_empty() => {
                pooled.expect(name, false, true);
            }
            Some(name) if kind == b'P' => {
                pooled.insert_placeholder(name, &mut out);
                pooled.server.is_prepared = false;
            }
            Some(name) => {
                close(&mut out, name);
                let shape = self.shapes.get(name).cloned().unwrap_or_default();
                shape.write_parse(&pooled.missing[name], &mut out);
                // After an error the server skips everything up to the Sync.
                let is_checked = shape.columns.is_some()
                    && matches!(pooled.check, Check::Idle)
                    && !self.next.get_or_insert_default().has_failed;
                pooled.expect(name, true, false);
                pooled.expect(name, true, !is_checked);
                if is_checked {
                    put(&mut out, b'D', &[b"S", name, b"\0"].concat());
                    put(&mut out, b'H', b"");
                    self.edits.push((at..at, out));
                    (pooled.check, pooled.is_stalled) = (Check::Parsing(name.into()), true);
                    return false;
                }
            }
            None => {}
        }
        dropped.for_each(|name| pooled.insert_placeholder(name, &mut out));
        pooled.drops_all |=
            effects.iter().any(|it| matches!(it, Trace::ForgetAll | Trace::DiscardAll));
        match kind {
            b'P' | b'C' => pooled.sent += 1,
            b'Q' | b'S' | b'F' => (pooled.sent, pooled.drops_all) = (0, false),
            _ => {}
        }
        if kind == b'Q' {
            pooled.missing.remove(&b""[..]);
        } else if kind == b'P' && name.is_some_and(|name| !name.is_empty()) {
            pooled.last_parse = Some(Instant::now());
        }
        if !out.is_empty() {
            self.edits.push((at..at, out));
        }
        true
    }

    /// Whether the server's message at offset `at` is removed from the client's response.
    pub(crate) fn hides(&mut self, kind: u8, body: &[u8], at: usize) -> bool {
        let Some(pooled) = self.pooled.as_deref_mut() else {
            self.hide_restored(kind, at);
            return false;
        };
        let is_hidden = match kind {
            b'S' if !body.is_empty() => {
                let (name, value) = (split(body).0, split(split(body).1).0);
                pooled.server.reported.insert(name, value);
                self.reported.get(name).is_some_and(|known| **known == *value)
            }
            b'E' => {
                match take(&mut pooled.check) {
                    Check::Failing if error_code(body) == Some(b"26000") => {
                        self.edits.push((at..at + HEADER + body.len(), changed_error()))
                    }
                    Check::Idle | Check::Parsing(_) => {}
                    // The statement may be left over.
                    _ => pooled.server.is_prepared = false,
                }
                false
            }
            b't' => matches!(pooled.check, Check::Describing(_)),
            b'T' | b'n' if let Check::Describing(name) = &mut pooled.check => {
                let name = take(name);
                if self.shapes.get(&name).and_then(|it| it.columns) == Some(hash_columns(body)) {
                    pooled.missing.remove(&name);
                    pooled.check = Check::Idle;
                } else {
                    pooled.check = Check::Changed(name);
                }
                true
            }
            _ if pooled.prelude > 0 => {
                if kind == b'D' && take(&mut pooled.awaits_version) {
                    self.code.version = first_number(body);
                }
                pooled.prelude -= usize::from(matches!(kind, b'C' | b'3'));
                true
            }
            b'1' | b'3' => {
                let is_next = pooled.pending.front().is_some_and(|it| it.index == pooled.confirmed);
                pooled.confirmed += 1;
                is_next.then(|| pooled.pending.pop_front()).flatten().is_some_and(|step| {
                    if step.resolves {
                        pooled.missing.remove(&step.name);
                    }
                    if pooled.pending.is_empty()
                        && let Check::Parsing(name) = &mut pooled.check
                    {
                        pooled.check = Check::Describing(take(name));
                    }
                    step.is_inserted
                })
            }
            b'Z' => {
                pooled.confirmed = 0;
                pooled.pending.clear();
                if take(&mut pooled.must_report) && self.reported != pooled.server.reported {
                    self.edits.push((at..at, changes(&self.reported, &pooled.server.reported)));
                    self.reported.clone_from(&pooled.server.reported);
                }
                false
            }
            _ => false,
        };
        let end = at + HEADER + body.len();
        match self.edits.last_mut() {
            _ if !is_hidden => {}
            Some((previous, _)) if previous.end == at => previous.end = end,
            _ => self.edits.push((at..end, BytesMut::new())),
        }
        is_hidden
    }
}

/// The lowercase words of a text, including those in literals and quoted names.
pub fn words(text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let is_separator =
        |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_';
    text.split(is_separator).filter(|word| !word.is_empty()).map(<[u8]>::to_ascii_lowercase)
}

/// The first value in the body of a DataRow.
fn first_number(row: &[u8]) -> Option<i64> {
    let (length, values) = row.get(2..)?.split_first_chunk()?;
    str::from_utf8(values.get(..u32::from_be_bytes(*length) as usize)?).ok()?.parse().ok()
}

/// ParameterStatus messages for the values that differ.
fn changes(old: &Parameters, new: &Parameters) -> BytesMut {
    let mut out = BytesMut::new();
    for (name, value) in new.iter().filter(|(name, value)| old.get(*name) != Some(*value)) {
        put(&mut out, b'S', &[&name[..], b"\0", &value[..], b"\0"].concat());
    }
    out
}

fn set(name: &str, value: &[u8]) -> Vec<u8> {
    let value = String::from_utf8_lossy(value).replace('\\', r"\\");
    format!("SET {name} = E{}", quoted(&value, '\'')).into_bytes()
}

pub(crate) fn parse(out: &mut BytesMut, name: &[u8], text: &[u8]) {
    put(out, b'P', &[name, b"\0", text, &[0; 3]].concat());
}

/// Bind and Execute for the unnamed portal, with parameters in binary format.
pub(crate) fn execute(out: &mut BytesMut, statement: &str, parameters: &[&[u8]]) {
    let values: usize = parameters.iter().map(|value| 4 + value.len()).sum();
    out.put_u8(b'B');
    out.put_u32((14 + statement.len() + values) as u32);
    out.put_u8(0);
    out.put_slice(statement.as_bytes());
    out.put_slice(&[0, 0, 1, 0, 1]);
    out.put_u16(parameters.len() as u16);
    for value in parameters {
        out.put_u32(value.len() as u32);
        out.put_slice(value);
    }
    out.put_u16(0);
    put(out, b'E', &[0; 5]);
}

pub(super) fn close(out: &mut BytesMut, name: &[u8]) {
    put(out, b'C', &[&b"S"[..], name, b"\0"].concat());
}
