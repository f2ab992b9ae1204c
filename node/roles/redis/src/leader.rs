//! The commit loop of a primary.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rung_cache::{Policy, Store};
use rung_journal::{Piece, Writer};
use rung_resp::{Receipt, ScriptChange, State};

use crate::follower::{Follower, empty_store};
use crate::primary::write_check;
use crate::record::{Header, PubSub};
use crate::replica::Replica;
use crate::scripts::Scripts;
use crate::term::{Term, Waiter};
use crate::{HAND_OVER_FORMAT, ReplicaError, record};

/// How often expired keys are removed, and effects without a reply are committed.
const TEND_INTERVAL: Duration = Duration::from_millis(250);
/// No round starts while this many rounds, or records of this size, are in flight.
const MAX_ROUNDS: usize = 4;
const MAX_BYTES_IN_FLIGHT: usize = 1 << 20;
/// A batch is complete after this time, or this many turns of the scheduler without new output.
/// A request from another node needs several turns to reach its session.
const MAX_BATCH_TIME: Duration = Duration::from_millis(1);
const MAX_IDLE_TURNS: u32 = 6;
/// After this many rounds in a row with a single client, no others are awaited.
const SOLO_ROUNDS: u32 = 2;
/// How long the subscribers of the previous primary are awaited. Their relays give up earlier.
const INHERITED_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Leader<'a> {
    replica: &'a Replica,
    term: &'a Term,
    writer: Writer,
    /// The scripts, including those of the rounds in flight.
    scripts: Scripts,
    /// That of the last commit that was started.
    pubsub: PubSub,
    began: Instant,
    /// The number of the last commit that was started.
    sequence: u64,
    /// One for each operation that the writer has in flight, oldest first.
    rounds: VecDeque<Round>,
    /// The waiters of the next round.
    waiters: Vec<Waiter>,
    /// Whether writes are refused for lack of disk space.
    is_disk_full: bool,
    /// How many rounds in a row have served one client, and overlapped with no other.
    solo_rounds: u32,
    /// Whether the last round of the term has started.
    is_ending: bool,
}

struct Round {
    waiters: Vec<Waiter>,
    /// The commit's number and receipts. `None` for a confirmation.
    commit: Option<(u64, Vec<Receipt>)>,
    bytes: usize,
}

/// What one round commits.
#[derive(Default)]
struct Changes {
    effects: Vec<u8>,
    header: Header,
    piece: Option<Piece>,
    /// Whether an aborted request has left writes in the store that `effects` omit.
    is_aborted: bool,
}

async fn next_tend(has_work: bool) {
    match has_work {
        true => tokio::time::sleep(Duration::from_millis(2)).await,
        false => rung_sched::tick(TEND_INTERVAL).await,
    }
}

impl<'a> Leader<'a> {
    pub fn new(
        replica: &'a Replica,
        term: &'a Term,
        writer: Writer,
        (scripts, pubsub): (Scripts, PubSub),
    ) -> Self {
        term.primary.inherit(&pubsub);
        term.can_hand_over.store(replica.format() >= HAND_OVER_FORMAT, Ordering::Relaxed);
        let (limit, is_disk_full) = (replica.limit(), replica.shard().keeps_room());
        term.primary.access(|State { store, before_write, .. }| {
            store.configure(limit, Policy::NoEviction);
            *before_write = Some(write_check(is_disk_full));
        });
        let sequence = term.receipts().sequence();
        let (rounds, waiters) = (VecDeque::new(), Vec::new());
        Self {
            replica,
            term,
            writer,
            scripts,
            pubsub,
            began: Instant::now(),
            sequence,
            rounds,
            waiters,
            is_disk_full,
            solo_rounds: 0,
            is_ending: false,
        }
    }

