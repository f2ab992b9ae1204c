//! A bounded collection of the newest lines, from any number of sources.

use std::collections::BTreeMap;

use rung_api::LogMatch;

/// The time of a line, and its rank among the lines of the same millisecond.
type Key = (u64, i64);

/// Retains the newest lines, up to a number and a total size.
#[derive(Debug)]
pub struct Newest {
    lines: BTreeMap<Key, LogMatch>,
    added: i64,
    bytes: usize,
    max_lines: usize,
    max_bytes: usize,
    /// The newest line that was dropped. Older ones are rejected, so that there is no hole.
    dropped: Option<Key>,
}

impl Newest {
    pub fn new(max_lines: usize, max_bytes: usize) -> Self {
        Self { lines: BTreeMap::new(), added: 0, bytes: 0, max_lines, max_bytes, dropped: None }
    }

    /// Adds a line after the others of the same millisecond.
    pub fn push(&mut self, line: LogMatch) {
        self.added += 1;
        self.insert((line.at_ms, self.added), line);
    }

    /// Adds a line before the others of the same millisecond.
    pub(crate) fn push_front(&mut self, line: LogMatch) {
        self.added += 1;
        self.insert((line.at_ms, -self.added), line);
    }

    fn insert(&mut self, key: Key, line: LogMatch) {
        if self.dropped.is_some_and(|dropped| key < dropped) {
            return;
        }
        self.bytes += size(&line);
        self.lines.insert(key, line);
        while self.lines.len() > self.max_lines || self.bytes > self.max_bytes {
            let Some((key, oldest)) = self.lines.pop_first() else { return };
            self.bytes -= size(&oldest);
            self.dropped = Some(key);
        }
    }

    /// The time of the newest line that did not fit.
    pub fn dropped_ms(&self) -> Option<u64> {
        self.dropped.map(|(at_ms, _)| at_ms)
    }

    /// The lines, the oldest first.
    pub fn into_lines(self) -> Vec<LogMatch> {
        self.lines.into_values().collect()
    }
}

/// The approximate size in memory. The fields of a request repeat its text.
fn size(line: &LogMatch) -> usize {
    let request = line.request.as_deref().map_or(0, |it| size_of_val(it) + line.line.len());
    size_of::<LogMatch>() + line.node.len() + line.source.len() + line.line.len() + request
}
