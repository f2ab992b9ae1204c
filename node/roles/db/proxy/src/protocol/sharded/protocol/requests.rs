//! Inserts `BEGIN` and the session's settings before the statements that need them.

use std::mem::{replace, take};
use std::sync::Arc;

use bytes::BufMut;
use rung_postgres::wire::{HEADER, Malformed, header, put, split};

use super::{MAX_READ, Pending, Protocol};
use crate::protocol::classifier::{Effects, Words, is_any};
use crate::protocol::sharded::CHUNK_BYTES;
use crate::protocol::sharded::settings::{Scope, UNKNOWN};
use crate::protocol::sharded::statement::{Kind, Statement, parameter, parse, truncated};

/// In these encodings, a backslash can be the second byte of a character.
const AMBIGUOUS_ENCODINGS: [&[u8]; 6] =
    [b"SJIS", b"SHIFT_JIS_2004", b"BIG5", b"GBK", b"GB18030", b"JOHAB"];
const REFUSAL: &str = "DO $$BEGIN RAISE feature_not_supported USING \
    MESSAGE = 'the settings of this query cannot be sent to the shards', \
    DETAIL = 'It has too many statements, or backslashes that depend on a setting.', \
    HINT = 'Send one statement per query.'; END$$";
const COMMIT_REFUSAL: &str = "DO $$BEGIN RAISE feature_not_supported USING \
    MESSAGE = 'on shards, code that commits cannot use DDL, dynamic SQL or large objects', \
    DETAIL = 'A crash could apply half of one of its transactions.', \
    HINT = 'Commit in the client instead.'; END$$";
/// Citus does not notice writes to system catalogs, which can have no trigger; see `two_phase.sql`.
const TWO_PHASE: &str = "DO $$BEGIN IF current_setting('transaction_read_only') = 'off' THEN \
    DELETE FROM information_schema.rung_two_phase; END IF; END$$;";
/// The server knows of every local write, including those behind definitions that the catalog lacks.
const IF_WRITTEN: &str = "IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL AND ";

/// Whether more may run before the Sync after this Bind, or `None` if that is not known yet.
fn is_batch(mut input: &[u8]) -> Option<bool> {
    let (mut binds, mut must_respond) = (0, input.len() >= MAX_READ);
    while let Ok(Some((kind, length))) = header(input) {
        match kind {
            b'S' => return Some(false),
            b'B' if binds == 0 => binds += 1,
            b'D' | b'E' | b'C' => {}
            b'H' => must_respond = true,
            _ => return Some(true),
        }
        input = input.get(HEADER + length..).unwrap_or_default();
    }
    must_respond.then_some(true)
}

impl Protocol {
    /// Moves the client's messages that need not wait to the output.
    pub fn advance_requests(&mut self) -> Result<(), Malformed> {
        while self.requests.forward() {
            self.requests.output.extend_from_slice(&take(&mut self.inserted));
            let Some((kind, length)) = header(&self.requests.input)? else { break };
            let read = if b"QPBC".contains(&kind) { length.min(MAX_READ) } else { 0 };
            if self.requests.input.len() < HEADER + read
                || self.requests.output.len() > 4 * CHUNK_BYTES
                || self.must_wait()
            {
                break;
            }
            if b"QPBF".contains(&kind) && self.start_request(kind, HEADER + read) {
                continue;
            }
            let may_be_batch = kind == b'B' && !self.is_in_block;
            let is_batch = if may_be_batch { is_batch(&self.requests.input) } else { Some(false) };
            let Some(is_batch) = is_batch else { break };
            let message = self.requests.input.split_to(HEADER + read);
            self.requests.remaining = length - read;
            self.send(kind, &message[HEADER..], is_batch);
        }
        Ok(())
    }

    fn must_wait(&self) -> bool {
        let is_awaited =
            |it: &Pending| b"SQF".contains(&it.kind) || it.kind == b'E' && self.request.may_copy;
        !self.request.is_copying
            && (self.awaits_catalog || self.pending.back().is_some_and(is_awaited))
    }

