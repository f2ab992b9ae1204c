//! Makes room: by expiry, by moving what lives out of segments that are mostly dead, and by
//! evicting, segment by segment.

use crate::item::{Form, Header};
use crate::observed::Change;
use crate::policy::Policy;
use crate::segments::{Entry, Place, Queue, SEGMENT, Taken};
use crate::store::{Store, number};

/// Young entries take that part of the memory, by [`Policy::Default`].
const YOUNG: usize = 10;
/// When that part of the segments is dead, they are emptied rather than others evicted.
const DEAD: usize = 8;
/// Segments from which the worth of entries is estimated.
const SAMPLED: usize = 4;
/// That many in a hundred of the entries are given up at a time, those that are worth least.
const GIVEN_UP: usize = 5;
/// Expired entries that one command clears away at most, and a round of [`Store::tend`].
const DUE_AT_ONCE: usize = 16;

/// The tags of entries that were evicted when they were young, each until another one takes
/// its place. Whoever comes back from there is not young again.
#[derive(Default)]
pub struct Ghosts {
    /// 16 bits of a tag in the place that the others name.
    tags: Vec<u16>,
}

impl Ghosts {
    pub fn bytes(&self) -> usize {
        self.tags.capacity() * 2
    }

    /// Makes place for as many as there are entries.
    fn size_for(&mut self, entries: usize) {
        let wanted = entries.next_power_of_two() / 2;
        if self.tags.len() < wanted || self.tags.len() > wanted * 4 {
            self.tags = vec![0; wanted.max(64)];
        }
    }

    fn place(&self, tag: u32) -> (usize, u16) {
        // 0 stands for none.
        ((tag >> 8) as usize & (self.tags.len() - 1), tag as u16 | 1)
    }

    fn add(&mut self, tag: u32) {
        let (place, mark) = self.place(tag);
        self.tags[place] = mark;
    }

    /// Whether it is there, once.
    pub fn take(&mut self, tag: u32) -> bool {
        if self.tags.is_empty() {
            return false;
        }
        let (place, mark) = self.place(tag);
        let is_there = self.tags[place] == mark;
        if is_there {
            self.tags[place] = 0;
        }
        is_there
    }
}

impl Store {
    /// Clears away some of what has expired and of what is dead. It is called every now and
    /// then, so that memory comes back when nobody writes. Whether there is more to do.
    pub fn tend(&mut self, now: u64) -> bool {
        self.set_time(now);
        let is_more_due = self.remove_due(DUE_AT_ONCE * 16);
        let is_more_dead = self.is_mostly_dead() && self.compact();
        is_more_due || is_more_dead
    }

    /// Whether more than so many were due.
    fn remove_due(&mut self, most: usize) -> bool {
        for _ in 0..most {
            let Some(tag) = self.expiries.pop_due(self.now) else { return false };
            for place in self.index.with_tag(tag).collect::<Vec<_>>() {
                let header = self.segments.header(place);
                if header.is_expired(self.now) {
                    self.observed.changed(self.segments.key(place), Change::Expired);
                    self.figures.expired += 1;
                    self.drop_entry(tag, place, header);
                }
            }
        }
        true
    }

    /// Makes the store as small as its limit says.
    #[inline]
    pub(crate) fn make_room(&mut self) {
        if self.memory() > self.config.limit {
            self.shrink();
        }
    }

    /// Whether the limit is exceeded, and eviction may be unable to change that.
    #[inline]
    pub fn is_full(&self) -> bool {
        if self.config.policy.retains_persistent_keys() {
            self.live_memory() > self.config.limit
        } else {
            self.queues.are_all_keys && self.memory() > self.config.limit
        }
    }

    /// The same after removing what the policy allows, which may be more than at the last write.
    /// Commands that add data must then be refused.
    #[inline]
    pub fn stays_full(&mut self) -> bool {
        self.is_full() && {
            self.shrink();
            self.is_full()
        }
    }

    /// Memory without the unused parts of segments. Deleting a key therefore makes a full store
    /// writable at once, and the capacity does not depend on the progress of compaction.
    /// Heap fragmentation does not count, because the whole process causes it.
    pub fn live_memory(&self) -> usize {
        self.own_memory().saturating_sub(self.segments.unused())
    }

    /// The memory that is compared with the limit.
    pub fn used_memory(&self) -> usize {
        if self.config.policy.retains_persistent_keys() {
            self.live_memory()
        } else {
            self.memory()
        }
    }

