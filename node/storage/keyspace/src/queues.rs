//! The keys that clients use as job queues. They are not evicted unless they have a TTL.

use std::collections::HashSet;

use foldhash::fast::FixedState;

use crate::item::{Form, Header, Key};
use crate::object::Object;
use crate::store::{Store, number};

/// Queues that do not exist are forgotten only beyond this number.
const MIN_TAGS: usize = 4096;

#[derive(Default)]
pub struct Queues {
    /// An empty queue has no key, so its mark cannot be in the entry. A collision of tags merely
    /// retains another key.
    tags: HashSet<u32, FixedState>,
    /// How many tags the last pruning has left.
    retained: usize,
    /// The last eviction has found nothing but queues, and no key was added or given a TTL since.
    pub are_all_keys: bool,
}

impl Store {
    /// Marks a key that a client pops or blocks on, whether or not it exists.
    pub fn mark_queue(&mut self, key: Key) {
        if self.config.policy.retains_persistent_keys() {
            return;
        }
        let tag = self.tag(key);
        let Queues { tags, retained, .. } = &mut self.queues;
        if tags.len() > MIN_TAGS.max(2 * *retained) {
            tags.retain(|tag| self.index.with_tag(*tag).next().is_some());
            tags.shrink_to_fit();
            *retained = tags.len();
        }
        tags.insert(tag);
    }

    pub(crate) fn is_queue(&self, key: Key, header: &Header, value: &[u8]) -> bool {
        header.form == Form::Object
            && header.expires == 0
            && match &*self.objects[number(value)] {
                Object::Text(_) => false,
                Object::Stream(stream) if stream.groups().len() > 0 => true,
                _ => self.queues.tags.contains(&self.tag(key)),
            }
    }
}
