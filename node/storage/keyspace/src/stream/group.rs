//! A consumer group: its position in the stream, and the entries that are not acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use super::{Log, StreamId};
use crate::collection::heap;
use crate::effects::{Edit, Edits};

/// Shares of the B-trees, including their unused capacity.
const GROUP_OVERHEAD: usize = 1024;
const CONSUMER_OVERHEAD: usize = 320;
const PENDING_OVERHEAD: usize = 128;

/// An entry that was delivered and not acknowledged.
#[derive(Clone)]
pub struct Pending {
    pub consumer: Arc<[u8]>,
    /// The last delivery, in milliseconds since 1970.
    pub delivered_at: u64,
    pub deliveries: u64,
}

#[derive(Clone, Default)]
pub struct Consumer {
    /// Its last read or claim, in milliseconds since 1970.
    pub seen_at: u64,
    pending: BTreeSet<StreamId>,
}

impl Consumer {
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Its pending entries with IDs in an inclusive range.
    pub fn pending(&self, first: StreamId, last: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.range(StreamId::bounds(first, last)).copied()
    }
}

/// See the [module](self).
#[derive(Clone, Default)]
pub struct Group {
    pub(super) last_id: StreamId,
    pub(super) entries_read: Option<u64>,
    pending: BTreeMap<StreamId, Pending>,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    consumer_bytes: usize,
}

impl Group {
    pub(super) fn memory(&self) -> usize {
        GROUP_OVERHEAD + self.consumer_bytes + self.pending.len() * PENDING_OVERHEAD
    }

    /// The ID of the last entry that was delivered.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The number of entries ever added up to [`Group::last_id`], if it is known.
    pub fn entries_read(&self) -> Option<u64> {
        self.entries_read
    }

    /// The number of entries that have not been delivered, unless deletions hide it.
    pub fn lag(&self, log: &Log) -> Option<i64> {
        let added = log.history().entries_added;
        let read = match self.entries_read {
            Some(read) if added > 0 && !log.has_gap_from(self.last_id) => read,
            _ => log.position_of(self.last_id)?,
        };
        Some(added.wrapping_sub(read) as i64)
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> + Clone {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub fn pending_entry(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// The pending entries with IDs in an inclusive range.
    pub fn pending(
        &self,
        first: StreamId,
        last: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending.range(StreamId::bounds(first, last)).map(|(id, pending)| (*id, pending))
    }

    fn remove_pending(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else { return false };
        if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.remove(&id);
        }
        true
    }
}

/// A group that is being changed. Each change counts as an edit of its stream.
pub struct GroupMut<'a> {
    pub name: &'a [u8],
    pub(super) group: &'a mut Group,
    pub(super) edits: &'a mut Edits,
}

impl Deref for GroupMut<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.group
    }
}

impl GroupMut<'_> {
    pub fn set_position(&mut self, last_id: StreamId, entries_read: Option<u64>) {
        (self.group.last_id, self.group.entries_read) = (last_id, entries_read);
        self.edits.record(Edit::SetPosition(self.name, last_id, entries_read));
    }

    /// Moves past the next entry of the stream.
    pub fn advance(&mut self, log: &Log, id: StreamId) {
        let entries_read = match self.entries_read {
            Some(read) if !log.has_gap_from(id) => Some(read.saturating_add(1)),
            _ => log.position_of(id),
        };
        self.set_position(id, entries_read);
    }

    /// Records a consumer's activity, and returns whether that created it.
    pub fn touch_consumer(&mut self, name: &[u8], now: u64) -> bool {
        self.edits.record(Edit::TouchConsumer(self.name, name, now));
        if let Some(consumer) = self.group.consumers.get_mut(name) {
            consumer.seen_at = now;
            return false;
        }
        self.group.consumer_bytes += heap(name.len()) + CONSUMER_OVERHEAD;
        self.group.consumers.insert(name.into(), Consumer { seen_at: now, ..Consumer::default() });
        true
    }

    /// Removes a consumer with its pending entries, and returns their number.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.group.consumers.remove(name)?;
        self.group.consumer_bytes -= heap(name.len()) + CONSUMER_OVERHEAD;
        consumer.pending.iter().for_each(|id| _ = self.group.pending.remove(id));
        self.edits.record(Edit::RemoveConsumer(self.name, name));
        Some(consumer.pending.len())
    }

    /// Makes an entry pending for a consumer. Returns false if there is no such consumer.
    pub fn assign(
        &mut self,
        id: StreamId,
        name: &[u8],
        delivered_at: u64,
        deliveries: u64,
    ) -> bool {
        let Some((consumer, _)) = self.group.consumers.get_key_value(name) else { return false };
        let consumer = Arc::clone(consumer);
        self.group.remove_pending(id);
        self.group.pending.insert(id, Pending { consumer, delivered_at, deliveries });
        self.edits.record(Edit::Assign {
            group: self.name,
            id,
            consumer: name,
            delivered_at,
            deliveries,
        });
        self.group.consumers.get_mut(name).is_some_and(|consumer| consumer.pending.insert(id))
    }

    /// Removes a pending entry, and returns whether there was one.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let was_pending = self.group.remove_pending(id);
        if was_pending {
            self.edits.record(Edit::Acknowledge(self.name, id));
        }
        was_pending
    }
}
