//! Records the effects of a store, and encodes its contents as effects.

use super::codec::Encoder;
use super::edit::END;
use super::{CLEAR, DELETE, EDIT, EXPIRE, EXTEND, PUT, RENAME, SPLICE, STRING};
use crate::item::{Form, Key};
use crate::object::Object;
use crate::observed::Observed;
use crate::segments::Place;
use crate::store::{Store, number};

impl Store {
    /// Records effects from now on.
    pub fn lead(&mut self) {
        (self.effects, self.snapshot) = (Some(Vec::new()), None);
    }

    /// Makes a change whose effect the caller records. Eviction is deferred, because its effects
    /// would be lost.
    pub(crate) fn unrecorded(&mut self, change: impl FnOnce(&mut Self)) {
        let effects = self.effects.take();
        let limit = std::mem::replace(&mut self.config.limit, usize::MAX);
        change(self);
        (self.effects, self.config.limit) = (effects, limit);
    }

    /// Prepares the store for [`Store::apply`]. Its clock stops, because keys expire only through
    /// the effects of the leader.
    pub fn follow(&mut self) {
        (self.effects, self.observed, self.now) = (None, Observed::default(), 0);
        self.config.limit = usize::MAX;
    }

    /// The size of the effects that have not been taken.
    #[inline]
    pub fn effect_bytes(&self) -> usize {
        self.effects.as_ref().map_or(0, Vec::len)
    }

    /// The effects since the last call.
    pub fn take_effects(&mut self) -> Vec<u8> {
        self.effects.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Appends effects that recreate keys, from a scan cursor on, until `out` has `max_bytes`.
    /// Returns the next cursor. Expired keys are included until their deletion is recorded.
    pub fn snapshot(&self, mut from: u32, max_bytes: usize, out: &mut Vec<u8>) -> Option<u32> {
        loop {
            let (places, next) = self.index.scan(None, from, 0);
            let tagged =
                places.into_iter().map(|place| (self.tag(self.segments.key(place)), place));
            let mut tagged: Vec<(u32, Place)> = tagged.collect();
            tagged.sort_unstable_by_key(|(tag, _)| *tag);
            for same_tag in tagged.chunk_by(|left, right| left.0 == right.0) {
                same_tag.iter().for_each(|(_, place)| self.encode(*place, out));
                if out.len() >= max_bytes {
                    return same_tag[0].0.checked_add(1);
                }
            }
            from = next?;
        }
    }

    pub(super) fn encode(&self, place: Place, out: &mut Vec<u8>) {
        let (header, value) = (self.segments.header(place), self.segments.value(place));
        let put = Encoder(out).code(PUT).key(self.segments.key(place)).number(header.expires);
        match header.form {
            Form::Text => _ = put.code(STRING).number(0).bytes(value),
            Form::Flagged => _ = put.code(STRING).size(number(value)).bytes(&value[4..]),
            Form::Object => self.objects[number(value)].encode(put.0),
        }
    }

    /// Records the whole value and the expiry of a key.
    #[inline]
    pub(crate) fn record_put(&mut self, key: Key) {
        let Some(mut effects) = self.effects.take() else { return };
        let place = self.place_of(key);
        if let Some(place) = place {
            self.encode(place, &mut effects);
        }
        self.effects = Some(effects);
    }

    #[inline]
    pub(crate) fn record_delete(&mut self, key: Key) {
        if let Some(effects) = &mut self.effects {
            Encoder(effects).code(DELETE).key(key);
        }
    }

    #[inline]
    pub(crate) fn record_delete_at(&mut self, place: Place) {
        if let Some(effects) = &mut self.effects {
            Encoder(effects).code(DELETE).key(self.segments.key(place));
        }
    }

    pub(crate) fn record_expiry(&mut self, key: Key, expires: u64) {
        if let Some(effects) = &mut self.effects {
            Encoder(effects).code(EXPIRE).key(key).number(expires);
        }
    }

    /// Continues the effects of the store that this empty one replaces.
    pub(crate) fn record_clear(&mut self, earlier: Option<Vec<u8>>) {
        self.effects = earlier;
        if let Some(effects) = &mut self.effects {
            effects.push(CLEAR);
        }
    }

    /// Makes the collection at `place` record its edits until [`Store::record_edits`].
    #[inline]
    pub(crate) fn begin_edits(&mut self, place: Place) {
        if self.effects.is_some()
            && let Some(edits) = self.object_at(place).edits_mut()
        {
            edits.log = Some(Box::default());
        }
    }

    #[inline]
    pub(crate) fn record_edits(&mut self, key: Key, place: Place) {
        if self.effects.is_none() {
            return;
        }
        let log = self.object_at(place).edits_mut().and_then(|edits| edits.log.take());
        match (log, &mut self.effects) {
            (Some(log), _) if log.is_empty() => {}
            (Some(log), Some(effects)) => {
                Encoder(effects).code(EDIT).key(key).0.extend_from_slice(&log);
                effects.push(END);
            }
            // The collection was replaced as a whole.
            _ => self.record_put(key),
        }
    }

    pub(crate) fn record_rename(&mut self, from: Key, to: Key) {
        let Some(effects) = &mut self.effects else { return };
        Encoder(effects).code(RENAME).key(from).key(to);
        self.rename_in_snapshot(from, to);
    }

    /// Records [`Store::write_text`] on a string of this length, or on a missing key.
    pub(crate) fn record_writes(
        &mut self,
        key: Key,
        length: Option<usize>,
        writes: &[(usize, impl AsRef<[u8]>)],
    ) {
        let Some(effects) = &mut self.effects else { return };
        // Each effect repeats the key, so many of them can be larger than the whole string.
        let ends = writes.iter().map(|(start, bytes)| start + bytes.as_ref().len());
        let overhead = writes.len().saturating_sub(1) * (key.name.len() + 8);
        if overhead > ends.fold(length.unwrap_or(0), usize::max) {
            return self.record_put(key);
        }
        if length.is_none() {
            Encoder(effects).code(PUT).key(key).number(0).code(STRING).number(0).bytes(&[]);
        }
        let mut length = length.unwrap_or(0);
        for (start, bytes) in writes.iter().map(|(start, bytes)| (*start, bytes.as_ref())) {
            if start > length {
                Encoder(effects).code(EXTEND).key(key).size(start);
            }
            length = length.max(start + bytes.len());
            Encoder(effects).code(SPLICE).key(key).size(start).bytes(bytes).size(length);
        }
    }

    pub(crate) fn object_at(&mut self, place: Place) -> &mut Object {
        &mut self.objects[number(self.segments.value(place))]
    }
}
