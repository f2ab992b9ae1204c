//! Where responses are stored: in memory, on disk, or in a fill that is in progress.
//!
//! Memory is managed by `quick_cache` (Clock-PRO), so responses that are requested once do not
//! evict popular ones. Every change takes one lock, which keeps the three places consistent.

use std::collections::{HashMap, HashSet};
use std::hash::RandomState;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, DefaultLifecycle};

use crate::disk::Disk;
use crate::object::{Content, Object};
use crate::vary::Variant;

/// Answers to one URL for different requests.
pub const MAX_VARIANTS: usize = 16;
/// Partial responses per URL.
const MAX_PARTS: usize = 4;
/// A guess that only sizes tables.
const USUAL_OBJECT: u64 = 16 * 1024;
/// If more URLs change while the disk tier is opening, all of it is dropped.
const MAX_MISSED: usize = 20_000;

/// What is known of a URL.
#[derive(Clone, Debug)]
pub enum Page {
    /// Its last response was for one request only.
    Passing,
    Objects(Arc<[Arc<Object>]>),
}

#[derive(Clone)]
struct Weigh;

impl Weighter<Box<[u8]>, Page> for Weigh {
    fn weight(&self, key: &Box<[u8]>, page: &Page) -> u64 {
        let objects = match page {
            Page::Passing => 0,
            Page::Objects(objects) => objects.iter().map(|object| object.weight()).sum(),
        };
        key.len() as u64 + 64 + objects
    }
}

#[derive(Default)]
struct Changes {
    /// Counts purges and invalidations. A response is not stored if one happened between its
    /// request and its headers.
    epoch: u64,
    /// Responses whose bodies are arriving. One that is removed from here is not stored.
    filling: HashMap<Box<[u8]>, Vec<Arc<Object>>>,
    /// While the disk tier is opening: the URLs whose files are outdated.
    missed: Option<HashSet<Box<[u8]>>>,
}

impl Changes {
    /// Ends a fill. Returns false if it was purged or replaced.
    fn unregister(&mut self, key: &[u8], object: &Arc<Object>) -> bool {
        let Some(objects) = self.filling.get_mut(key) else { return false };
        let position = objects.iter().position(|other| Arc::ptr_eq(other, object));
        let removed = position.map(|position| objects.remove(position));
        if objects.is_empty() {
            self.filling.remove(key);
        }
        removed.is_some()
    }
}

pub struct Store {
    pages: Cache<Box<[u8]>, Page, Weigh, RandomState>,
    disk: OnceLock<Arc<Disk>>,
    changes: Mutex<Changes>,
}

impl Store {
    pub fn new(memory: u64) -> Store {
        let items = usize::try_from(memory / USUAL_OBJECT).unwrap_or(usize::MAX).max(64);
        let (random, lifecycle) = (RandomState::new(), DefaultLifecycle::default());
        let pages = Cache::with(items, memory, Weigh, random, lifecycle);
        Store { pages, disk: OnceLock::new(), changes: Mutex::default() }
    }

    pub fn disk(&self) -> Option<&Arc<Disk>> {
        self.disk.get()
    }

    /// Starts to record the changes that [`Store::attach`] applies to the disk tier.
    pub fn expect_disk(&self) {
        self.changes.lock().missed.get_or_insert_default();
    }

    /// Adds the disk tier, or continues without one.
    pub fn attach(&self, disk: Option<Arc<Disk>>) {
        let mut changes = self.changes.lock();
        let missed = changes.missed.take().unwrap_or_default();
        let Some(disk) = disk else { return };
        disk.purge(|key, _| missed.len() >= MAX_MISSED || missed.contains(key));
        self.each_in_memory(|key, object| write_through(&disk, key, object));
        self.disk.get_or_init(|| disk);
    }

    /// The largest body that is stored in memory. Each shard has its own lock and capacity.
    pub fn largest(&self) -> u64 {
        self.pages.shard_capacity() / 4
    }

    /// Looks in memory only.
    pub fn find(&self, key: &[u8]) -> Option<Page> {
        self.pages.get(key)
    }

    /// Looks among the fills in progress.
    pub fn find_filling(
        &self,
        key: &[u8],
        matches: impl Fn(&Object) -> bool,
    ) -> Option<Arc<Object>> {
        self.changes.lock().filling.get(key)?.iter().find(|object| matches(object)).cloned()
    }