    /// [`Store::shrink`] for the policies that can leave the store above its limit.
    fn shrink_volatile(&mut self) {
        if self.is_mostly_dead() {
            self.compact();
        }
        while self.is_full() && self.remove_due(DUE_AT_ONCE) {}
        while self.is_full() && self.config.policy == Policy::VolatileLru {
            let Some(tag) = self.expiries.first() else { break };
            let before = self.figures.evicted;
            for _ in 0..SAMPLED {
                if self.figures.evicted == before {
                    self.evict_least(Policy::VolatileLru);
                }
            }
            if self.figures.evicted == before {
                // Entries that expire are too rare to be found by sampling.
                let expires = |place: &Place| self.segments.header(*place).expires != 0;
                let Some(place) = self.index.with_tag(tag).find(expires) else { break };
                self.evict_entry(place, self.segments.header(place));
            }
        }
    }

    #[cold]
    fn shrink(&mut self) {
        if self.config.policy.retains_persistent_keys() {
            return self.shrink_volatile();
        }
        // Each round empties a segment; what stays of it is used once less.
        let segments = self.segments.count();
        let (rounds, mut fruitless) = (segments * 8 + 8, 0);
        for round in 0..rounds {
            if self.memory() <= self.config.limit || self.segments.count() == 0 {
                return;
            }
            if self.remove_due(DUE_AT_ONCE) || (self.is_mostly_dead() && self.compact()) {
                continue;
            }
            self.queues.are_all_keys |= fruitless > segments;
            if self.queues.are_all_keys {
                return;
            }
            let has_candidates = self.evict(round * 2 > rounds, fruitless > 0);
            fruitless = if has_candidates { 0 } else { fruitless + 1 };
        }
    }

    fn is_mostly_dead(&self) -> bool {
        let segments = self.segments.count();
        segments > 4 && self.segments.dead() * DEAD > segments * SEGMENT
    }

    /// Moves what lives out of a segment with more dead bytes than most, going on where it
    /// was last time. Whether there was one.
    fn compact(&mut self) -> bool {
        for _ in 0..=self.segments.count() {
            let (queue, order) = self.compacted;
            let Some(number) = self.segments.from(queue, order) else {
                let other = if queue == Queue::Main { Queue::Young } else { Queue::Main };
                self.compacted = (other, 0);
                self.segments.end_moving();
                continue;
            };
            let segment = self.segments.segment(number).expect("it is in a queue");
            self.compacted = (queue, segment.order + 1);
            if segment.dead * DEAD > SEGMENT {
                let taken = self.segments.take(number);
                self.empty(taken, |_| Fate::Moves);
                return true;
            }
        }
        false
    }

    /// Gives up some entries: those of the oldest segment that are not worth keeping, or those
    /// that are worth least, wherever they are. With `force`, the oldest segment goes as it is.
    /// Returns false if that segment had only job queues, which stay.
    fn evict(&mut self, force: bool, prefers_young: bool) -> bool {
        let policy = self.config.policy;
        if matches!(policy, Policy::Lru | Policy::Lfu) && !force {
            self.evict_least(policy);
            return true;
        }
        let young = self.segments.len(Queue::Young);
        let is_young = prefers_young && young > 0
            || young * YOUNG > self.segments.count()
            || self.segments.len(Queue::Main) == 0;
        let queue = if is_young { Queue::Young } else { Queue::Main };
        let Some(number) = self.segments.oldest(queue) else { return true };
        let taken = self.segments.take(number);
        self.empty(taken, |header| match (policy, queue) {
            _ if force || policy != Policy::Default => Fate::Goes,
            (_, Queue::Young) if header.uses > 0 => Fate::Stays { uses: 0 },
            (_, Queue::Young) => Fate::GoesYoung,
            _ if header.uses > 0 => Fate::Stays { uses: header.uses - 1 },
            _ => Fate::Goes,
        })
    }

