//! The sources of the loaded Lua scripts, which a resumed session may call by their hashes.

use std::collections::HashSet;

use bytes::Bytes;
use rung_resp::ScriptChange;

/// The primary's script cache bounds it.
#[derive(Default)]
pub struct Scripts {
    sources: HashSet<Bytes>,
    bytes: usize,
}

impl Scripts {
    pub fn apply(&mut self, changes: Vec<ScriptChange>) {
        for change in changes {
            match change {
                ScriptChange::Flushed => *self = Self::default(),
                ScriptChange::Loaded(source) => {
                    let length = source.len();
                    self.bytes += if self.sources.insert(source) { length } else { 0 };
                }
            }
        }
    }

    pub fn sources(&self) -> impl Iterator<Item = &Bytes> {
        self.sources.iter()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
