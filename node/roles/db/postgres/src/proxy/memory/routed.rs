//! Requests that another session than the client's own can run; see [`crate::proxy::reads`].

use bytes::{Bytes, BytesMut};

use super::shapes::hash_columns;
use super::{MAX_READ, Memory, put, split};
use crate::proxy::reads::{Reason, check_statement};
use crate::server::wire::{HEADER, error_code, is_one_request, messages};

/// One complete request that executes one query.
pub struct Read<'a> {
    request: &'a [u8],
    pub text: Vec<u8>,
    /// A query that applies the client's settings.
    pub(crate) settings: Vec<u8>,
    /// For a named statement: its Parse message after the name, and the hash of its columns.
    prepared: Option<(Vec<u8>, u64)>,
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

    /// The client's part of a replica's response, and whether it is a statement timeout. Every
    /// other error must come from the primary.
    pub(crate) fn client_response(&self, response: &[u8]) -> Result<(BytesMut, bool), Reason> {
        let (mut out, mut has_failed) = (BytesMut::with_capacity(response.len()), false);
        for (kind, message) in messages(response) {
            let body = &message[HEADER..];
            match (kind, &self.prepared) {
                // A sequence that is newer than the cached catalog.
                (b'T', _) if mentions(body, b"log_cnt") => return Err(Reason::Name),
                (b'T', Some((_, told))) if hash_columns(body) != *told => {
                    return Err(Reason::Failed);
                }
                (b'T', Some(_)) if !messages(self.request).any(|it| it.0 == b'D') => continue,
                (b'1', Some(_)) => continue,
                (b'1' | b'2' | b't' | b'T' | b'D' | b'C' | b's' | b'Z', _) => {}
                (b'E', _) if error_code(body) == Some(b"57014") => has_failed = true,
                _ => return Err(Reason::Failed),
            }
            out.extend_from_slice(message);
        }
        Ok((out, has_failed))
    }
}

pub(super) fn mentions(bytes: &[u8], word: &[u8]) -> bool {
    bytes.windows(word.len()).any(|it| it[0] | 0x20 == word[0] && it.eq_ignore_ascii_case(word))
}

impl Memory {
    /// Accepts the request of an idle client if a replica may run it, subject to the catalog.
    pub fn as_read<'a>(&mut self, request: &'a [u8]) -> Result<Read<'a>, Reason> {
        self.is_routed = true;
        let (kinds, bodies): (Vec<_>, Vec<_>) =
            messages(request).take(6).map(|(kind, it)| (kind, &it[HEADER..])).unzip();
        let (first, rest) = split(bodies.first().ok_or(Reason::Protocol)?);
        let (name, text) = match kinds[0] {
            b'Q' => (&b""[..], first),
            b'P' => (first, split(rest).0),
            b'B' => (split(rest).0, self.statement(split(rest).0).ok_or(Reason::Protocol)?),
            _ => return Err(Reason::NoQuery),
        };
        check_statement(text)?;
        if !self.may_move() || self.may_commit_async {
            return Err(Reason::Session);
        }
        let is_one_portal = kinds.iter().zip(&bodies).all(|(kind, body)| match kind {
            b'B' => body.starts_with(&[b"\0", name, b"\0"].concat()),
            b'D' => *body == b"P\0" || name.is_empty() && *body == b"S\0",
            _ => true,
        });
        let prepared = match &kinds[..] {
            _ if !is_one_portal || !is_one_request(request) || request.len() > MAX_READ => None,
            b"Q" | b"PBES" | b"PBDES" | b"PDBES" if name.is_empty() => Some(None),
            b"BES" | b"BDES" => self.described(name).map(Some),
            _ => None,
        };
        let prepared = prepared.ok_or(Reason::Protocol)?;
        let mut unchanged = Self::default();
        unchanged.reported.insert(b"application_name", self.reported.application_name());
        Ok(Read {
            request,
            text: text.to_vec(),
            settings: self.settings_query(&unchanged),
            prepared,
        })
    }

    fn described(&self, name: &[u8]) -> Option<(Vec<u8>, u64)> {
        let (shape, mut parse) = (self.shapes.get(name)?, BytesMut::new());
        shape.write_parse(self.statements.get(name)?, &mut parse);
        Some((split(parse.get(HEADER..)?).1.to_vec(), shape.columns?))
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
            _ => {}
        }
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
    for part in bytes.split(|byte| *byte == 0xff) {
        if let Ok(read) = memory.as_read(part) {
            read.write("1", true, &mut BytesMut::new());
            let _ = read.client_response(bytes);
            memory.note_read(&read);
            continue;
        }
        let Ok(length) = memory.hear(part) else { break };
        memory.edited(&part[..length]);
        let Ok(taken) = crate::proxy::answers::Answers::default().take(part, &mut memory) else {
            break;
        };
        memory.edited(&part[..taken.length]);
    }
}