    /// Evicts the entries of one segment that are worth less than most of a sample. They leave
    /// holes, which [`Store::compact`] makes into room.
    fn evict_least(&mut self, policy: Policy) {
        let now = self.used_now();
        let is_candidate = |store: &Self, place: Place, header: &Header| match policy {
            Policy::VolatileLru => header.expires != 0,
            _ => !store.is_queue(store.segments.key(place), header, store.segments.value(place)),
        };
        let mut worths = Vec::new();
        let mut segment = None;
        for _ in 0..SAMPLED {
            let random = self.random();
            segment = self.segments.any(random);
            let entries = segment.into_iter().flat_map(|number| self.segments.entries(number));
            let entries = entries.filter(|(place, header)| is_candidate(self, *place, header));
            worths.extend(entries.map(|(_, header)| policy.worth(&header, now)));
        }
        let (Some(number), false) = (segment, worths.is_empty()) else { return };
        let place = worths.len() * GIVEN_UP / 100;
        let least = *worths.select_nth_unstable(place).1;
        let entries = self.segments.entries(number);
        let is_victim = |(place, header): &(Place, Header)| {
            policy.worth(header, now) <= least && is_candidate(self, *place, header)
        };
        let victims: Vec<_> = entries.filter(is_victim).collect();
        let objects = self.object_bytes;
        for (place, header) in victims {
            if self.object_bytes < objects && self.memory() <= self.config.limit {
                return;
            }
            self.evict_entry(place, header);
        }
    }

    fn evict_entry(&mut self, place: Place, header: Header) {
        let key = self.segments.key(place);
        let tag = self.tag(key);
        self.observed.changed(key, Change::Evicted);
        self.count_eviction(header);
        self.drop_entry(tag, place, header);
    }

    fn count_eviction(&mut self, header: Header) {
        self.figures.evicted += 1;
        self.figures.evicted_without_ttl += u64::from(header.expires == 0);
    }

    /// Decides about each entry of a segment, which is given back. Returns whether it had another
    /// entry than job queues.
    fn empty(&mut self, taken: Taken, fate: impl Fn(&Header) -> Fate) -> bool {
        let (objects, mut has_candidates) = (self.object_bytes, false);
        for entry in taken.entries() {
            let tag = self.tag(entry.key);
            if entry.header.is_expired(self.now) {
                self.figures.expired += 1;
                self.drop_taken(tag, &entry, Change::Expired);
                continue;
            }
            // Few large values can be all that a segment leads to: no more go than have to.
            let is_enough =
                self.object_bytes < objects && self.memory() + SEGMENT <= self.config.limit;
            let is_queue = self.is_queue(entry.key, &entry.header, entry.value);
            has_candidates |= !is_queue;
            match if is_enough { Fate::Moves } else { fate(&entry.header) } {
                Fate::Goes | Fate::GoesYoung if is_queue => {
                    self.append_again(tag, &entry, Queue::Main, entry.header);
                }
                Fate::Moves => {
                    if !self.segments.can_move(entry.header.size(), taken.queue) {
                        self.segments.end_moving();
                        self.segments.move_from(&taken);
                    }
                    self.append_again(tag, &entry, Queue::Moved, entry.header);
                }
                Fate::Stays { uses } => {
                    let header = Header { uses, ..entry.header };
                    self.append_again(tag, &entry, Queue::Main, header);
                }
                Fate::Goes => self.evict_taken(tag, &entry),
                Fate::GoesYoung => {
                    self.ghosts.size_for(self.index.len());
                    self.ghosts.add(tag);
                    self.evict_taken(tag, &entry);
                }
            }
        }
        self.segments.give_back(taken);
        has_candidates
    }

    fn append_again(&mut self, tag: u32, entry: &Entry, queue: Queue, header: Header) {
        let place = self.segments.append(queue, &header, entry.key.name, [entry.value, &[]]);
        self.index.of_mut(header.database).replace(tag, entry.place, place);
    }

    fn evict_taken(&mut self, tag: u32, entry: &Entry) {
        self.count_eviction(entry.header);
        self.drop_taken(tag, entry, Change::Evicted);
    }

    fn drop_taken(&mut self, tag: u32, entry: &Entry, cause: Change) {
        if entry.header.form == Form::Object {
            self.drop_object(number(entry.value));
        }
        self.forget(tag, entry.place, entry.header);
        self.record_delete(entry.key);
        self.observed.changed(entry.key, cause);
    }
}

/// What becomes of an entry of a segment that is emptied.
enum Fate {
    /// To where it was, among others of its age.
    Moves,
    /// As if it were new.
    Stays {
        uses: u8,
    },
    Goes,
    /// It goes, and is known when it comes back.
    GoesYoung,
}
