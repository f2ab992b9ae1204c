//! The store: what one app has in the cache of one node.

mod all;
mod edits;

pub(crate) use edits::grow;
use foldhash::fast::FixedState;
use slab::Slab;

use crate::effects::Snapshot;
use crate::expiries::Expiries;
use crate::index::Indexes;
use crate::item::{Form, Header, Key, LAST_EXPIRY, LONGEST_INLINE, USED_UNIT, size};
use crate::lazy_free::lazy_free;
use crate::object::{Kind, Object, Text};
use crate::observed::{Change, Observed};
use crate::policy::Policy;
use crate::queues::Queues;
use crate::reclaim::Ghosts;
use crate::segments::{Place, Queue, Segments};

/// The largest part of a store that counts as lost around it: others may be to blame.
const MOST_HOLES: f64 = 0.3;

/// How a store is set up.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Bytes that it may take in all.
    pub limit: usize,
    pub policy: Policy,
    /// Keys are hashed with it, so that nobody can make them collide.
    pub seed: u64,
}

/// What becomes of the time at which a key expires, when its value changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Keep,
    Never,
    /// Milliseconds since 1970.
    At(u64),
}

/// What a key has.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Text(&'a [u8]),
    Object(&'a Object),
}

impl Value<'_> {
    pub fn kind(self) -> Kind {
        match self {
            Self::Text(_) => Kind::Text,
            Self::Object(object) => object.kind(),
        }
    }
}

/// The key has a value of another kind than was asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the key holds a value of another type")]
pub struct WrongKind;

/// What has happened since the store was made.
#[derive(Clone, Copy, Default, Debug)]
pub struct Figures {
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    pub evicted: u64,
    /// The evicted keys that had no expiry.
    pub evicted_without_ttl: u64,
}

/// See the [module](self).
pub struct Store {
    pub(crate) config: Config,
    hasher: FixedState,
    pub(crate) now: u64,
    pub(crate) index: Indexes,
    pub(crate) segments: Segments,
    /// Boxed, because the slots of deleted keys remain.
    pub(crate) objects: Slab<Box<Object>>,
    /// Bytes of the objects.
    pub(crate) object_bytes: usize,
    pub(crate) expiries: Expiries,
    pub(crate) ghosts: Ghosts,
    pub(crate) queues: Queues,
    /// Bytes that the allocator has lost around all this.
    holes: usize,
    /// From where on segments are looked at for dead entries.
    pub(crate) compacted: (Queue, u64),
    /// The keys with an expiry in each database.
    expiring: [usize; 16],
    random: u64,
    pub(crate) figures: Figures,
    pub observed: Observed,
    /// Encoded changes, while they are recorded; see [`crate::effects`].
    pub(crate) effects: Option<Vec<u8>>,
    pub(crate) snapshot: Option<Snapshot>,
}

/// The number of an object, or flags.
pub(crate) fn number(value: &[u8]) -> usize {
    let bytes = value.first_chunk().expect("the value of an object is its number");
    u32::from_le_bytes(*bytes) as usize
}

impl Store {
    /// An empty store. The time is in milliseconds since 1970.
    pub fn new(config: Config, now: u64) -> Self {
        Self {
            config,
            hasher: FixedState::with_seed(config.seed),
            now,
            index: Indexes::default(),
            segments: Segments::default(),
            objects: Slab::new(),
            object_bytes: 0,
            expiries: Expiries::new(now),
            ghosts: Ghosts::default(),
            queues: Queues::default(),
            holes: 0,
            compacted: (Queue::Young, 0),
            expiring: [0; 16],
            random: config.seed | 1,
            figures: Figures::default(),
            observed: Observed::default(),
            effects: None,
            snapshot: None,
        }
    }

    pub fn config(&self) -> Config {
        self.config
    }

    /// Another limit or policy, from now on.
    pub fn configure(&mut self, limit: usize, policy: Policy) {
        self.config.limit = limit;
        self.config.policy = policy;
        self.make_room();
    }

    pub fn figures(&self) -> Figures {
        self.figures
    }

    /// The longest value that there is room for without pushing out most others.
    pub fn longest(&self) -> usize {
        self.config.limit / 2
    }

    /// Bytes that are taken from the system.
    #[inline]
    pub fn memory(&self) -> usize {
        self.own_memory() + self.holes
    }

    /// The allocator has lost so many bytes around so many of stores, of which this is one.
    pub fn set_holes(&mut self, holes: usize, around: usize) {
        let part = holes as f64 / around.max(1) as f64;
        self.holes = (self.own_memory() as f64 * part.min(MOST_HOLES)) as usize;
        self.make_room();
    }

