//! MULTI, EXEC and WATCH.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rung_cache::Key;

use crate::commands::OwnKey;
use crate::commands::table::{Own, Run, Spec};
use crate::protocol::{Args, OwnArgs, Refusal};
use crate::session::Session;
use crate::state::State;

/// Bytes of the commands that a transaction holds at most.
const LONGEST: usize = 256 * 1024 * 1024;

pub type Commands = Vec<(&'static Spec, OwnArgs)>;

/// Returns the error that replaces a command of a transaction, if it must not run.
pub type Veto<'a> = &'a dyn Fn(&Spec) -> Option<&'static str>;

#[derive(Default)]
pub struct Transaction {
    /// Commands that wait for EXEC.
    queued: Option<Commands>,
    bytes: usize,
    /// One of them was none.
    has_failed: bool,
    pub watched: Vec<OwnKey>,
    /// One of the watched keys has changed.
    is_broken: Arc<AtomicBool>,
    /// Set by an owner that has other nodes watch keys for it.
    pub is_watching_elsewhere: bool,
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

    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty() || self.is_watching_elsewhere
    }

    pub fn break_it(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    pub(super) fn fail(&mut self) {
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
    pub fn end_transaction(&mut self, state: &mut State) {
        self.unwatch(state);
        self.transaction = Transaction::default();
    }

    /// Discards the transaction, with the reply to its EXEC.
    pub fn abort(&mut self, why: &str, state: &mut State) {
        self.end_transaction(state);
        self.reply.error(&format!("EXECABORT Transaction discarded because of: {why}"));
    }

    /// The first half of EXEC. Returns whether the transaction may run; if not, it has replied.
    pub fn check_exec(&mut self, state: &mut State) -> bool {
        if self.transaction.queued.is_none() {
            self.reply.error("ERR EXEC without MULTI");
            return false;
        }
        // What has expired has changed.
        for (database, name) in &self.transaction.watched {
            state.store.peek(Key::new(*database, name));
        }
        state.tell_of_changes();
        if self.transaction.has_failed {
            self.reply.error("EXECABORT Transaction discarded because of previous errors.");
        } else if self.transaction.is_broken.load(Ordering::Relaxed) {
            self.reply.null_array();
        } else {
            for (spec, args) in self.transaction.queued().unwrap_or_default() {
                self.note_read(spec, args.args(), state);
            }
            return true;
        }
        self.end_transaction(state);
        false
    }

    /// The second half of EXEC.
    pub fn exec(&mut self, state: &mut State, veto: Veto) {
        let queued = self.transaction.queued.take().unwrap_or_default();
        self.end_transaction(state);
        self.run_transaction(&queued, state, veto);
    }

    /// Runs all commands, or none if the store is full.
    pub fn run_transaction(&mut self, commands: &Commands, state: &mut State, veto: Veto) {
        state.note_slots(commands.iter().map(|(spec, args)| (*spec, args.args())));
        let is_full = state.is_out_of_memory();
        if is_full && commands.iter().any(|(spec, args)| spec.adds_data(args.args())) {
            let error =
                format!("EXECABORT Transaction discarded because of: {}", Refusal::NoMemory);
            return self.reply.error(&error);
        }
        (self.is_in_exec, state.is_admitted) = (true, !is_full);
        self.reply.array(commands.len());
        for (spec, args) in commands {
            match veto(spec) {
                Some(error) => self.reply.error(error),
                None => self.run_queued(spec, args.args(), state),
            }
        }
        (self.is_in_exec, state.is_admitted) = (false, false);
        state.tell_of_changes();
    }

    fn run_queued(&mut self, spec: &'static Spec, args: Args, state: &mut State) {
        if let Run::Own(own) = spec.run {
            // None of those that a transaction takes ends the connection.
            self.own(own, args, state);
        } else if state.run_alone(spec, args, self.database, &mut self.reply).is_err() {
            // Nobody waits in a transaction.
            let moves = matches!(spec.name, "blmove" | "brpoplpush");
            if moves { self.reply.null() } else { self.reply.null_array() }
        }
    }

    pub(super) fn watch(&mut self, args: Args, state: &mut State) {
        if self.transaction.queued.is_some() {
            return self.reply.error("ERR WATCH inside MULTI is not allowed");
        }
        self.watch_here(args, state);
        self.reply.ok();
    }

    pub fn watch_here(&mut self, args: Args, state: &mut State) {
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
        self.transaction.is_watching_elsewhere = false;
        self.transaction.is_broken = Arc::default();
    }
}
