//! Removes the responses to inserted statements, and ends the transactions that they began.

use std::mem::take;

use rung_postgres::wire::{HEADER, Malformed, header, put, split};

use super::{MAX_READ, Protocol};
use crate::protocol::sharded::errors::{field, is_remote, rewrite};
use crate::protocol::sharded::settings::Scope;

impl Protocol {
    /// Moves the server's messages that are for the client to the output.
    pub fn advance_responses(&mut self) -> Result<(), Malformed> {
        while self.responses.forward() {
            let Some((kind, length)) = header(&self.responses.input)? else { break };
            if length > MAX_READ || b"Dd".contains(&kind) {
                if kind == b'E' {
                    self.fail();
                }
                self.responses.remaining = HEADER + length;
                continue;
            }
            if self.responses.input.len() < HEADER + length {
                break;
            }
            let message = self.responses.input.split_to(HEADER + length);
            if self.receive(kind, &message[HEADER..]) {
                self.responses.output.extend_from_slice(&message);
            }
            if kind == b'G' {
                // The Sync that preceded the data must be dropped even if an error follows.
                self.advance_requests()?;
            }
        }
        Ok(())
    }

    /// Returns whether the client receives the message unchanged.
    fn receive(&mut self, kind: u8, body: &[u8]) -> bool {
        let (sent, is_inserted) =
            self.pending.front().map_or((0, false), |it| (it.kind, it.is_inserted));
        if matches!(
            (sent, kind),
            (_, b'1' | b'2' | b'3' | b'Z') | (b'D', b'T' | b'n') | (b'E', b'C' | b'I' | b's')
        ) {
            self.pending.pop_front();
        }
        if b"TCGH".contains(&kind) && !is_inserted {
            self.responses.output.extend_from_slice(&take(&mut self.request.completion));
        }
        match kind {
            b'Z' => return self.ready(body),
            b'C' => return self.complete(body, sent, is_inserted),
            b'N' => return self.notice(body),
            b'E' => {
                let is_vague = field(body, b'R') == b"ErrorIfPostCommitFailedShardPlacements";
                let refusal = self.request.refusal.take().filter(|_| is_vague);
                let body = refusal.as_deref().unwrap_or(body);
                let error = rewrite(body, &self.catalog, &self.request.inserted_text);
                put(&mut self.responses.output, kind, &error);
                self.fail();
                return false;
            }
            b'S' => match split(body) {
                (b"standard_conforming_strings", value) => self.has_escapes = value == b"off\0",
                (b"client_encoding", value) => self.encoding = split(value).0.into(),
                _ => {}
            },
            b'G' => self.request.is_copying = true,
            _ => {}
        }
        !is_inserted || b"SA".contains(&kind)
    }

    fn notice(&mut self, body: &[u8]) -> bool {
        let code = field(body, b'C');
        if is_remote(body) && (code.starts_with(b"23") || code == b"40001") {
            self.request.refusal = Some(body.into());
        }
        // The client's BEGIN adopts the inserted block.
        !(self.request.owns_block && code == b"25001")
    }

    fn complete(&mut self, tag: &[u8], sent: u8, is_inserted: bool) -> bool {
        match tag {
            b"BEGIN\0" | b"START TRANSACTION\0" => self.request.owns_block = is_inserted,
            b"ROLLBACK\0" => self.settings.change_scope(Scope::Resetting, Scope::Session),
            _ => {}
        }
        if sent != b'Q' {
            return !is_inserted;
        }
        if self.request.statements.pop_front() == Some(true) {
            return false;
        }
        if self.request.owns_block {
            put(&mut self.request.completion, b'C', tag);
        }
        !self.request.owns_block
    }

    fn fail(&mut self) {
        self.settings.change_scope(Scope::Resetting, Scope::Session);
        self.request.completion.clear();
        self.is_two_phase = false;
        self.request.is_copying = false;
        let Some(failed) = self.pending.front().filter(|it| !b"SQF".contains(&it.kind)) else {
            return;
        };
        let is_inserted = failed.is_inserted;
        self.request.skipping = Some(is_inserted);
        for skipped in take(&mut self.pending).into_iter().rev() {
            match (skipped.kind, &skipped.undo) {
                (b'S', _) => self.pending.push_back(skipped),
                (b'Q' | b'F', _) if is_inserted => self.insert(b'S', b""),
                (_, Some((name, old))) => drop(self.set_prepared(name, old.clone())),
                _ => {}
            }
        }
    }

    fn ready(&mut self, status: &[u8]) -> bool {
        self.is_in_block = status != b"I";
        self.has_failed = status == b"E";
        if self.is_in_block && self.request.owns_block {
            self.before_commit().into_iter().for_each(|text| self.insert_statement(&text));
            self.insert_statement(if status == b"T" { "COMMIT" } else { "ROLLBACK" });
            self.insert(b'S', b"");
            return false;
        }
        self.responses.output.extend_from_slice(&take(&mut self.request).completion);
        // Nothing runs in a failed transaction before a rollback.
        self.settings.are_sent |= self.has_failed;
        self.settings.are_compared = self.has_failed;
        if !self.is_in_block {
            self.settings.end_transaction();
            self.is_two_phase = false;
            if take(&mut self.has_run_ddl) {
                self.cache.invalidate();
            }
        }
        true
    }
}
