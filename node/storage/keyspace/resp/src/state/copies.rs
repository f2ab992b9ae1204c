//! Clients that keep copies of what they have read, and are told once when it changes.
//!
//! Each node knows what its own clients have read. The node that has a key only knows whether
//! clients of other nodes have, and then tells all nodes, which know whom it is about. The
//! prefixes of clients in broadcast mode reach the other nodes as subscriptions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rung_cache::Key;

use crate::state::channels::{BROADCAST, Mailbox, Message};
use crate::state::{State, Tell};

/// Nodes tell each other of changes by messages of this channel. An empty one is about every
/// key.
pub const CHANNEL: &[u8] = b"__redis__:invalidate";
/// Keys that are remembered. For another one, somebody forgets a copy.
const MOST: usize = 100_000;
/// When so many keys change at once, clients forget all their copies instead.
const MANY: usize = 1_000;

/// Who has copies.
pub enum Keeper {
    Client {
        mailbox: Mailbox,
        /// It does not want to hear of its own changes.
        skips_own: bool,
        /// The client that receives its invalidations.
        redirect: Option<u64>,
    },
    /// Another node, for one of its clients.
    Node,
}

/// See the [module](self).
pub struct Copies {
    app: String,
    tell: Tell,
    keepers: BTreeMap<u64, Keeper>,
    readers: HashMap<Box<[u8]>, Readers>,
    /// The prefixes of this node's clients in broadcast mode, and of those of other nodes.
    prefixes: BTreeMap<u64, BTreeSet<Box<[u8]>>>,
    remote_prefixes: Vec<Box<[u8]>>,
}

#[derive(Default)]
struct Readers {
    keepers: BTreeSet<u64>,
    /// The databases in which the key is observed.
    observed: Vec<u8>,
}

impl Copies {
    pub fn new(app: &str, tell: Tell) -> Self {
        let (keepers, readers) = (BTreeMap::new(), HashMap::new());
        let (prefixes, remote_prefixes) = Default::default();
        Self { app: app.to_owned(), tell, keepers, readers, prefixes, remote_prefixes }
    }

    /// The number of connections that have tracking on.
    pub fn clients(&self) -> usize {
        self.keepers.len()
    }

    fn has_prefixes(&self) -> bool {
        !self.prefixes.is_empty() || !self.remote_prefixes.is_empty()
    }

    /// Passes a message on to the other nodes.
    pub fn tell_others(&self, channel: &[u8], text: &[u8]) {
        (self.tell)(&self.app, channel, text);
    }

    pub fn keep(&mut self, client: u64, keeper: Keeper) {
        self.keepers.insert(client, keeper);
    }

    /// What it has read is forgotten when it changes.
    pub fn stop(&mut self, client: u64) {
        self.keepers.remove(&client);
    }

    /// Notes who has read a key, and gives all that have.
    fn note(&mut self, client: u64, name: &[u8]) -> &mut Readers {
        let readers = self.readers.entry(name.into()).or_default();
        if readers.keepers.insert(client) && readers.keepers.len() > self.keepers.len() {
            // A key that never changes would remember everybody who ever came.
            readers.keepers.retain(|reader| self.keepers.contains_key(reader));
        }
        readers
    }
}

impl State {
    /// A client has read a key, and may keep it. Only a key that this node has changes here.
    pub fn has_read(&mut self, client: u64, key: Key) {
        let is_here = self.shard().is_none_or(|it| it.is_here(key.name));
        if !self.copies.readers.contains_key(key.name) && self.copies.readers.len() >= MOST {
            let any = self.copies.readers.keys().next().cloned();
            any.iter().for_each(|name| self.is_outdated(name));
        }
        let readers = self.copies.note(client, key.name);
        if is_here && !readers.observed.contains(&key.database) {
            readers.observed.push(key.database);
            self.store.observed.observe(key);
        }
    }

    /// Replaces the prefixes of a client in broadcast mode. Without any, it leaves that mode.
    pub fn set_prefixes(&mut self, client: u64, prefixes: BTreeSet<Box<[u8]>>, mailbox: &Mailbox) {
        for prefix in self.copies.prefixes.remove(&client).unwrap_or_default() {
            self.channels.leave(client, &[BROADCAST, &prefix].concat(), false);
        }
        for prefix in &prefixes {
            self.channels.listen(client, &[BROADCAST, prefix].concat(), false, mailbox);
        }
        if !prefixes.is_empty() {
            self.copies.prefixes.insert(client, prefixes);
        }
        self.store.observed.observe_all(self.copies.has_prefixes());
    }

