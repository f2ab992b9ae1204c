//! Counts jobs in a key space, and knows the keys of the supported job libraries.
//!
//! Keys are looked up by name, and no job is parsed, so the cost does not depend on other keys.

use rung_api::backlog::{Keys, Layout, Library, MAX_NAME_BYTES, MAX_NAMES, Sample};
use rung_api::soft::QueueStatus;
use rung_cache::stream::Stream;
use rung_cache::{Collection, Hash, Key, Object, Set, SortedSet, Store, Value};

/// Workers move due jobs into their queues themselves, so one starts this much earlier.
const LEAD_MS: f64 = 30_000.0;
/// A due time below this is in seconds: it is the year 5138 in seconds, and 1973 in milliseconds.
const MAX_SECONDS: f64 = 1e11;
/// BullMQ appends a 12-bit counter to a due time in milliseconds.
const BULLMQ_SCORE_PER_MS: f64 = 4096.0;
/// Deletions and trimming distort the stored lag of a consumer group, so a short one is counted.
const MAX_COUNTED_ENTRIES: usize = 1_000;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BacklogError {
    #[error("the Redis key {0:?} has the wrong type")]
    WrongType(String),
    #[error("the stream {stream:?} has no consumer group {group:?} yet")]
    NoGroup { stream: String, group: String },
    #[error("{} has created none of its queues in Redis database {database} yet", .library.name())]
    NoQueue { library: Library, database: u8 },
    #[error("the library's queue names are too many or too long; set `queue`")]
    TooManyQueues,
}

/// One database of a key space, at one time.
pub(crate) struct Database<'a> {
    pub store: &'a mut Store,
    pub number: u8,
    pub now_ms: u64,
}

