//! One key space: its store, channels, scripts and blocked commands. Its owner provides the lock.

mod atomicity;
pub mod channels;
mod clients;
pub mod copies;
pub mod events;
mod receipts;
pub mod scripts;
mod signals;
pub mod subscribers;
mod usage;
pub mod waiters;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rung_cache::{Key, LONGEST_KEY, Store};

pub use self::clients::{ClientInfo, Statistics};
pub use self::receipts::{Checkpoint, Receipt};
use crate::commands::table::{self, Run, Spec};
use crate::commands::{Call, Counts, DATABASES, OwnKey, Partition};
use crate::protocol::{Args, Outcome, Refusal, Reply};
use crate::state::channels::Channels;
use crate::state::copies::Copies;
use crate::state::events::Events;
use crate::state::scripts::Scripts;
use crate::state::waiters::Waiters;

/// Milliseconds since 1970.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Passes a message of an app on to other nodes: its name, the channel, the text.
pub type Tell = Arc<dyn Fn(&str, &[u8], &[u8]) + Send + Sync>;

/// Runs before each write, also in a script, with the command and its database. It may refuse it.
pub type WriteHook = Box<dyn Fn(&Store, &Spec, Args, u8) -> Outcome + Send>;

/// See the [module](self).
pub struct State {
    pub store: Store,
    pub channels: Channels,
    pub waiters: Waiters,
    /// Who is told that a key has changed, for WATCH.
    watchers: HashMap<OwnKey, Vec<Watcher>>,
    pub clients: BTreeMap<u64, ClientInfo>,
    /// Carried out so far.
    pub commands: u64,
    pub scripts: Scripts,
    pub copies: Copies,
    /// The client whose commands are carried out.
    pub acting: u64,
    /// `None` if the key space is not sharded.
    pub partition: Option<Arc<dyn Partition>>,
    pub before_write: Option<WriteHook>,
    pub counts: Counts,
    /// Those of resumable sessions, until the owner takes them.
    pub receipts: Vec<Receipt>,
    pub events: Events,
    pub statistics: Statistics,
    /// A transaction or script has passed the memory check, and is not refused halfway.
    pub is_admitted: bool,
    pub(crate) request: Option<atomicity::Request>,
    /// Set once a request was aborted: the length of the effects that precede it. The owner must
    /// drop the later ones, release no further output, and discard the store.
    pub valid_effects: Option<usize>,
    /// The owner runs no further requests, and [`State::tend`] removes no keys.
    pub is_paused: bool,
    /// A transaction, script or command has used keys of several slots. On several nodes, it would
    /// fail or not be atomic.
    pub needs_one_node: bool,
}

struct Watcher {
    client: u64,
    is_broken: Arc<AtomicBool>,
}

impl State {
    pub fn new(app: &str, store: Store, tell: Tell) -> Self {
        Self {
            store,
            channels: Channels::default(),
            waiters: Waiters::default(),
            watchers: HashMap::new(),
            clients: BTreeMap::new(),
            commands: 0,
            scripts: Scripts::default(),
            copies: Copies::new(app, tell),
            acting: 0,
            partition: None,
            before_write: None,
            counts: Counts::default(),
            receipts: Vec::new(),
            events: Events::default(),
            statistics: Statistics::since(now()),
            is_admitted: false,
            request: None,
            valid_effects: None,
            is_paused: false,
            needs_one_node: false,
        }
    }

    /// Must be called whenever the owner has acquired its lock.
    #[inline]
    pub fn begin(&mut self, now: u64) {
        self.store.set_time(now);
        self.acting = 0;
    }

    /// Removes some expired keys. Returns whether more work is due.
    pub fn tend(&mut self) -> bool {
        if self.is_paused {
            return false;
        }
        let has_more = self.store.tend(now());
        self.tell_of_changes();
        self.sample_memory();
        has_more
    }

    /// Updates the peak of the memory use.
    pub fn sample_memory(&mut self) {
        self.statistics.peak_memory = self.statistics.peak_memory.max(self.store.used_memory());
    }

    pub fn key_count(&self) -> usize {
        (0..DATABASES).map(|database| self.store.len(database)).sum()
    }

    /// This node's part of the key space, unless it has all keys.
    fn shard(&self) -> Option<&dyn Partition> {
        self.partition.as_deref().filter(|it| !it.is_all_here())
    }

    /// See [`Partition::is_coordinated`].
    pub(crate) fn is_coordinated(&self) -> bool {
        self.partition.as_ref().is_some_and(|it| it.is_coordinated())
    }

    /// Sends a message to the subscribers on all nodes, and returns their number.
    pub fn publish(&mut self, channel: &[u8], text: &[u8]) -> usize {
        self.copies.tell_others(channel, text);
        self.channels.publish(channel, text) + self.channels.subscribers.receivers(channel)
    }