    /// Returns true if the request must wait for the catalog.
    fn start_request(&mut self, kind: u8, length: usize) -> bool {
        let has_started = replace(&mut self.request.has_started, true);
        if self.request.is_checked || self.is_in_block || self.request.skipping.is_some() {
            return false;
        }
        let (text, rest) = split(&self.requests.input[HEADER..length]);
        let is_call = match kind {
            b'Q' => Words::new(text).next().is_some_and(|first| is_any(first, "call do")),
            b'B' => {
                self.prepared.get(truncated(split(rest).0)).is_some_and(|it| it.kind == Kind::Call)
            }
            _ => false,
        };
        if has_started && !is_call {
            return false;
        }
        // A new policy may read another setting, and a new procedure may commit.
        match self.cache.recent().filter(|catalog| !catalog.has_policies && !is_call) {
            Some(catalog) => self.use_catalog(catalog),
            None => (self.awaits_catalog, self.request.is_checked) = (true, true),
        }
        self.awaits_catalog
    }

    fn send(&mut self, kind: u8, body: &[u8], is_batch: bool) {
        // The server ignores a Sync during COPY, unless that has failed in the meantime.
        if self.request.is_copying && kind == b'S' && self.requests.remaining == 0 {
            return;
        }
        let is_skipped = self.request.skipping.is_some() && kind != b'S';
        let (mut undo, mut edited) = (None, None);
        match (kind, split(body)) {
            _ if is_skipped => {}
            (b'P', (name, rest)) => {
                let mut statement = parse(split(rest).0).next().unwrap_or_default().1;
                if name.starts_with(b"rung.") && statement.kind == Kind::Query {
                    statement = Statement::default();
                }
                statement.commits &= name != b"rung.commit";
                let name = truncated(name);
                undo = Some((name.into(), self.set_prepared(name, Some(Arc::new(statement)))));
            }
            (b'C', ([b'S', name @ ..], _)) => {
                undo = Some((truncated(name).into(), self.set_prepared(truncated(name), None)));
            }
            (b'B', (_, rest)) => {
                let known = self.prepared.get(truncated(split(rest).0)).cloned();
                let statement = known.unwrap_or_else(|| Arc::new(Statement::unknown()));
                self.prepare_for(&statement, is_batch);
                self.apply(&statement, body);
                self.request.may_copy = statement.may_copy;
                // The pool's reset is never rolled back: if it fails, the session is closed.
                if split(rest).0 == b"rung.settings" {
                    self.settings.end_transaction();
                }
            }
            (b'Q', _) => edited = self.query(body),
            (b'c' | b'f', _) => self.request.is_copying = false,
            _ => {}
        }
        let (body, output) = (edited.as_deref().unwrap_or(body), &mut self.requests.output);
        output.extend_from_slice(&take(&mut self.inserted));
        output.put_u8(kind);
        output.put_u32((4 + body.len() + self.requests.remaining) as u32);
        output.extend_from_slice(body);
        if b"Ecf".contains(&kind) && self.request.may_copy {
            put(&mut self.inserted, b'H', b"");
        }
        if !is_skipped && b"PBDECSQF".contains(&kind) {
            self.pending.push_back(Pending { kind, is_inserted: false, undo });
        } else if self.request.skipping == Some(true) && b"QF".contains(&kind) {
            self.insert(b'S', b"");
        }
    }

    fn prepare_for(&mut self, statement: &Statement, is_batch: bool) {
        let allows_block = match statement.kind {
            Kind::Query => true,
            Kind::Call if !self.catalog.effects(&statement.uses).has_any(Effects::COMMIT) => true,
            // Nothing can be inserted into the transactions that the code begins.
            Kind::Call if !self.is_in_block && self.writes_catalog(statement) => {
                return self.insert_statement(COMMIT_REFUSAL);
            }
            // A commit then fails. Without the block, policies on shards would see no settings.
            Kind::Call => self.catalog.has_policies && self.settings.has_custom(),
            _ => false,
        };
        let needs_block = is_batch
            || !self.settings.is_empty()
            || self.catalog.has_policies
            || !statement.is_catalog_command
                && (statement.may_write || self.writes_catalog(statement));
        if allows_block && needs_block && !self.is_in_block {
            self.insert_statement("BEGIN");
            self.is_in_block = true;
        }
        if self.is_in_block {
            self.preamble(statement).iter().for_each(|text| self.insert_statement(text));
        }
    }

    fn writes_catalog(&self, statement: &Statement) -> bool {
        self.catalog.effects(&statement.uses).has_any(Effects::CATALOG)
    }

