//! MULTI, EXEC and WATCH.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rung_cache::Key;

use crate::app::{OwnKey, State};
use crate::directory::Member;
use crate::refusal::Refusal;
use crate::request::{Args, OwnArgs};
use crate::session::relay::TRY_AGAIN;
use crate::session::{Commands, Session, Step};
use crate::table::{Own, Run, Spec};

/// Bytes of the commands that a transaction holds at most.
const LONGEST: usize = 256 * 1024 * 1024;

#[derive(Default)]
pub struct Transaction {
    /// Commands that wait for EXEC.
    queued: Option<Vec<(&'static Spec, OwnArgs)>>,
    bytes: usize,
    /// One of them was none.
    has_failed: bool,
    pub watched: Vec<OwnKey>,
    /// One of the watched keys has changed.
    is_broken: Arc<AtomicBool>,
    /// Other nodes that watch keys for it.
    pub watched_at: BTreeSet<Member>,
}

impl Transaction {
    /// Whether a command waits for EXEC.
    pub fn queues(&self, spec: &Spec) -> bool {
        use Own::{Discard, Exec, Multi, Quit, Reset, Watch};
        let is_now = matches!(spec.run, Run::Own(Exec | Discard | Multi | Quit | Reset | Watch));
        self.queued.is_some() && !is_now
    }

    pub fn queued(&self) -> Option<&[(&'static Spec, OwnArgs)]> {
        self.queued.as_deref()
    }

    pub fn take_queued(&mut self) -> Vec<(&'static Spec, OwnArgs)> {
        self.queued.take().unwrap_or_default()
    }

    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty() || !self.watched_at.is_empty()
    }

    pub fn break_it(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    pub fn fail(&mut self) {
        self.has_failed |= self.queued.is_some();
    }
}

impl Session {
    pub(super) fn queue(&mut self, spec: &'static Spec, args: Args) {
        if matches!(spec.run, Run::Own(Own::Auth | Own::Hello)) {
            self.transaction.fail();
            self.reply.error("ERR Command not allowed inside a transaction");
            return;
        }
        let args = args.to_owned();
        self.transaction.bytes += args.bytes();
        if self.transaction.bytes > LONGEST {
            self.transaction.fail();
            self.reply.error("ERR the transaction is too long");
            return;
        }
        self.transaction.queued.get_or_insert_default().push((spec, args));
        self.reply.simple("QUEUED");
    }

    pub(super) fn multi(&mut self) {
        if self.transaction.queued.is_some() {
            self.reply.error("ERR MULTI calls can not be nested");
            return;
        }
        self.transaction.queued = Some(Vec::new());
        self.reply.ok();
    }

    pub(super) fn discard(&mut self, state: &mut State) {
        if self.transaction.queued.is_none() {
            self.reply.error("ERR DISCARD without MULTI");
            return;
        }
        self.end_transaction(state);
        self.reply.ok();
    }

    /// Nothing is queued or watched any more.
    pub(super) fn end_transaction(&mut self, state: &mut State) {
        self.unwatch(state);
        self.transaction = Transaction::default();
    }

    pub(super) fn exec(&mut self, state: &mut State) -> Option<Step> {
        if self.transaction.queued.is_none() {
            self.reply.error("ERR EXEC without MULTI");
            return None;
        }
        // What has expired has changed.
        for (database, name) in &self.transaction.watched {
            state.store.peek(Key::new(*database, name));
        }
        state.tell_of_changes();
        let is_broken = self.transaction.is_broken.load(Ordering::Relaxed);
        if self.transaction.has_failed {
            self.end_transaction(state);
            let text = "EXECABORT Transaction discarded because of previous errors.";
            self.reply.error(text);
            return None;
        }
        if is_broken {
            self.end_transaction(state);
            self.reply.null_array();
            return None;
        }
        if self.tracking.is_on() {
            for (spec, args) in self.transaction.queued().unwrap_or_default() {
                self.note_read(spec, args.args(), state);
            }
        }
        if self.is_spread()
            && let Some(step) = self.exec_spread(state)
        {
            return step;
        }
        let queued = self.transaction.take_queued();
        self.end_transaction(state);
        self.run_transaction(&queued, state);
        None
    }

    /// Runs all commands, or none if the store is full.
    pub(super) fn run_transaction(&mut self, commands: &Commands, state: &mut State) {
        let is_full = state.is_out_of_memory();
        if is_full && commands.iter().any(|(spec, args)| spec.adds_data(args.args())) {
            let error =
                format!("EXECABORT Transaction discarded because of: {}", Refusal::NoMemory);
            return self.reply.error(&error);
        }
        (self.is_in_exec, state.is_admitted) = (true, !is_full);
        self.reply.array(commands.len());
        for (spec, args) in commands {
            self.run_queued(spec, args.args(), state);
        }
        (self.is_in_exec, state.is_admitted) = (false, false);
        state.tell_of_changes();
    }

    fn run_queued(&mut self, spec: &'static Spec, args: Args, state: &mut State) {
        if let Run::Own(own) = spec.run {
            // None of those that a transaction takes ends the connection.
            self.own(own, args, state);
        } else if self.is_outdated_part(spec) {
            self.reply.error(TRY_AGAIN);
        } else if state.run_alone(spec, args, self.database, &mut self.reply).is_err() {
            // Nobody waits in a transaction.
            let moves = matches!(spec.name, "blmove" | "brpoplpush");
            if moves { self.reply.null() } else { self.reply.null_array() }
        }
    }

    pub(super) fn watch(&mut self, args: Args, state: &mut State) -> Option<Step> {
        if self.transaction.queued.is_some() {
            self.reply.error("ERR WATCH inside MULTI is not allowed");
            return None;
        }
        if self.is_spread() {
            return self.watch_spread(args, state);
        }
        self.watch_here(args, state);
        self.reply.ok();
        None
    }

    pub(super) fn watch_here(&mut self, args: Args, state: &mut State) {
        for name in args.from(1) {
            let key: OwnKey = (self.database, name.into());
            if !self.transaction.watched.contains(&key) {
                // One that has expired unnoticed does not break anything later.
                state.store.peek(Key::new(key.0, &key.1));
                state.watch(self.id, &key, &self.transaction.is_broken);
                self.transaction.watched.push(key);
            }
        }
    }

    pub(super) fn unwatch(&mut self, state: &mut State) {
        for key in std::mem::take(&mut self.transaction.watched) {
            state.unwatch(self.id, &key);
        }
        self.unwatch_spread();
        self.transaction.is_broken = Arc::default();
    }
}
