//! Requests that another session than the client's own can run; see [`crate::protocol::reads`].

use bytes::{Bytes, BytesMut};
use rung_postgres::wire::{HEADER, error_code, is_one_request, messages};

use super::shapes::hash_columns;
use super::{MAX_READ, Memory, put, split};
use crate::protocol::catalog::Catalog;
use crate::protocol::classifier::{Effects, Form, Uses, names_clock};
use crate::protocol::reads::Reason;

/// What the router knows about a client's earlier requests, each with the schema's version then.
#[derive(Debug, Default)]
pub(super) struct Routing {
    /// The open transaction has only run queries that a replica could have run.
    only_read: Option<i64>,
    /// The value of `only_read` after the request that was examined last.
    approved: Option<i64>,
    /// The statement that the previous request has prepared.
    prepared: Option<(Vec<u8>, i64)>,
}

impl Routing {
    /// Follows a message on its way to the primary.
    pub fn track(&mut self, kind: u8) {
        if b"QSF".contains(&kind) {
            self.only_read = self.approved.take();
        }
    }
}

/// One complete request that executes one query.
pub struct Read<'a> {
    request: &'a [u8],
    pub text: Vec<u8>,
    /// A query that applies the client's settings.
    pub(crate) settings: Vec<u8>,
    /// For a named statement: its Parse message after the name, and the hash of its columns.
    prepared: Option<(Vec<u8>, Option<u64>)>,
    /// The version of the schema in which the query is harmless.
    pub(crate) version: i64,
    pub is_in_transaction: bool,
}

impl Read<'_> {
    pub(crate) fn definition(&self) -> Option<&[u8]> {
        self.prepared.as_ref().map(|(definition, _)| &definition[..])
    }

    /// Writes the request for a session in which its statement, if that is named, has this name.
    pub(crate) fn write(&self, name: &str, must_parse: bool, out: &mut BytesMut) {
        let Some(definition) = self.definition() else {
            return out.extend_from_slice(self.request);
        };
        if must_parse {
            put(out, b'P', &[name.as_bytes(), b"\0", definition].concat());
        }
        for (kind, message) in messages(self.request) {
            match kind {
                b'B' => {
                    let values = split(split(&message[HEADER..]).1).1;
                    put(out, b'B', &[b"\0", name.as_bytes(), b"\0", values].concat());
                    put(out, b'D', b"P\0");
                }
                b'D' => {}
                _ => out.extend_from_slice(message),
            }
        }
    }

    /// The client's part of a replica's response. A statement timeout sets `has_failed`; every
    /// other error must come from the primary.
    pub(crate) fn client_response(
        &mut self,
        response: &[u8],
        has_failed: &mut bool,
    ) -> Result<BytesMut, Reason> {
        let mut out = BytesMut::with_capacity(response.len());
        for (kind, message) in messages(response) {
            let body = &message[HEADER..];
            if let (b'T', Some((_, told @ None))) = (kind, &mut self.prepared) {
                *told = Some(hash_columns(body));
            }
            match (kind, &self.prepared) {
                (b'Z', _) if self.is_in_transaction => {
                    put(&mut out, b'Z', b"T");
                    continue;
                }
                (b'T', Some((_, told))) if Some(hash_columns(body)) != *told => {
                    return Err(Reason::Failed);
                }
                (b'T', Some(_)) if !messages(self.request).any(|it| it.0 == b'D') => continue,
                (b'1', Some(_)) => continue,
                (b'1' | b'2' | b't' | b'T' | b'D' | b'C' | b's' | b'Z', _) => {}
                (b'E', _) if error_code(body) == Some(b"57014") => *has_failed = true,
                _ => return Err(Reason::Failed),
            }
            out.extend_from_slice(message);
        }
        Ok(out)
    }
}

pub(super) fn mentions(bytes: &[u8], word: &[u8]) -> bool {
    bytes.windows(word.len()).any(|it| it[0] | 0x20 == word[0] && it.eq_ignore_ascii_case(word))
}

