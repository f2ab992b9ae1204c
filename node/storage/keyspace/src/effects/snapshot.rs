//! A snapshot that is taken in pieces, between which the store changes.
//!
//! A replica that loads it has only the keys before the scan cursor. A rename is logged without
//! the value, so it can move a key that the replica lacks into the part that was already scanned.

use std::collections::BTreeSet;

use crate::item::Key;
use crate::observed::OwnKey;
use crate::store::Store;

#[derive(Default)]
pub(crate) struct Snapshot {
    cursor: u32,
    /// Renamed keys before the cursor that the replica lacks. The next piece includes them.
    missing: BTreeSet<OwnKey>,
    /// Renamed keys beyond the cursor that the replica has. Without this set, a key that is renamed
    /// back and forth would be in every piece.
    loaded: BTreeSet<OwnKey>,
}

impl Store {
    /// Whether the next piece continues a snapshot.
    pub fn is_in_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Appends the piece that follows the effects so far, of about `bytes`. Returns whether it
    /// completes the snapshot.
    pub fn next_piece(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        let mut snapshot = self.snapshot.take().unwrap_or_default();
        let next = self.snapshot(snapshot.cursor, out.len() + bytes, out);
        for (database, name) in std::mem::take(&mut snapshot.missing) {
            if let Some(place) = self.place_of(Key::new(database, &name)) {
                self.encode(place, out);
            }
        }
        self.snapshot = next.map(|cursor| Snapshot { cursor, ..snapshot });
        next.is_none()
    }

    pub(super) fn rename_in_snapshot(&mut self, from: Key, to: Key) {
        let tags = [from, to].map(|key| self.tag(key));
        let Some(Snapshot { cursor, missing, loaded }) = &mut self.snapshot else { return };
        let [is_from_scanned, is_to_scanned] = tags.map(|tag| tag < *cursor);
        let [from, to]: [OwnKey; 2] = [from, to].map(|key| (key.database, key.name.into()));
        let is_loaded = if is_from_scanned { !missing.remove(&from) } else { loaded.remove(&from) };
        match (is_to_scanned, is_loaded) {
            (true, true) => missing.remove(&to),
            (true, false) => missing.insert(to),
            (false, true) => loaded.insert(to),
            (false, false) => loaded.remove(&to),
        };
    }
}