    /// Returns whether the caller must insert [`TWO_PHASE`].
    fn force_two_phase(&mut self) -> bool {
        self.catalog.has_two_phase && !replace(&mut self.is_two_phase, true)
    }

    /// The statement that makes a commit atomic if the transaction has written on the coordinator.
    pub(super) fn before_commit(&mut self) -> Option<String> {
        (!self.has_failed && self.force_two_phase())
            .then(|| TWO_PHASE.replacen("IF ", IF_WRITTEN, 1))
    }

    /// The statements that must precede this one in its transaction.
    fn preamble(&mut self, statement: &Statement) -> Vec<String> {
        if statement.commits {
            return Vec::from_iter(self.before_commit());
        }
        let uses_shards = matches!(statement.kind, Kind::Query | Kind::Standalone | Kind::Call);
        let mut texts =
            Vec::from_iter(uses_shards.then(|| self.settings.propagation(&self.catalog)).flatten());
        // Nothing can be inserted before the implicit commit of a query with several statements.
        let writes_catalog = statement.is_catalog_command
            || self.writes_catalog(statement)
            || statement.may_write && !self.is_in_block;
        if uses_shards && writes_catalog && self.force_two_phase() {
            texts.push(TWO_PHASE.to_owned());
        }
        texts
    }

    /// Records the effects of a statement.
    fn apply(&mut self, statement: &Statement, bind: &[u8]) {
        for (name, scope) in &statement.settings {
            self.settings.add(parameter(bind, name).unwrap_or(name), *scope);
        }
        let effects = self.catalog.effects(&statement.uses);
        if effects.has_any(Effects::SETTING) {
            let names = self.catalog.settings.iter().chain(&statement.uses.settings);
            names.for_each(|name| self.settings.add(name, Scope::Session));
        }
        if effects.has_any(Effects::UNNAMED) {
            self.settings.add(UNKNOWN.as_bytes(), Scope::Session);
        }
        self.settings.are_sent &= !statement.unsettles;
        self.settings.are_compared &= !statement.unsettles && !statement.calls_app;
        self.is_two_phase &= !statement.unsettles;
        self.has_failed &= !statement.unsettles;
        self.has_run_ddl |= statement.uses.effects.has_any(Effects::CATALOG);
        match &statement.kind {
            Kind::Begin => self.is_in_block = true,
            Kind::End => self.is_in_block = false,
            Kind::ResetAll => self.settings.change_scope(Scope::Session, Scope::Resetting),
            Kind::Deallocate(name) => {
                let all = || self.prepared.keys().cloned().collect();
                for name in name.clone().map_or_else(all, |name| vec![name]) {
                    // It may fail, and a forgotten statement counts as a query.
                    if self.prepared.get(&name).is_some_and(|it| it.kind == Kind::Query) {
                        self.set_prepared(&name, None);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the new body of a Query, if it changes. Several statements in one query already form
    /// a transaction block.
    fn query(&mut self, body: &[u8]) -> Option<Vec<u8>> {
        let mut statements = parse(split(body).0).peekable();
        let first = statements.next()?;
        if statements.peek().is_none() {
            self.prepare_for(&first.1, false);
            self.apply(&first.1, b"");
            return None;
        }
        let is_ambiguous = (self.has_escapes || AMBIGUOUS_ENCODINGS.contains(&&self.encoding[..]))
            && body.contains(&b'\\');
        let (mut out, mut copied, mut position) = (Vec::new(), 0, 0);
        let (start, is_utf8) = (first.0, self.encoding == b"UTF8");
        for (at, statement) in std::iter::once(first).chain(statements) {
            for text in self.preamble(&statement) {
                if is_ambiguous && at > start || out.len() > 8 * MAX_READ {
                    self.insert_statement(REFUSAL);
                    return None;
                }
                let before = &body[replace(&mut copied, at)..at];
                position += before.iter().filter(|byte| !is_utf8 || **byte & 0xc0 != 0x80).count();
                self.request.inserted_text.push(position..position + text.len());
                self.request.statements.push_back(true);
                position += text.len();
                out.extend([before, text.as_bytes()].concat());
            }
            self.request.statements.push_back(false);
            self.apply(&statement, b"");
        }
        if is_ambiguous || self.requests.remaining > 0 {
            self.apply(&Statement::unknown(), b"");
        }
        (!out.is_empty()).then(|| [&out[..], &body[copied..]].concat())
    }
}