impl Memory {
    /// Whether the router must see a request that the relay has just received.
    pub(crate) fn needs_routing(&mut self) -> bool {
        self.routing.approved = None;
        self.owes_nothing()
            && match self.status {
                b'I' => self.pooled.is_none(),
                status => status == b'T' && self.routing.only_read.is_some(),
            }
    }

    /// Accepts the request of an idle client if a replica may run it. With `in_transactions`, that
    /// includes the queries before a transaction's first other statement.
    pub fn as_read<'a>(
        &mut self,
        request: &'a [u8],
        catalog: Option<&Catalog>,
        in_transactions: bool,
    ) -> Result<Read<'a>, Reason> {
        (self.is_routed, self.routing.approved) = (true, None);
        let last_prepared = self.routing.prepared.take();
        let (kinds, bodies): (Vec<_>, Vec<_>) =
            messages(request).take(6).map(|(kind, it)| (kind, &it[HEADER..])).unzip();
        let (first, rest) = split(bodies.first().ok_or(Reason::Protocol)?);
        let (name, text) = match kinds[0] {
            b'Q' => (&b""[..], first),
            b'P' => (first, split(rest).0),
            b'B' => (split(rest).0, self.statement(split(rest).0).ok_or(Reason::Protocol)?),
            b'C' => (first, &b"DEALLOCATE"[..]),
            _ => return Err(Reason::NoQuery),
        };
        let (form, is_in_transaction) = (Form::of(text), self.status != b'I');
        let refusal = |reason| match form {
            Form::Query => reason,
            Form::Batch => Reason::Protocol,
            Form::Begin if !in_transactions => Reason::Transaction,
            _ => Reason::NoQuery,
        };
        let is_one_portal = kinds.iter().zip(&bodies).all(|(kind, body)| match kind {
            b'B' => body.starts_with(&[b"\0", name, b"\0"].concat()),
            b'D' if kinds.contains(&b'B') => *body == b"P\0" || name.is_empty() && *body == b"S\0",
            _ => true,
        });
        let only_prepares = matches!(&kinds[..], b"PS" | b"PDS");
        let is_single = only_prepares
            || matches!(
                &kinds[..],
                b"Q" | b"CS" | b"PBES" | b"PBDES" | b"PDBES" | b"BES" | b"BDES"
            );
        if matches!(form, Form::Batch | Form::Other)
            || !is_single
            || !is_one_portal
            || !is_one_request(request)
            || request.len() > MAX_READ
        {
            return Err(refusal(Reason::Protocol));
        }
        let (catalog, version) = self.routable_version(catalog).map_err(refusal)?;
        if form == Form::Query
            && (catalog.effects(&Uses::of(text)) != Effects::default()
                || kinds.iter().zip(&bodies).any(|(kind, body)| *kind == b'B' && names_clock(body)))
        {
            return Err(Reason::Name);
        }
        let text = text.to_vec();
        self.routing.approved = in_transactions.then_some(version);
        if only_prepares {
            self.routing.prepared =
                (!self.statements.contains_key(name)).then(|| (name.to_vec(), version));
            return Err(Reason::NoQuery);
        }
        // Its columns cannot have changed since, and the client asks for them.
        let is_new = kinds == b"BDES" && last_prepared == Some((name.to_vec(), version));
        let prepared = match (form, kinds[0], name) {
            (Form::Query, b'Q' | b'P', []) => Some(None),
            (Form::Query, b'B', [_, ..]) => {
                self.described(name).filter(|it| is_new || it.1.is_some()).map(Some)
            }
            _ => None,
        };
        let prepared = prepared.ok_or(refusal(Reason::Protocol))?;
        let mut unchanged = Self::default();
        unchanged.reported.insert(b"application_name", self.reported.application_name());
        let settings = self.settings_query(&unchanged);
        Ok(Read { request, text, settings, prepared, version, is_in_transaction })
    }

    /// Checks that the session's state is known, as of the catalog's version.
    fn routable_version<'c>(
        &self,
        catalog: Option<&'c Catalog>,
    ) -> Result<(&'c Catalog, i64), Reason> {
        if !self.owes_nothing() || !self.ties.is_empty() || self.is_over || self.may_commit_async {
            return Err(Reason::Session);
        }
        let is_judged = |it: &&Catalog| match self.status {
            b'I' => {
                self.pooled.is_some()
                    || self.code.version == it.version && self.code.recent.is_empty()
            }
            status => status == b'T' && self.routing.only_read == it.version,
        };
        catalog.filter(is_judged).and_then(|it| Some((it, it.version?))).ok_or(Reason::Schema)
    }

    fn described(&self, name: &[u8]) -> Option<(Vec<u8>, Option<u64>)> {
        let (shape, mut parse) =
            (self.shapes.get(name).cloned().unwrap_or_default(), BytesMut::new());
        shape.write_parse(self.statements.get(name)?, &mut parse);
        Some((split(parse.get(HEADER..)?).1.to_vec(), shape.columns))
    }

    /// Records that a replica has run the request, which may have replaced the unnamed statement.
    pub fn note_read(&mut self, read: &Read<'_>) {
        match messages(read.request).next() {
            Some((b'Q', _)) => self.forget(b""),
            Some((b'P', parse)) => {
                self.marked.remove(&b""[..]);
                self.keep(Box::default(), Bytes::copy_from_slice(parse));
                self.lacks_unnamed = true;
            }
            Some((_, bind)) => {
                let shape =
                    self.shapes.entry(split(split(&bind[HEADER..]).1).0.into()).or_default();
                shape.columns = read.prepared.as_ref().and_then(|it| it.1);
            }
            None => {}
        }
        self.routing.approved = None;
    }

    /// Parses the unnamed statement before its use at offset `at`, if only a replica has seen it.
    pub(super) fn restore_unnamed(&mut self, kind: u8, body: &[u8], at: usize) {
        if self.lacks_unnamed
            && (kind == b'B' && split(body).1.starts_with(b"\0") || kind == b'D' && body == b"S\0")
            && self.asked.iter().chain(&self.next).all(|it| it.step_for(b"").is_none())
            && let Some(parse) = self.statements.get(&b""[..]).cloned()
        {
            self.request(b'P', &parse, true);
            if let Some(step) = self.next.as_mut().and_then(|it| it.steps.back_mut()) {
                step.is_inserted = true;
            }
            self.edits.push((at..at, parse[..].into()));
        }
    }

    /// Removes the response to that Parse, if it is the server's message at offset `at`.
    pub(super) fn hide_restored(&mut self, kind: u8, at: usize) {
        let step = || self.asked.front().or(self.next.as_ref())?.steps.front();
        if kind == b'1' && step().is_some_and(|step| step.is_inserted) {
            self.edits.push((at..at + HEADER, BytesMut::new()));
        }
    }
}

/// Uses the parts of the bytes as requests and as responses, for the fuzzer.
pub(crate) fn parse_any(bytes: &[u8]) {
    let mut memory = Memory::default();
    Uses::of_code(bytes);
    for part in bytes.split(|byte| *byte == 0xff) {
        let mut catalog = Catalog::default();
        (catalog.version, memory.code.version) = (Some(0), Some(0));
        if let Ok(mut read) = memory.as_read(part, Some(&catalog), true) {
            read.write("1", true, &mut BytesMut::new());
            let _ = read.client_response(bytes, &mut false);
            memory.note_read(&read);
            continue;
        }
        let Ok(length) = memory.hear(part) else { break };
        memory.edited(&part[..length]);
        let Ok(taken) = crate::protocol::answers::Answers::default().take(part, &mut memory) else {
            break;
        };
        memory.edited(&part[..taken.length]);
    }
}