    /// Carries out a command about data, and whatever it makes possible for others.
    ///
    /// # Errors
    /// When it would have to wait, for so many milliseconds at most.
    #[inline]
    pub fn run(
        &mut self,
        spec: &'static Spec,
        args: Args,
        database: u8,
        reply: &mut Reply,
    ) -> Result<(), u64> {
        let result = self.run_alone(spec, args, database, reply);
        if spec.is(table::WRITES) {
            self.tell_of_changes();
        }
        result
    }

    /// The same, for now without looking at what others wait for.
    ///
    /// # Errors
    /// When it would have to wait.
    pub fn run_alone(
        &mut self,
        spec: &'static Spec,
        args: Args,
        database: u8,
        reply: &mut Reply,
    ) -> Result<(), u64> {
        match self.execute(spec, args, database, reply) {
            Ok(()) => Ok(()),
            Err(Refusal::Waits(timeout)) => Err(timeout),
            Err(refusal) => {
                reply.error(&refusal.to_string());
                Ok(())
            }
        }
    }

    /// Nothing is written if it is refused.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        spec: &'static Spec,
        args: Args,
        database: u8,
        reply: &mut Reply,
    ) -> Outcome {
        self.note_usage(spec, args, database);
        if spec.is(table::WRITES) {
            self.check_write(spec, args, database)?;
        }
        self.commands += 1;
        if self.counts.are_on() {
            let names = table::key_places(spec, args).into_iter().map(|place| args.at(place));
            self.counts.add(names, database, self.store.now());
        }
        let start = reply.out.len();
        let outcome = match spec.run {
            Run::Data(run) => {
                let (store, counts) = (&mut self.store, &mut self.counts);
                let partition = self.partition.as_deref();
                run(&mut Call { store, counts, partition, args, reply, database })
            }
            Run::Script => self.eval(spec, args, database, reply),
            Run::Own(_) => Err(Refusal::text("ERR this command does not operate on data")),
        };
        if outcome.is_err() {
            reply.out.truncate(start);
        }
        if self.store.observed.has_journal_entries() {
            self.publish_events(Some((spec, args)));
        }
        outcome
    }

    #[inline]
    fn check_write(&mut self, spec: &Spec, args: Args, database: u8) -> Outcome {
        let bytes = args.bytes();
        // What would push out most of the others has no place.
        if bytes > self.store.longest() || self.is_out_of_memory() && spec.adds_data(args) {
            return Err(Refusal::NoMemory);
        }
        let is_long = |place: usize| args.at(place).len() > LONGEST_KEY;
        if bytes > LONGEST_KEY && table::key_places(spec, args).into_iter().any(is_long) {
            return Err(Refusal::text("ERR key is longer than 16384 bytes"));
        }
        let Some(hook) = &self.before_write else { return Ok(()) };
        let outcome = hook(&self.store, spec, args, database);
        if outcome.is_err() {
            self.abort_request("too many changes are waiting to be committed");
        } else if let (Some(request), Run::Data(_)) = (&mut self.request, spec.run) {
            request.has_written = true;
        }
        outcome
    }

    /// Whether commands that add data are refused.
    #[inline]
    pub fn is_out_of_memory(&mut self) -> bool {
        !self.is_admitted && self.store.stays_full()
    }

    /// Serves those who wait for keys that have changed, and breaks the transactions of those
    /// who watch them.
    #[inline]
    pub fn tell_of_changes(&mut self) {
        if self.store.observed.has_journal_entries() {
            self.publish_events(None);
        }
        if self.store.observed.take_cleared() {
            self.all_outdated();
        }
        let changed = self.store.observed.take_changed();
        if !changed.is_empty() {
            self.tell_of(changed.into());
        }
    }

    fn tell_of(&mut self, mut changed: VecDeque<OwnKey>) {
        self.tell_keepers(changed.iter().map(|(_, name)| &**name));
        while let Some(key) = changed.pop_front() {
            for watcher in self.watchers.get(&key).into_iter().flatten() {
                watcher.is_broken.store(true, Ordering::Relaxed);
            }
            self.wake_waiters(&key);
            // What they took, or moved elsewhere, has changed as well.
            let more = self.store.observed.take_changed();
            self.tell_keepers(more.iter().map(|(_, name)| &**name));
            changed.extend(more);
        }
    }

    /// Breaks the transaction of a client when one of these keys changes.
    pub fn watch(&mut self, client: u64, key: &OwnKey, is_broken: &Arc<AtomicBool>) {
        self.store.observed.observe(Key::new(key.0, &key.1));
        let watcher = Watcher { client, is_broken: Arc::clone(is_broken) };
        self.watchers.entry(key.clone()).or_default().push(watcher);
    }

    pub fn unwatch(&mut self, client: u64, key: &OwnKey) {
        self.store.observed.forget(Key::new(key.0, &key.1));
        if let Some(watchers) = self.watchers.get_mut(key) {
            watchers.retain(|watcher| watcher.client != client);
            if watchers.is_empty() {
                self.watchers.remove(key);
            }
        }
    }
}