    /// The same without what the allocator has lost around it.
    pub fn own_memory(&self) -> usize {
        self.segments.bytes()
            + self.index.bytes()
            + self.object_bytes
            + self.objects.capacity() * 8
            + self.expiries.bytes()
            + self.ghosts.bytes()
    }

    /// Keys in a database, those that have expired and were not noticed yet included.
    pub fn len(&self, database: u8) -> usize {
        self.index.of(database).map_or(0, |index| index.len())
    }

    /// The keys in a database that have an expiry.
    pub fn expiring(&self, database: u8) -> usize {
        self.expiring[usize::from(database)]
    }

    pub fn is_empty(&self) -> bool {
        self.index.len() == 0
    }

    pub fn now(&self) -> u64 {
        self.now
    }

    /// It is that late now. A clock that goes back changes nothing.
    #[inline]
    pub fn set_time(&mut self, now: u64) {
        self.now = self.now.max(now);
    }

    /// A number that nobody should rely on not to guess.
    pub fn random(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 16
    }

    pub(crate) fn used_now(&self) -> u32 {
        (self.now / USED_UNIT) as u32
    }

    #[inline]
    pub(crate) fn tag(&self, key: Key) -> u32 {
        use std::hash::{BuildHasher, Hasher};
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key.name);
        hasher.write_u8(key.database);
        (hasher.finish() >> 32) as u32
    }

    /// Where a key is, if it is there and has not expired.
    #[inline]
    fn find(&mut self, key: Key) -> Option<(u32, Place, Header)> {
        let tag = self.tag(key);
        let segments = &self.segments;
        let place = self.index.of(key.database)?.find(tag, |place| segments.has_key(place, key))?;
        let header = segments.header(place);
        if header.is_expired(self.now) {
            self.figures.expired += 1;
            self.drop_entry(tag, place, header);
            self.observed.changed(key, Change::Expired);
            return None;
        }
        Some((tag, place, header))
    }

    /// Forgets an entry and everything that belongs to it.
    pub(crate) fn drop_entry(&mut self, tag: u32, place: Place, header: Header) {
        self.record_delete_at(place);
        if header.form == Form::Object {
            self.drop_object(number(self.segments.value(place)));
        }
        self.forget(tag, place, header);
        self.segments.kill(place);
    }

    pub(crate) fn drop_object(&mut self, number: usize) {
        let object = self.objects.remove(number);
        let bytes = object.memory();
        self.object_bytes -= bytes;
        // A string is a single allocation.
        if object.kind() != Kind::Text {
            lazy_free(object, bytes);
        }
        if self.objects.is_empty() {
            self.objects.shrink_to_fit();
        }
    }

    /// Nothing leads to the entry any more.
    pub(crate) fn forget(&mut self, tag: u32, place: Place, header: Header) {
        self.index.of_mut(header.database).remove(tag, place);
        self.change_expiry(tag, place, header, 0);
    }

    /// The entry expires at another time than before.
    fn change_expiry(&mut self, tag: u32, place: Place, old: Header, now: u64) {
        let before = old.expires;
        if before == now {
            return;
        }
        let expiring = &mut self.expiring[usize::from(old.database)];
        *expiring = *expiring + usize::from(now != 0) - usize::from(before != 0);
        self.expiries.change(tag, before, now);
        // Another entry with that tag may have expired at the same time, and is still to.
        if before != 0
            && let Some(other) = self.index.with_tag(tag).find(|other| *other != place)
            && self.segments.segment(other.segment()).is_some()
        {
            self.expiries.change(tag, 0, self.segments.header(other).expires);
        }
    }

    /// The value of an entry.
    fn value(&self, place: Place, form: Form) -> Value<'_> {
        let value = self.segments.value(place);
        match form {
            Form::Text => Value::Text(value),
            Form::Flagged => Value::Text(&value[4..]),
            Form::Object => match &*self.objects[number(value)] {
                Object::Text(text) => Value::Text(&text.bytes),
                object => Value::Object(object),
            },
        }
    }

    /// Notes that an entry was used.
    #[inline]
    fn touch(&mut self, place: Place, mut header: Header) {
        let used = self.used_now();
        let policy = self.config.policy;
        let uses = policy.used(header.uses, || self.random());
        if used != header.used || uses != header.uses {
            (header.used, header.uses) = (used, uses);
            self.segments.set_header(place, &header);
        }
    }

    /// What a key has. It counts as used, and as a hit or a miss.
    #[inline]
    pub fn get(&mut self, key: Key) -> Option<Value<'_>> {
        let Some((_, place, header)) = self.find(key) else {
            self.figures.misses += 1;
            self.observed.record(key, Change::Missed);
            return None;
        };
        self.figures.hits += 1;
        self.touch(place, header);
        Some(self.value(place, header.form))
    }

    /// [`Store::get`] for several keys, whose values can be used together.
    pub fn get_many(&mut self, keys: &[Key]) -> Vec<Option<Value<'_>>> {
        keys.iter().for_each(|key| _ = self.get(*key));
        let value = |place| self.value(place, self.segments.header(place).form);
        keys.iter().map(|key| self.place_of(*key).map(value)).collect()
    }

    /// The entry of a key, even if it has expired.
    #[inline]
    pub(crate) fn place_of(&self, key: Key) -> Option<Place> {
        self.index.of(key.database)?.find(self.tag(key), |place| self.segments.has_key(place, key))
    }

    /// What a key has, as if nobody had asked.
    pub fn peek(&mut self, key: Key) -> Option<Value<'_>> {
        let (_, place, header) = self.find(key)?;
        Some(self.value(place, header.form))
    }

    /// The text of a key.
    ///
    /// # Errors
    /// When it has something else.
    #[inline]
    pub fn text(&mut self, key: Key) -> Result<Option<&[u8]>, WrongKind> {
        match self.get(key) {
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(Value::Object(_)) => Err(WrongKind),
            None => Ok(None),
        }
    }

    /// The flags that clients of memcached keep beside a text.
    pub fn flags(&mut self, key: Key) -> u32 {
        let Some((_, place, header)) = self.find(key) else { return 0 };
        let value = self.segments.value(place);
        match header.form {
            Form::Text => 0,
            Form::Flagged => number(value) as u32,
            Form::Object => match &*self.objects[number(value)] {
                Object::Text(text) => text.flags,
                _ => 0,
            },
        }
    }

    /// Gives a key a text.
    #[inline]
    pub fn set(&mut self, key: Key, text: &[u8], expiry: Expiry) {
        self.set_flagged(key, text, 0, expiry);
    }

    /// The same, with flags.
    pub fn set_flagged(&mut self, key: Key, text: &[u8], flags: u32, expiry: Expiry) {
        let flag_bytes = flags.to_le_bytes();
        let (form, before): (_, &[u8]) =
            if flags == 0 { (Form::Text, &[]) } else { (Form::Flagged, &flag_bytes) };
        if size(key.name.len(), before.len() + text.len()) > LONGEST_INLINE {
            self.put_object(key, Object::Text(Text { bytes: text.to_vec(), flags }), expiry);
        } else {
            self.put(key, form, [before, text], expiry);
        }
    }

    /// Gives a key an object, whatever it had.
    pub fn put_object(&mut self, key: Key, object: Object, expiry: Expiry) {
        self.object_bytes += object.memory();
        let number = self.objects.insert(Box::new(object)) as u32;
        self.put(key, Form::Object, [&number.to_le_bytes(), &[]], expiry);
    }

    fn put(&mut self, key: Key, form: Form, parts: [&[u8]; 2], expiry: Expiry) {
        let found = self.find(key);
        let before = found.map_or(0, |(_, _, header)| header.expires);
        let expires = match expiry {
            Expiry::Keep => before,
            Expiry::Never => 0,
            Expiry::At(time) => time.clamp(1, LAST_EXPIRY),
        };
        let policy = self.config.policy;
        let uses = match found {
            Some((.., header)) => policy.used(header.uses, || self.random()),
            None => policy.first_uses(),
        };
        let header = Header {
            key: key.name.len() as u16,
            value: (parts[0].len() + parts[1].len()) as u16,
            form,
            database: key.database,
            uses,
            expires,
            used: self.used_now(),
        };
        if let Some((tag, place, old)) = found {
            self.overwrite(tag, place, old, header, key, parts);
        } else {
            let tag = self.tag(key);
            let queue = self.first_queue(tag);
            let place = self.segments.append(queue, &header, key.name, parts);
            self.index.of_mut(key.database).insert(tag, place);
            self.expiries.change(tag, 0, expires);
            self.expiring[usize::from(key.database)] += usize::from(expires != 0);
        }
        self.queues.are_all_keys = false;
        self.record_put(key);
        self.observed.changed(key, if found.is_some() { Change::Written } else { Change::Created });
        self.make_room();
    }

    /// In its place if it fits there, so that a counter leaves nothing dead behind.
    fn overwrite(
        &mut self,
        tag: u32,
        place: Place,
        old: Header,
        new: Header,
        key: Key,
        parts: [&[u8]; 2],
    ) {
        if old.form == Form::Object {
            self.drop_object(number(self.segments.value(place)));
        }
        self.change_expiry(tag, place, old, new.expires);
        if old.size() == new.size() {
            self.segments.set_header(place, &new);
            let value = self.segments.value_mut(place);
            let (first, rest) = value.split_at_mut(parts[0].len());
            first.copy_from_slice(parts[0]);
            rest[..parts[1].len()].copy_from_slice(parts[1]);
            return;
        }
        let queue = self.segments.queue(place);
        let new_place = self.segments.append(queue, &new, key.name, parts);
        self.index.of_mut(key.database).replace(tag, place, new_place);
        self.segments.kill(place);
    }

    fn first_queue(&mut self, tag: u32) -> Queue {
        let is_known = self.config.policy != Policy::Default || self.ghosts.take(tag);
        if is_known { Queue::Main } else { Queue::Young }
    }

    /// Whether the key was there.
    pub fn remove(&mut self, key: Key) -> bool {
        let Some((tag, place, header)) = self.find(key) else { return false };
        self.drop_entry(tag, place, header);
        self.observed.changed(key, Change::Removed);
        true
    }

    /// Takes a key's value out.
    pub fn take(&mut self, key: Key) -> Option<(Object, Expiry)> {
        let (tag, place, header) = self.find(key)?;
        let expiry = if header.expires == 0 { Expiry::Never } else { Expiry::At(header.expires) };
        let value = self.segments.value(place);
        let object = match header.form {
            Form::Text => Object::Text(Text { bytes: value.to_vec(), flags: 0 }),
            Form::Flagged => {
                Object::Text(Text { bytes: value[4..].to_vec(), flags: number(value) as u32 })
            }
            Form::Object => {
                let object = *self.objects.remove(number(value));
                self.object_bytes -= object.memory();
                object
            }
        };
        self.forget(tag, place, header);
        self.segments.kill(place);
        self.observed.changed(key, Change::Removed);
        self.record_delete(key);
        Some((object, expiry))
    }

    /// Gives a key what [`Store::take`] took from another one.
    pub fn put_back(&mut self, key: Key, object: Object, expiry: Expiry) {
        match object {
            Object::Text(text) if text.bytes.len() <= LONGEST_INLINE => {
                self.set_flagged(key, &text.bytes, text.flags, expiry);
            }
            object => self.put_object(key, object, expiry),
        }
    }

    /// Moves a value and its expiry to another key, and returns whether there was one.
    pub fn rename(&mut self, from: Key, to: Key) -> bool {
        let exists = self.find(from).is_some();
        if exists && from != to {
            self.unrecorded(|store| {
                if let Some((object, expiry)) = store.take(from) {
                    store.put_back(to, object, expiry);
                }
            });
            self.record_rename(from, to);
            self.make_room();
        }
        exists
    }

    /// When a key expires: 0 for never, nothing if there is no such key.
    pub fn expires(&mut self, key: Key) -> Option<u64> {
        self.find(key).map(|(_, _, header)| header.expires)
    }

    /// Lets a key expire at another time, 0 for never. Whether there is such a key.
    pub fn expire(&mut self, key: Key, at: u64) -> bool {
        let Some((tag, place, header)) = self.find(key) else { return false };
        let expires = at.min(LAST_EXPIRY);
        self.change_expiry(tag, place, header, expires);
        self.segments.set_header(place, &Header { expires, ..header });
        self.queues.are_all_keys &= expires == 0;
        self.record_expiry(key, expires);
        self.observed.changed(key, if at == 0 { Change::TtlRemoved } else { Change::TtlSet });
        true
    }

    /// Whether a key is there; if so, it counts as used.
    pub fn touch_key(&mut self, key: Key) -> bool {
        let found = self.find(key);
        if let Some((_, place, header)) = found {
            self.touch(place, header);
        }
        found.is_some()
    }

    /// For how many milliseconds nobody has used a key, and how often it was used, as its
    /// policy counts.
    pub fn usage(&mut self, key: Key) -> Option<(u64, u8)> {
        let (_, _, header) = self.find(key)?;
        let idle = u64::from(self.used_now().wrapping_sub(header.used)) * USED_UNIT;
        Some((idle, header.uses))
    }

    /// Bytes that a key takes, with its value.
    pub fn size_of(&mut self, key: Key) -> Option<usize> {
        let (_, place, header) = self.find(key)?;
        let object = match header.form {
            Form::Object => self.objects[number(self.segments.value(place))].memory(),
            _ => 0,
        };
        // With its part of the index.
        Some(header.size() + object + 16)
    }
}