    /// Takes the prefixes of other nodes' clients from their subscriptions.
    pub fn update_remote_prefixes(&mut self) {
        let prefixes = self.channels.subscribers.channels();
        let prefixes = prefixes.filter_map(|name| name.strip_prefix(BROADCAST));
        self.copies.remote_prefixes = prefixes.map(Box::from).collect();
        self.store.observed.observe_all(self.copies.has_prefixes());
    }

    /// These keys have changed.
    pub(crate) fn tell_keepers<'a>(&mut self, names: impl ExactSizeIterator<Item = &'a [u8]>) {
        match names.len() {
            _ if self.copies.readers.is_empty() && !self.copies.has_prefixes() => {}
            MANY.. => self.all_outdated(),
            _ => names.for_each(|name| self.is_outdated(name)),
        }
    }

    /// Whoever has a copy of a key is told that it is old.
    fn is_outdated(&mut self, name: &[u8]) {
        let has_remote_readers = self.invalidate_here(name);
        if has_remote_readers || self.copies.remote_prefixes.iter().any(|it| name.starts_with(it)) {
            self.copies.tell_others(CHANNEL, name);
        }
    }

    /// Another node reports a change of a key, or of all keys if the name is empty.
    pub fn changed_elsewhere(&mut self, name: &[u8]) {
        if name.is_empty() {
            self.copies.keepers.keys().for_each(|client| self.invalidate(*client, None));
        } else if self.invalidate_here(name) {
            self.copies.tell_others(CHANNEL, name);
        }
    }

    /// Invalidates a key for this node's clients. Returns whether other nodes have read it.
    fn invalidate_here(&mut self, name: &[u8]) -> bool {
        let Readers { mut keepers, observed } =
            self.copies.readers.remove(name).unwrap_or_default();
        for database in observed {
            self.store.observed.forget(Key::new(database, name));
        }
        let matching =
            |prefixes: &BTreeSet<Box<[u8]>>| prefixes.iter().any(|it| name.starts_with(it));
        keepers.extend(self.copies.prefixes.iter().filter(|it| matching(it.1)).map(|it| *it.0));
        keepers.iter().for_each(|client| self.invalidate(*client, Some(name)));
        keepers.iter().any(|client| matches!(self.copies.keepers.get(client), Some(Keeper::Node)))
    }

    /// Sends a client of this node the invalidation of a key, or of all keys.
    fn invalidate(&self, client: u64, name: Option<&[u8]>) {
        let Some(Keeper::Client { mailbox, skips_own, redirect }) =
            self.copies.keepers.get(&client)
        else {
            return;
        };
        if *skips_own && self.acting == client && name.is_some() {
            return;
        }
        let name = name.map(Box::from);
        match redirect.map(|id| (id, self.clients.get(&id))) {
            None => _ = mailbox.send(Message::Outdated(name)),
            Some((id, None)) => _ = mailbox.send(Message::RedirectBroken(id)),
            Some((_, Some(target))) => {
                _ = target.mailbox.as_ref().map(|mailbox| mailbox.send(Message::Redirected(name)));
            }
        }
    }

    /// Invalidates all keys, on all nodes.
    pub fn all_outdated(&mut self) {
        for (name, readers) in std::mem::take(&mut self.copies.readers) {
            for database in readers.observed {
                self.store.observed.forget(Key::new(database, &name));
            }
        }
        self.copies.keepers.keys().for_each(|client| self.invalidate(*client, None));
        let has_remote_readers = self.copies.keepers.values().any(|it| matches!(it, Keeper::Node));
        if has_remote_readers || !self.copies.remote_prefixes.is_empty() {
            self.copies.tell_others(CHANNEL, b"");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_key_that_never_changes_forgets_readers_that_have_gone() {
        let mut copies = Copies::new("photos", Arc::new(|_, _, _| {}));
        copies.keep(0, Keeper::Node);
        copies.note(0, b"key");
        for client in 1..100 {
            copies.keep(client, Keeper::Node);
            let readers = &copies.note(client, b"key").keepers;
            assert!(readers.len() <= 2 && readers.contains(&0) && readers.contains(&client));
            copies.stop(client);
        }
    }
}