    /// Returns when the shard has another primary, or the term must end.
    pub async fn run(&mut self) -> Result<(), ReplicaError> {
        let shard = self.replica.shard();
        let mut state = shard.state();
        let mut tend = std::pin::pin!(next_tend(true));
        while !self.is_ending && state.borrow_and_update().is_primary() {
            tokio::select! {
                biased;
                Ok(()) = state.changed() => continue,
                () = &mut tend => tend.set(next_tend(self.tend())),
                result = self.writer.finish() => {
                    result?;
                    self.finish_round();
                }
                () = self.term.wake.notified() => {}
            }
            self.term.take_waiters(&mut self.waiters);
            if self.should_start_round() {
                self.fill_batch().await;
                self.start_round()?;
            }
        }
        // If these succeed, the store need not be loaded again.
        while !self.rounds.is_empty() {
            self.writer.finish().await?;
            self.finish_round();
        }
        Ok(())
    }

    fn tend(&self) -> bool {
        self.term.can_hand_over.store(self.replica.format() >= HAND_OVER_FORMAT, Ordering::Relaxed);
        if self.began.elapsed() > INHERITED_TIMEOUT {
            self.term.primary.drop_inherited();
        }
        let figures = self.term.primary.access(|state| {
            state.store.configure(self.replica.limit(), Policy::NoEviction);
            (state.key_count(), state.store.live_memory(), state.clients.len(), state.commands)
        });
        let (keys, bytes, clients, commands) = figures.unwrap_or_default();
        self.replica.report(|status| {
            (status.primary, status.keys) = (true, keys as u64);
            (status.bytes, status.log_bytes) = (bytes as u64, self.writer.stored_bytes());
            (status.clients, status.commands) = (clients as u64, commands);
        });
        self.term.primary.access(State::tend).unwrap_or(false)
    }

    /// A round has a high fixed cost, so a few clients do not get their own behind a large one.
    fn should_start_round(&self) -> bool {
        let waiters: usize = self.rounds.iter().map(|round| round.waiters.len()).sum();
        let bytes: usize = self.rounds.iter().map(|round| round.bytes).sum();
        let has_capacity = self.rounds.len() < MAX_ROUNDS && bytes < MAX_BYTES_IN_FLIGHT;
        self.rounds.is_empty() || has_capacity && 2 * self.waiters.len() > waiters
    }

    /// Lets the requests that are already arriving share the next commit. It never sleeps.
    async fn fill_batch(&mut self) {
        let is_solo = self.solo_rounds >= SOLO_ROUNDS && self.rounds.is_empty();
        if is_solo || self.term.primary.access(|state| state.store.effect_bytes()) == Some(0) {
            return;
        }
        let (started, mut idle_turns) = (Instant::now(), 0);
        while idle_turns < MAX_IDLE_TURNS && started.elapsed() < MAX_BATCH_TIME {
            let before = self.waiters.len();
            tokio::task::yield_now().await;
            self.term.take_waiters(&mut self.waiters);
            idle_turns = if self.waiters.len() == before { idle_turns + 1 } else { 0 };
        }
    }

