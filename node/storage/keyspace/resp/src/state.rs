//! What the clients of one app share on this node: its data, its channels, and who waits for
//! what.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rung_cache::{Config, Expiry, Key, Object, Store};

use crate::arrivals::Arrivals;
use crate::call::Call;
use crate::channels::Channels;
use crate::commands::keys::DATABASES;
use crate::copies::Copies;
use crate::counts::Counts;
use crate::directory::{Directories, Directory, Scope};
use crate::durable::Durable;
use crate::events::Events;
use crate::handover::Handover;
use crate::moving::Mover;
use crate::refusal::{Outcome, Refusal};
use crate::reply::Reply;
use crate::request::Args;
use crate::scripts::Scripts;
use crate::server::{AppFigures, AppRecord};
use crate::session::{ClientInfo, Statistics};
use crate::table::{self, Run, Spec};
use crate::waiters::Waiters;

/// A key by itself, with its database.
pub type OwnKey = (u8, Box<[u8]>);

/// Milliseconds since 1970.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Passes a message of an app on to other nodes: its name, the channel, the text.
pub type Tell = Arc<dyn Fn(&str, &[u8], &[u8]) + Send + Sync>;

/// See the [module](self).
pub struct App {
    pub name: String,
    /// The app has run a script or a slow command, so its lock may be held for seconds.
    pub may_block: AtomicBool,
    state: Mutex<State>,
}

impl App {
    pub fn new(name: &str, config: Config, tell: Tell, directory: Arc<Directory>) -> Self {
        let state = State {
            store: Store::new(config, now()),
            channels: Channels::default(),
            waiters: Waiters::default(),
            watchers: HashMap::new(),
            clients: BTreeMap::new(),
            commands: 0,
            scripts: Scripts::default(),
            arrivals: None,
            copies: Copies::new(name, tell),
            directory,
            handover: Handover::default(),
            acting: 0,
            scope: Scope::default(),
            counts: Counts::default(),
            durable: None,
            events: Events::default(),
            statistics: Statistics::since(now()),
            is_admitted: false,
        };
        Self { name: name.to_owned(), may_block: AtomicBool::new(false), state: Mutex::new(state) }
    }

    pub fn figures(&self, app: &str) -> AppFigures {
        let state = self.lock();
        let keys = (0..DATABASES).map(|database| state.store.len(database)).sum();
        AppFigures {
            app: app.to_owned(),
            keys,
            bytes: state.store.used_memory(),
            limit: state.store.config().limit,
            clients: state.clients.len(),
            commands: state.commands,
            store: state.store.figures(),
        }
    }

    /// Removes keys that other nodes have, and gives them to these, if there is a way.
    pub fn leave_to_others(&self, directory: &Directory, mut mover: Option<Mover>) {
        let mut from = (!directory.is_all_here()).then_some(0);
        // A step at a time, so that clients hardly notice.
        while let Some(tag) = from {
            let mut state = self.lock();
            let (keys, next) = state.store.scan(tag, 0);
            let keys = keys.filter(|key| !directory.is_here(key.name));
            let keys: Vec<OwnKey> = keys.map(|key| (key.database, key.name.into())).collect();
            let taken = keys.into_iter().filter_map(|key| {
                let (object, expiry) = state.store.take(Key::new(key.0, &key.1))?;
                Some((key, object, expiry))
            });
            let taken: Vec<(OwnKey, Object, Expiry)> = taken.collect();
            state.tell_of_changes();
            drop(state);
            if let Some(mover) = &mut mover {
                taken.iter().for_each(|(key, object, expiry)| mover.send(key, object, *expiry));
            }
            from = next;
        }
        if let Some(mover) = mover {
            mover.end();
        }
    }

    /// Whether a command has panicked.
    pub fn is_poisoned(&self) -> bool {
        self.state.is_poisoned()
    }

    /// The data, for a short time. The store knows how late it is.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        let time = now();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.store.set_time(time);
        state.acting = 0;
        state
    }
}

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
    /// While keys may come from other nodes.
    pub arrivals: Option<Arrivals>,
    pub copies: Copies,
    /// The client whose commands are carried out.
    pub acting: u64,
    /// Which nodes share its keys.
    pub scope: Scope,
    /// The owners of its slots. It changes under the lock, so no command sees two.
    pub directory: Arc<Directory>,
    pub handover: Handover,
    pub counts: Counts,
    /// Set if the effects of commands are logged.
    pub durable: Option<Durable>,
    pub events: Events,
    pub statistics: Statistics,
    /// A transaction or script has passed the memory check, and is not refused halfway.
    pub is_admitted: bool,
}

struct Watcher {
    client: u64,
    is_broken: Arc<AtomicBool>,
}

impl State {
    /// What the app asks for, from now on. With another scope its keys are elsewhere, and it
    /// begins anew.
    pub fn configure(&mut self, record: &AppRecord, directories: &Directories, is_new: bool) {
        if std::mem::replace(&mut self.scope, record.scope) != record.scope || is_new {
            self.store.clear_all();
            self.arrivals = None;
            self.all_outdated();
            self.handover.reset();
            self.directory = Arc::clone(directories.of(&record.name, record.scope));
            if self.directory.version().is_some() {
                self.adopt(Arc::clone(&self.directory));
            }
        }
        self.store.configure(record.memory, record.policy);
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
        // What would push out most of the others has no place.
        if spec.is(table::WRITES) && args.bytes() > self.store.longest() {
            return Err(Refusal::NoMemory);
        }
        if spec.is(table::WRITES) && self.is_out_of_memory() && spec.adds_data(args) {
            return Err(Refusal::NoMemory);
        }
        if spec.is(table::WRITES) {
            self.check_write(spec, args)?;
        }
        if self.arrivals.is_some() && spec.is(table::WRITES) {
            self.note_written(spec, args, database);
        }
        self.commands += 1;
        if self.counts.are_on() {
            self.counts.add(spec, args, database, self.store.now());
        }
        let start = reply.out.len();
        let outcome = match spec.run {
            Run::Data(run) => {
                let (store, counts) = (&mut self.store, &mut self.counts);
                run(&mut Call { store, counts, directory: &self.directory, args, reply, database })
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
