//! Records the effects of a store, and encodes its contents as effects.

use super::codec::Encoder;
use super::edit::END;
use super::{CLEAR, DELETE, EDIT, EXPIRE, PUT, SPLICE, STRING};
use crate::item::{Form, Key};
use crate::object::Object;
use crate::observed::Observed;
use crate::segments::Place;
use crate::store::{Store, number};

impl Store {
    /// Records effects from now on.
    pub fn lead(&mut self) {
        self.effects = Some(Vec::new());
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

    fn encode(&self, place: Place, out: &mut Vec<u8>) {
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

    /// A copy of the long string at `place`, for [`Store::record_splice`].
    pub(crate) fn before_splice(&mut self, place: Place) -> Option<Vec<u8>> {
        self.effects.as_ref()?;
        let Object::Text(text) = self.object_at(place) else { return None };
        Some(text.bytes.clone())
    }

    /// Records the range in which a long string differs from its copy.
    pub(crate) fn record_splice(&mut self, key: Key, place: Place, before: Option<Vec<u8>>) {
        let object = &*self.objects[number(self.segments.value(place))];
        let (Some(before), Object::Text(text), Some(effects)) = (before, object, &mut self.effects)
        else {
            return;
        };
        let after = &text.bytes;
        let pairs = || before.iter().zip(after);
        let start = pairs().position(|(old, new)| old != new).unwrap_or_else(|| pairs().len());
        let end = match after.len() > before.len() {
            true => after.len(),
            false => pairs().rposition(|(old, new)| old != new).map_or(start, |last| last + 1),
        };
        let splice = Encoder(effects).code(SPLICE).key(key).size(start).bytes(&after[start..end]);
        splice.size(after.len());
    }

    pub(crate) fn object_at(&mut self, place: Place) -> &mut Object {
        &mut self.objects[number(self.segments.value(place))]
    }
}
