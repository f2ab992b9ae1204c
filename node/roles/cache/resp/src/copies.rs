//! Clients that keep copies of what they have read, and are told once when it changes.
//!
//! Each node knows what its own clients have read. The node that has a key only knows whether
//! clients of other nodes have, and then tells all nodes, which know whom it is about.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rung_cache::Key;

use crate::app::{State, Tell};
use crate::channels::{Mailbox, Message};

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
        Self { app: app.to_owned(), tell, keepers, readers }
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
    pub fn has_read(&mut self, client: u64, key: Key, is_here: bool) {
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

    /// These keys have changed.
    pub(crate) fn tell_keepers<'a>(&mut self, names: impl ExactSizeIterator<Item = &'a [u8]>) {
        match names.len() {
            _ if self.copies.readers.is_empty() => {}
            MANY.. => self.all_outdated(),
            _ => names.for_each(|name| self.is_outdated(name)),
        }
    }

    /// Whoever has a copy of a key is told that it is old.
    pub fn is_outdated(&mut self, name: &[u8]) {
        let Some(readers) = self.copies.readers.remove(name) else { return };
        for database in readers.observed {
            self.store.observed.forget(Key::new(database, name));
        }
        let mut others = false;
        for client in readers.keepers {
            match self.copies.keepers.get(&client) {
                Some(Keeper::Client { skips_own: true, .. }) if self.acting == client => {}
                Some(Keeper::Client { mailbox, .. }) => {
                    mailbox.send(Message::Outdated(Some(name.into())));
                }
                Some(Keeper::Node) => others = true,
                None => {}
            }
        }
        if others {
            (self.copies.tell)(&self.copies.app, CHANNEL, name);
        }
    }

    /// The same for all keys.
    pub fn all_outdated(&mut self) {
        for (name, readers) in std::mem::take(&mut self.copies.readers) {
            for database in readers.observed {
                self.store.observed.forget(Key::new(database, &name));
            }
        }
        let mut others = false;
        for keeper in self.copies.keepers.values() {
            match keeper {
                Keeper::Client { mailbox, .. } => _ = mailbox.send(Message::Outdated(None)),
                Keeper::Node => others = true,
            }
        }
        if others {
            (self.copies.tell)(&self.copies.app, CHANNEL, b"");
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
