//! Reads the new lines of all logs of a drain.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::{Duration, Instant};

use rung_api::LogMatch;
use rung_logs::{Cursor, Filter, Follower, LogFiles};
use serde::{Deserialize, Serialize};

/// Of text. Encoded, a batch stays far below the 4 MB that most receivers accept.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// What a record takes besides its text.
const RECORD_BYTES: usize = 64;
const MAX_READ_TIME: Duration = Duration::from_millis(200);

/// The stored position of a drain.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// Distinguishes the drain from an earlier one of its name.
    pub since_ms: u64,
    /// By the path of the log's current file.
    pub cursors: BTreeMap<String, Cursor>,
}

#[derive(Default)]
pub(crate) struct Read {
    pub lines: Vec<LogMatch>,
    pub has_more: bool,
    /// Files were deleted before they were read.
    pub has_skipped: bool,
}

pub(crate) struct Reader {
    /// In the order of their turns, so that a busy log delays no other.
    followers: VecDeque<(String, Follower)>,
    filter: Filter,
    /// After the lines that were returned.
    pub position: Position,
}

impl Reader {
    pub fn new(position: Position, filter: Filter) -> Self {
        Self { followers: VecDeque::new(), filter, position }
    }

    /// Blocks. After an error, the reader must be replaced.
    pub fn read(&mut self, logs: Vec<LogFiles>) -> io::Result<Read> {
        let mut read = Read { has_skipped: self.follow(logs)?, ..Read::default() };
        let (started, mut bytes, mut unchanged) = (Instant::now(), 0, 0);
        while unchanged < self.followers.len() && !read.has_more {
            let (path, follower) = &mut self.followers[0];
            let followed = follower.poll(&self.filter)?;
            unchanged = if followed.has_advanced { 0 } else { unchanged + 1 };
            if followed.has_advanced {
                self.position.cursors.extend(follower.cursor()?.map(|it| (path.clone(), it)));
            }
            self.followers.rotate_left(1);
            bytes += followed.lines.iter().map(|it| it.line.len() + RECORD_BYTES).sum::<usize>();
            read.has_skipped |= followed.has_skipped;
            read.lines.extend(followed.lines);
            read.has_more = bytes >= MAX_BATCH_BYTES || started.elapsed() > MAX_READ_TIME;
        }
        Ok(read)
    }

    /// Follows exactly these logs. Returns whether the file of a cursor is gone.
    fn follow(&mut self, logs: Vec<LogFiles>) -> io::Result<bool> {
        let logs =
            logs.into_iter().filter_map(|it| Some((it.paths.first()?.display().to_string(), it)));
        let (mut logs, mut has_skipped) = (BTreeMap::from_iter(logs), false);
        self.position.cursors.retain(|path, _| logs.contains_key(path));
        self.followers.retain(|(path, _)| logs.remove(path).is_some());
        for (path, log) in logs {
            let (follower, is_gone) =
                Follower::resume(log, self.position.cursors.get(&path), self.position.since_ms)?;
            has_skipped |= is_gone;
            self.followers.push_back((path, follower));
        }
        Ok(has_skipped)
    }
}