impl Database<'_> {
    pub fn measure(&mut self, worker: &str, layout: &Layout) -> Result<Sample, BacklogError> {
        let mut sample = Sample::default();
        match layout {
            Layout::Keys(keys) => self.add(&mut sample, format!("redis:{worker}"), keys, 1.0)?,
            Layout::Library { library, prefix, queues } => {
                let (library, prefix) = (*library, key_prefix(*library, prefix.as_deref()));
                let unit = if library == Library::BullMq { BULLMQ_SCORE_PER_MS } else { 1.0 };
                for queue in self.queue_names(library, &prefix, queues)? {
                    let name = format!("{}:{queue}", library.name());
                    match self.keys(library, &prefix, &queue)? {
                        Some(keys) => self.add(&mut sample, name, &keys, unit)?,
                        None => sample.missing.push(name),
                    }
                }
                if sample.queues.is_empty() {
                    return Err(BacklogError::NoQueue { library, database: self.number });
                }
            }
        }
        Ok(sample)
    }

    /// The configured queues, or else the library's default.
    fn queue_names(
        &mut self,
        library: Library,
        prefix: &str,
        configured: &[String],
    ) -> Result<Vec<String>, BacklogError> {
        let member_prefix = match library {
            Library::Celery if configured.is_empty() => return Ok(vec!["celery".to_owned()]),
            Library::Rq if configured.is_empty() => format!("{prefix}queue:"),
            Library::Sidekiq if configured.is_empty() => String::new(),
            _ => return Ok(configured.to_vec()),
        };
        let Some(registry) = self.get::<Set>(&format!("{prefix}queues"))? else {
            return Ok(Vec::new());
        };
        if registry.len() > MAX_NAMES || registry.iter().any(|it| it.len() > MAX_NAME_BYTES) {
            return Err(BacklogError::TooManyQueues);
        }
        let names = registry.iter().filter_map(|it| it.strip_prefix(member_prefix.as_bytes()));
        Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }

    /// The keys of a queue, or `None` if the library has left no trace of it. Without that check, a
    /// wrong name, prefix or database would look like an empty queue.
    fn keys(
        &mut self,
        library: Library,
        prefix: &str,
        queue: &str,
    ) -> Result<Option<Keys>, BacklogError> {
        let key = |pattern: &str| format!("{prefix}{}", pattern.replace('%', queue));
        let all = |patterns: &[&str]| patterns.iter().map(|it| key(it)).collect::<Vec<_>>();
        let mut keys = Keys::default();
        let is_registered = match library {
            Library::BullMq => {
                let meta = self.get::<Hash>(&key("%:meta"))?;
                let is_paused = meta.is_some_and(|meta| meta.get(b"paused").is_some());
                keys.waiting = all(if is_paused { &[] } else { &["%:wait", "%:prioritized"] });
                keys.scheduled = Some(all(if is_paused { &[] } else { &["%:delayed"] }));
                keys.running = Some(all(&["%:active"]));
                meta.is_some()
            }
            Library::Rq => {
                // A worker that starts during `rq suspend` exits with an error.
                let flag = key("suspended");
                let is_paused = self.store.peek(Key::new(self.number, flag.as_bytes())).is_some();
                keys.waiting = all(if is_paused { &[] } else { &["queue:%"] });
                keys.scheduled = Some(all(if is_paused { &[] } else { &["scheduled:%"] }));
                keys.running = Some(all(&["wip:%", "queue:%:intermediate", "ready:%"]));
                let registry = self.get::<Set>(&key("queues"))?;
                registry.is_some_and(|it| it.contains(key("queue:%").as_bytes()))
            }
            // Running jobs appear only in heartbeats, and all queues share the delayed ones.
            Library::Sidekiq => {
                keys.waiting = all(&["queue:%"]);
                self.get::<Set>(&key("queues"))?.is_some_and(|it| it.contains(queue.as_bytes()))
            }
            // Workers hold delayed jobs in memory, and acknowledge a job before it runs. Bindings
            // are stored by exchange, and each worker binds the one for remote control.
            Library::Celery => {
                keys.waiting = all(&["%", "%\x06\x163", "%\x06\x166", "%\x06\x169"]);
                self.length(&all(&["_kombu.binding.%", "_kombu.binding.celery.pidbox"]))? > 0
            }
        };
        let has_jobs = self.length(keys.waiting.iter().chain(keys.scheduled.iter().flatten()))? > 0;
        Ok((is_registered || has_jobs).then_some(keys))
    }

    /// Adds a queue to the sample. Scores divided by `unit` are Unix times.
    fn add(
        &mut self,
        sample: &mut Sample,
        name: String,
        keys: &Keys,
        unit: f64,
    ) -> Result<(), BacklogError> {
        let mut queue = QueueStatus { name, ..QueueStatus::default() };
        queue.unacked += self.length(keys.running.iter().flatten())?;
        for key in &keys.waiting {
            let (waiting, pending) = match &keys.group {
                Some(group) => self.lag_and_pending(key, group)?,
                None => (self.length([key])?, 0),
            };
            queue.ready = queue.ready.saturating_add(waiting);
            queue.unacked += pending;
            sample.arrived = Some(sample.arrived.unwrap_or(0).saturating_add(self.added(key)));
        }
        let now_ms = self.now_ms as f64;
        for key in keys.scheduled.iter().flatten() {
            let Some(set) = self.get::<SortedSet>(key)? else { continue };
            let below = |time: f64| set.count_while(|score, _| score / unit < time) as u64;
            let due_by =
                |ms: f64| below(ms / 1000.0) + below(ms).saturating_sub(below(MAX_SECONDS));
            let due = due_by(now_ms);
            queue.ready = queue.ready.saturating_add(due);
            queue.scheduled += due_by(now_ms + LEAD_MS) - due;
        }
        sample.counts_running = keys.running.is_some() || keys.group.is_some();
        sample.counts_delayed = keys.scheduled.is_some();
        sample.queues.push(queue);
        Ok(())
    }

    /// A counter of the elements that were added to a key.
    fn added(&mut self, key: &str) -> u64 {
        if let Ok(Some(stream)) = self.get::<Stream>(key) {
            return stream.log().history().entries_added;
        }
        self.store.observed.count_added(Key::new(self.number, key.as_bytes()))
    }

    fn lag_and_pending(&mut self, key: &str, group: &str) -> Result<(u64, u64), BacklogError> {
        let missing = || BacklogError::NoGroup { stream: key.to_owned(), group: group.to_owned() };
        let stream = self.get::<Stream>(key)?.ok_or_else(missing)?;
        let group = stream.group(group.as_bytes()).ok_or_else(missing)?;
        let counted = stream.log().after(group.last_id()).take(MAX_COUNTED_ENTRIES).count();
        let lag = group.lag(stream.log()).filter(|_| counted == MAX_COUNTED_ENTRIES);
        let lag = lag.and_then(|lag| usize::try_from(lag).ok()).unwrap_or(counted);
        Ok((lag.clamp(counted, stream.len()) as u64, group.pending_count() as u64))
    }

    /// The total number of elements.
    fn length<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k String>,
    ) -> Result<u64, BacklogError> {
        let mut total = 0;
        for key in keys {
            total += match self.store.peek(Key::new(self.number, key.as_bytes())) {
                None => 0,
                Some(Value::Object(Object::List(list))) => list.len(),
                Some(Value::Object(Object::SortedSet(set))) => set.len(),
                Some(Value::Object(Object::Set(set))) => set.len(),
                Some(Value::Object(Object::Hash(hash))) => hash.len(),
                Some(_) => return Err(BacklogError::WrongType(key.clone())),
            };
        }
        Ok(total as u64)
    }

    /// Unlike a command, this counts as neither a hit nor a miss.
    fn get<C: Collection>(&mut self, key: &str) -> Result<Option<&C>, BacklogError> {
        let collection = match self.store.peek(Key::new(self.number, key.as_bytes())) {
            None => return Ok(None),
            Some(Value::Object(object)) => C::of(object),
            Some(Value::Text(_)) => None,
        };
        collection.map(Some).ok_or_else(|| BacklogError::WrongType(key.to_owned()))
    }
}

fn key_prefix(library: Library, configured: Option<&str>) -> String {
    match (library, configured) {
        (Library::Celery, Some(prefix)) => prefix.to_owned(),
        (_, Some(prefix)) => format!("{prefix}:"),
        (Library::BullMq, None) => "bull:".to_owned(),
        (Library::Rq, None) => "rq:".to_owned(),
        (Library::Celery | Library::Sidekiq, None) => String::new(),
    }
}
