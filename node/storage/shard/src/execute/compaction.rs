//! A step of an online compaction, which is replicated like any other commit.

use std::sync::Arc;

use rung_pages::{Compaction, FileUsage};
use rung_sql::Written;

use crate::capture::outbox::Commit;
use crate::error::ShardError;
use crate::execute::desk::Waiting;
use crate::execute::job::{Answer, Reply};
use crate::execute::writer::Writer;
use crate::shard::Shard;
use crate::token::Token;

impl Shard {
    /// Reads one page from disk. Returns `None` instead of waiting for a commit or a checkpoint.
    pub fn file_usage(&self) -> Option<FileUsage> {
        let store = self.core().store_at_once()?;
        let (usage, load) = (store.file_usage().ok(), store.load());
        drop(store);
        // The log's task skips this while the store is locked, and no later entry may follow.
        self.core().note_load(&load);
        usage
    }
}

impl Writer {
    pub fn compact(
        &mut self,
        progress: Compaction,
        pages: usize,
        reply: Reply<Option<Compaction>>,
        epoch: u64,
    ) {
        let (core, ticket) = (Arc::clone(&self.core), self.connected().ticket);
        let stepped = core.store().and_then(|mut store| {
            core.capture_deferred(&mut store);
            Ok((store.compact(progress, pages)?, store))
        });
        let (next, mut store) = match stepped {
            Ok(stepped) => stepped,
            Err(error) => return drop(reply.send(Err(ShardError::Failed(error.to_string())))),
        };
        let answer = Box::new(|settled: Answer<Token>| drop(reply.send(settled.map(|_| next))));
        let (waiting, before) = (vec![Waiting { kept: true, answer }], store.tip().sequence);
        let captured = core.capture(&mut store, Commit { ticket, epoch, waiting });
        // No row has changed, so optimistic transactions and cached results stay valid.
        core.note_changes(&store, before, Written::Tables([].into()));
        drop(store);
        if let Err(failed) = captured {
            self.take_back(failed);
        }
    }
}