    /// Whether a response for `key` may be stored anywhere.
    pub fn knows(&self, key: &[u8]) -> bool {
        let changes = self.changes.lock();
        changes.missed.is_some()
            || changes.filling.contains_key(key)
            || self.pages.contains_key(key)
            || self.disk().is_some_and(|disk| disk.knows(key))
    }

    /// Whether this very response is still stored.
    pub fn holds(&self, key: &[u8], object: &Arc<Object>) -> bool {
        let is_same = |other: &Arc<Object>| Arc::ptr_eq(other, object);
        matches!(&self.pages.peek(key), Some(Page::Objects(all)) if all.iter().any(is_same))
            || self.disk().is_some_and(|disk| disk.contains(key, object))
    }

    /// What must still be the same when a response is stored that is asked for now.
    pub fn epoch(&self) -> u64 {
        self.changes.lock().epoch
    }

    /// Registers a response whose body is about to arrive. Returns false if it was requested
    /// before a purge, or if `is_usable` accepts a fill of the same variant that is in progress.
    pub fn begin(
        &self,
        key: &[u8],
        object: &Arc<Object>,
        epoch: u64,
        is_usable: impl Fn(&Object) -> bool,
    ) -> bool {
        let mut changes = self.changes.lock();
        if changes.epoch != epoch {
            return false;
        }
        let objects = changes.filling.entry(key.into()).or_default();
        let is_same = |other: &Object| other.variant == object.variant && other.part == object.part;
        if objects.iter().any(|other| is_same(other) && is_usable(other)) {
            return false;
        }
        objects.retain(|other| !is_same(other));
        objects.push(Arc::clone(object));
        true
    }

    /// Ends a fill without storing it.
    pub fn abandon(&self, key: &[u8], filling: &Arc<Object>) {
        self.changes.lock().unregister(key, filling);
    }

    /// Stores a fill whose body is in memory.
    pub fn finish_in_memory(&self, key: &[u8], filling: &Arc<Object>, body: Bytes) {
        let object = Arc::new(filling.with_content(Content::Memory(body)));
        let mut changes = self.changes.lock();
        if changes.unregister(key, filling) {
            self.put(&mut changes, key, object);
        }
    }

    /// Stores a fill whose body is in a file, which `commit` adds to the disk tier.
    pub fn finish_on_disk(&self, key: &[u8], filling: &Arc<Object>, commit: impl FnOnce()) {
        let mut changes = self.changes.lock();
        if changes.unregister(key, filling) {
            commit();
            self.remove_from_memory(key, &filling.variant);
        }
    }

    /// Stores a response that was revalidated.
    pub fn refresh(&self, key: &[u8], object: Arc<Object>, epoch: u64) {
        let mut changes = self.changes.lock();
        if changes.epoch != epoch {
            return;
        }
        match self.disk().filter(|_| object.disk_body().is_some()) {
            Some(disk) => {
                disk.refresh(key, Arc::clone(&object));
                self.remove_from_memory(key, &object.variant);
            }
            None => self.put(&mut changes, key, object),
        }
    }

    /// Copies a response from disk to memory, unless it has been removed meanwhile.
    pub fn promote(&self, key: &[u8], on_disk: &Object, body: Bytes) {
        let _changes = self.changes.lock();
        if self.disk().is_some_and(|disk| disk.contains(key, on_disk)) {
            self.insert(key, Arc::new(on_disk.with_content(Content::Memory(body))));
        }
    }

    fn put(&self, changes: &mut Changes, key: &[u8], object: Arc<Object>) {
        if object.part.is_none() {
            self.remove_from_disk(changes, key, |other| other.variant == object.variant);
        }
        if let Some(disk) = self.disk() {
            write_through(disk, key, &object);
        }
        self.insert(key, object);
    }

    /// Stores a response in memory, in place of the one for the same requests. A partial response
    /// never displaces a complete one.
    fn insert(&self, key: &[u8], object: Arc<Object>) {
        let is_replaced = |other: &Object| {
            other.variant == object.variant && (object.part.is_none() || other.part == object.part)
        };
        let mut objects = vec![Arc::clone(&object)];
        if let Some(Page::Objects(others)) = self.pages.peek(key) {
            objects.extend(others.iter().filter(|other| !is_replaced(other)).cloned());
        }
        let (mut complete, mut partial) = (0, 0);
        objects.retain(|object| {
            let (count, max) = match object.part {
                None => (&mut complete, MAX_VARIANTS),
                Some(_) => (&mut partial, MAX_PARTS),
            };
            *count += 1;
            *count <= max
        });
        self.pages.insert(key.into(), Page::Objects(objects.into()));
    }

