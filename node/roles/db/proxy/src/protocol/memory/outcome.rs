//! Recognizes errors of Citus after which a transaction may have committed.
//!
//! An error from PostgreSQL means that the transaction was rolled back. Citus, however, commits in
//! one phase if only one other shard was written, and reports an ordinary error if it does not
//! receive that shard's response.

use rung_postgres::wire::error_code;

use super::pooled::words;
use super::{Memory, split};

const WRITING_WORDS: [&[u8]; 6] = [b"insert", b"update", b"delete", b"merge", b"call", b"execute"];

/// Tracks whether the running statement can commit on a shard without a COMMIT.
#[derive(Debug, Default)]
pub(super) struct Autocommit {
    /// Unlike the status in ReadyForQuery, this also changes within a request.
    is_in_block: bool,
    /// An outstanding request has one of [`WRITING_WORDS`].
    may_write: bool,
}

impl Memory {
    pub(super) fn track_autocommit_request(&mut self, kind: u8, body: &[u8]) {
        let text = match kind {
            b'Q' => split(body).0,
            b'P' => split(split(body).1).0,
            b'B' => {
                let name = split(split(body).1).0;
                if self.asked.iter().chain(&self.next).any(|it| it.step_for(name).is_some()) {
                    return;
                }
                self.statement(name).unwrap_or(b"execute")
            }
            _ => return,
        };
        let writes = words(text).any(|word| WRITING_WORDS.contains(&&word[..]));
        self.autocommit.may_write |= writes;
    }

    pub(super) fn track_autocommit_response(&mut self, kind: u8, body: &[u8]) {
        match (kind, body) {
            (b'C', b"BEGIN\0" | b"START TRANSACTION\0") => self.autocommit.is_in_block = true,
            (b'C', b"COMMIT\0" | b"ROLLBACK\0") => self.autocommit.is_in_block = false,
            (b'Z', _) => {
                self.autocommit.is_in_block = body != b"I";
                self.autocommit.may_write &=
                    self.asked.len() + self.asked_also > 1 || self.next.is_some();
            }
            _ => {}
        }
    }

    /// Whether another shard may have committed despite this ErrorResponse.
    pub(crate) fn may_have_committed(&self, error: &[u8]) -> bool {
        let routine = error.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"R"));
        match (error_code(error).unwrap_or_default(), routine.unwrap_or_default()) {
            _ if !self.is_sharded => false,
            (_, b"ErrorIfPostCommitFailedShardPlacements") => true,
            _ if self.autocommit.is_in_block => false,
            // The connection to the shard was lost.
            (b"08006", _) | (b"XX000" | b"57P01", b"ReportResultError") => true,
            // The coordinator stopped waiting for the shard.
            (b"57014" | b"57P01", _) => self.autocommit.may_write,
            _ => false,
        }
    }
}
