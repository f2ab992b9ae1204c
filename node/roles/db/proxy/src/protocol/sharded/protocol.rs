//! The state machine between a client's messages and the coordinator. It does no I/O.
//!
//! A request ends with Sync, Query or FunctionCall, and waits for the previous one's ReadyForQuery.
//! It therefore starts with a known transaction status. Within a request, statements are assumed to
//! succeed, because after an error the server also skips the inserted ones.

mod requests;
mod responses;

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use rung_postgres::wire::{HEADER, Startup, put};

use super::settings::{Scope, Settings};
use super::statement::{Kind, Statement};
use crate::protocol::catalog::{Catalog, CatalogCache, Name};

/// The rest of a longer message is forwarded without being read.
const MAX_READ: usize = 1024 * 1024;
const NO_CATALOG: &str = "DO $$BEGIN RAISE cannot_connect_now USING \
    MESSAGE = 'the node cannot read the catalog of the database', \
    HINT = 'Retry, and check max_connections and `ctl doctor`.'; END$$";
const MAX_PREPARED_BYTES: usize = 8 * 1024 * 1024;

/// One direction of the connection.
#[derive(Default)]
pub(super) struct Pipe {
    pub input: BytesMut,
    pub output: BytesMut,
    /// The bytes of the current message that have not been forwarded.
    remaining: usize,
}

impl Pipe {
    /// Returns whether the current message is complete.
    fn forward(&mut self) -> bool {
        let length = self.remaining.min(self.input.len());
        self.output.extend_from_slice(&self.input[..length]);
        self.input.advance(length);
        self.remaining -= length;
        self.remaining == 0
    }
}

/// A message whose response is outstanding.
struct Pending {
    kind: u8,
    is_inserted: bool,
    /// The prepared statement to restore if this Parse or Close does not succeed.
    undo: Option<(Name, Option<Arc<Statement>>)>,
}

/// The state that ends with the ReadyForQuery that the client receives.
#[derive(Default)]
struct Request {
    has_started: bool,
    /// It has waited for a current catalog.
    is_checked: bool,
    /// The server skips messages until a Sync. True if an inserted statement caused that.
    skipping: Option<bool>,
    /// The transaction block was opened by an inserted `BEGIN`.
    owns_block: bool,
    /// The last bound statement is a `COPY`, whose response decides whether a Sync counts.
    may_copy: bool,
    is_copying: bool,
    /// For each remaining statement of a Query, whether it was inserted.
    statements: VecDeque<bool>,
    inserted_text: Vec<Range<usize>>,
    /// The CommandComplete of a Query, which must follow the commit.
    completion: BytesMut,
    /// A shard's reason for refusing to commit, which Citus reports as a warning.
    refusal: Option<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Protocol {
    pub requests: Pipe,
    pub responses: Pipe,
    /// Messages to send before the client's next one.
    inserted: BytesMut,
    pending: VecDeque<Pending>,
    request: Request,
    /// Whether a transaction block is open once all pending messages have succeeded.
    is_in_block: bool,
    /// The open transaction has failed, and accepts only a rollback.
    has_failed: bool,
    settings: Settings,
    prepared: HashMap<Name, Arc<Statement>>,
    prepared_bytes: usize,
    pub cache: Arc<CatalogCache>,
    catalog: Arc<Catalog>,
    /// The next request waits for [`Protocol::resume`].
    pub awaits_catalog: bool,
    has_run_ddl: bool,
    /// An inserted statement has made the current transaction commit in two phases.
    is_two_phase: bool,
    /// `standard_conforming_strings` is off.
    has_escapes: bool,
    encoding: Name,
}

impl Protocol {
    pub fn new(startup: &Startup, greeting: &[u8], cache: Arc<CatalogCache>) -> Self {
        let mut it = Self { cache, ..Self::default() };
        for (name, _) in &startup.settings {
            it.settings.add(name.as_bytes(), Scope::Connection);
        }
        it.responses.input.extend_from_slice(greeting);
        // The login has already parsed these messages.
        let _ = it.advance_responses();
        it.responses = Pipe::default();
        it
    }

    pub fn is_full(&self) -> bool {
        self.requests.input.len() >= HEADER + MAX_READ
    }

    /// Without a catalog, the waiting request fails.
    pub fn resume(&mut self, catalog: Option<Arc<Catalog>>) {
        self.awaits_catalog = false;
        match catalog {
            Some(catalog) => self.use_catalog(catalog),
            None => self.insert_statement(NO_CATALOG),
        }
    }

    fn use_catalog(&mut self, catalog: Arc<Catalog>) {
        if !Arc::ptr_eq(&self.catalog, &catalog) {
            catalog.defaults.iter().for_each(|name| self.settings.add(name, Scope::Connection));
            self.catalog = catalog;
        }
    }

    fn insert(&mut self, kind: u8, body: &[u8]) {
        put(&mut self.inserted, kind, body);
        self.pending.push_back(Pending { kind, is_inserted: true, undo: None });
    }

    /// Leaves the client's unnamed statement and portal intact. Results are in binary format.
    fn insert_statement(&mut self, text: &str) {
        let close = |it: &mut Self| {
            it.insert(b'C', b"Prung.shard\0");
            it.insert(b'C', b"Srung.shard\0");
        };
        // An error may have left them open.
        close(self);
        self.insert(b'P', &[b"rung.shard\0", text.as_bytes(), &[0; 3]].concat());
        self.insert(b'B', b"rung.shard\0rung.shard\0\0\0\0\0\0\x01\0\x01");
        self.insert(b'E', b"rung.shard\0\0\0\0\0");
        close(self);
    }

    /// Replaces a prepared statement and returns the previous one.
    fn set_prepared(&mut self, name: &[u8], new: Option<Arc<Statement>>) -> Option<Arc<Statement>> {
        let old = self.prepared.remove(name);
        self.prepared_bytes -= old.as_ref().map_or(0, |it| it.size());
        if let Some(new) = new {
            // An unknown statement counts as a query, so the others have a reserve.
            let limit = MAX_PREPARED_BYTES * if new.kind == Kind::Query { 1 } else { 2 };
            if name.is_empty() || self.prepared_bytes < limit {
                self.prepared_bytes += new.size();
                self.prepared.insert(name.into(), new);
            }
        }
        old
    }
}