    fn remove_from_memory(&self, key: &[u8], variant: &Variant) {
        let mut objects = match self.pages.peek(key) {
            Some(Page::Objects(objects)) => objects.to_vec(),
            Some(Page::Passing) => Vec::new(),
            None => return,
        };
        objects.retain(|object| object.variant != *variant);
        if objects.is_empty() {
            self.pages.remove(key);
        } else {
            self.pages.insert(key.into(), Page::Objects(objects.into()));
        }
    }

    fn remove_from_disk(&self, changes: &mut Changes, key: &[u8], goes: impl Fn(&Object) -> bool) {
        if let Some(disk) = self.disk() {
            disk.remove(key, goes);
        } else if let Some(missed) = changes.missed.as_mut().filter(|it| it.len() < MAX_MISSED) {
            missed.insert(key.into());
        }
    }

    /// Removes a variant for which the app has sent a newer response.
    pub fn supersede(&self, key: &[u8], variant: &Variant) {
        let mut changes = self.changes.lock();
        self.remove_from_memory(key, variant);
        self.remove_from_disk(&mut changes, key, |object| object.variant == *variant);
    }

    /// Notes that responses of a URL are for one request only.
    pub fn pass(&self, key: &[u8]) {
        let mut changes = self.changes.lock();
        if !matches!(self.pages.peek(key), Some(Page::Passing)) {
            self.pages.insert(key.into(), Page::Passing);
            self.remove_from_disk(&mut changes, key, |_| true);
        }
    }

    pub fn remove(&self, key: &[u8]) {
        let mut changes = self.changes.lock();
        changes.epoch += 1;
        changes.filling.remove(key);
        self.pages.remove(key);
        self.remove_from_disk(&mut changes, key, |_| true);
    }

    /// Removes what `goes` names; how many URLs that were.
    pub fn purge(&self, goes: impl Fn(&[u8], &Page) -> bool) -> u64 {
        let alone = |object: &Arc<Object>| Page::Objects([Arc::clone(object)].into());
        let mut changes = self.changes.lock();
        changes.epoch += 1;
        changes.filling.retain(|key, objects| {
            objects.retain(|object| !goes(key, &alone(object)));
            !objects.is_empty()
        });
        let mut only_on_disk = HashSet::<Box<[u8]>>::new();
        if let Some(disk) = self.disk() {
            disk.purge(|key, object| {
                let matches = goes(key, &alone(object));
                if matches && !self.pages.contains_key(key) {
                    only_on_disk.insert(key.into());
                }
                matches
            });
        }
        let before = self.pages.len();
        self.pages.retain(|key, page| !goes(key, page));
        (before.saturating_sub(self.pages.len()) + only_on_disk.len()) as u64
    }

    fn each_in_memory(&self, mut show: impl FnMut(&[u8], &Object)) {
        for (key, page) in self.pages.iter() {
            if let Page::Objects(objects) = page {
                objects.iter().for_each(|object| show(&key, object));
            }
        }
    }

    /// Shows everything that is stored, once even if it is in both tiers.
    pub fn each(&self, mut show: impl FnMut(&[u8], &Object)) {
        let mut in_memory = HashSet::new();
        self.each_in_memory(|key, object| {
            in_memory.insert(Arc::as_ptr(&object.usage));
            show(key, object);
        });
        let Some(disk) = self.disk() else { return };
        disk.each(|key, object| {
            if !in_memory.contains(&Arc::as_ptr(&object.usage)) {
                show(key, object);
            }
        });
    }

    pub fn bytes(&self) -> u64 {
        self.pages.weight()
    }

    pub fn len(&self) -> u64 {
        self.pages.len() as u64
    }
}

fn write_through(disk: &Disk, key: &[u8], object: &Object) {
    if let (Content::Memory(body), None) = (&object.content, &object.part) {
        disk.write(key, object, body.clone());
    }
}