    fn start_round(&mut self) -> Result<(), ReplicaError> {
        let (term, sequence) = (self.term, self.sequence + 1);
        let is_disk_full = self.replica.shard().keeps_room();
        let was_disk_full = std::mem::replace(&mut self.is_disk_full, is_disk_full);
        let moved = term.take_moved();
        let is_last = moved.is_some();
        let changes = term.primary.access(|state| {
            if is_disk_full != was_disk_full {
                state.before_write = Some(write_check(is_disk_full));
            }
            let receipts = std::mem::take(&mut state.receipts);
            if is_disk_full && was_disk_full {
                // Writes were refused. Expiries and scripts can wait, and messages get no receipts.
                let pubsub = PubSub { events: self.pubsub.events, ..PubSub::default() };
                let header = Header { sequence, pubsub, ..Header::default() };
                return Changes { header, ..Changes::default() };
            }
            let scripts = state.scripts.changes.replace(Vec::new()).unwrap_or_default();
            let mut effects = state.store.take_effects();
            effects.truncate(state.valid_effects.unwrap_or(usize::MAX));
            let can_hand_over = term.can_hand_over.load(Ordering::Relaxed);
            let events = if can_hand_over { state.events.classes.0 } else { self.pubsub.events };
            let pubsub = PubSub { events, subscribers: moved.unwrap_or_default() };
            let header = Header { sequence, receipts, scripts, pubsub };
            let piece = (!is_disk_full && !state.is_paused)
                .then(|| self.piece(&mut state.store, &header, effects.len()))
                .flatten();
            Changes { effects, header, piece, is_aborted: state.valid_effects.is_some() }
        });
        let Changes { effects, header, piece, is_aborted } =
            changes.ok_or(ReplicaError::Panicked)?;
        self.is_ending = is_aborted || is_last;
        let is_empty = effects.is_empty()
            && header.receipts.is_empty()
            && header.scripts.is_empty()
            && header.pubsub.events == self.pubsub.events
            && header.pubsub.subscribers.is_empty();
        let (mut commit, mut bytes) = (None, 0);
        if !is_empty || piece.is_some() || self.writer.has_work() && !is_disk_full {
            let record = record::encode(&header, &effects);
            drop(effects);
            self.writer.start_append(&record, piece);
            self.scripts.apply(header.scripts);
            (self.sequence, self.pubsub) = (sequence, header.pubsub);
            (commit, bytes) = (Some((sequence, header.receipts)), record.len());
        } else if self.waiters.is_empty() || self.rounds.iter().any(|it| it.commit.is_none()) {
            // The shard requests one read index at a time, so a second one would only queue.
            return Ok(());
        } else {
            self.writer.start_confirm();
        }
        let mut waiters = Vec::new();
        if is_aborted {
            // Output may reveal the discarded writes, so the relays recover it from the receipts.
            tracing::warn!("a script or transaction was aborted; the keys will be loaded again");
        } else {
            waiters = std::mem::take(&mut self.waiters);
        }
        let is_solo = waiters.len() <= 1 && self.rounds.is_empty();
        self.solo_rounds = if is_solo { self.solo_rounds.saturating_add(1) } else { 0 };
        self.rounds.push_back(Round { waiters, commit, bytes });
        Ok(())
    }

    /// Releases the output of the oldest round, which has succeeded.
    fn finish_round(&mut self) {
        let Some(Round { waiters, commit, .. }) = self.rounds.pop_front() else { return };
        if let Some((sequence, receipts)) = commit {
            self.term.receipts().extend(sequence, receipts);
        }
        for waiter in waiters {
            // The connection may be closed.
            let _ = waiter.send(());
        }
    }

    /// The piece that follows the record with `header`. The first piece has the scripts.
    fn piece(&self, store: &mut Store, header: &Header, effect_bytes: usize) -> Option<Piece> {
        let replies: usize = header.receipts.iter().map(|receipt| receipt.output.len()).sum();
        let state_bytes = (store.live_memory() + self.scripts.bytes()) as u64;
        let max_bytes = self.writer.wanted_piece(effect_bytes + replies, state_bytes)?;
        let mut scripts = Vec::new();
        if !store.is_in_snapshot() {
            scripts.extend(self.scripts.sources().cloned().map(ScriptChange::Loaded));
            scripts.extend_from_slice(&header.scripts);
        }
        let pubsub = PubSub { events: header.pubsub.events, ..PubSub::default() };
        let header = Header { sequence: header.sequence, receipts: Vec::new(), scripts, pubsub };
        let mut data = record::encode(&header, &[]);
        let is_last = store.next_piece(max_bytes, &mut data);
        Some(Piece { data, is_last })
    }

    /// Takes the store from a closed term. It is retained only if the log describes all of it.
    pub fn into_follower(self) -> Option<Follower> {
        let (mut store, is_aborted) = self.term.primary.access(|state| {
            (std::mem::replace(&mut state.store, empty_store(0)), state.valid_effects.is_some())
        })?;
        let reader = self.writer.into_reader()?;
        if is_aborted || store.effect_bytes() > 0 {
            return None;
        }
        store.follow();
        // A recovery that the last round has released still reads those of the term.
        let receipts = self.term.receipts().clone();
        Some(Follower { reader, store, receipts, scripts: self.scripts, pubsub: self.pubsub })
    }
}
