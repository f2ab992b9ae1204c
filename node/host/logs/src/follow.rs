//! Reads the lines that are appended to a log, across rotations.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use rung_api::LogMatch;

use crate::files::{CHUNK_BYTES, LogFiles, OpenFile, read_range};
use crate::filter::Filter;

/// A position in a log.
pub struct Follower {
    log: LogFiles,
    /// The file and the offset of its next line; `None` until the log has a file.
    position: Option<(OpenFile, u64)>,
}

/// The result of one poll.
#[derive(Debug, Default)]
pub struct Followed {
    pub lines: Vec<LogMatch>,
    /// The position has advanced, so another poll may find more at once.
    pub has_advanced: bool,
    /// Files may have been deleted before they were read.
    pub has_skipped: bool,
}

impl Follower {
    pub(crate) fn new(log: LogFiles, position: Option<(OpenFile, u64)>) -> Self {
        Self { log, position }
    }

    /// Reads up to one chunk of new lines.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn poll(&mut self, filter: &Filter) -> io::Result<Followed> {
        // Checked before reading: a file that has been rotated does not grow any more.
        let current = self.log.paths.first().and_then(|path| fs::metadata(path).ok());
        let followed = self.read(filter)?;
        let inode = self.position.as_ref().map(|(open, _)| open.inode);
        if followed.has_advanced || current.is_none_or(|it| Some(it.ino()) == inode) {
            return Ok(followed);
        }
        let mut newer = self.log.open()?;
        let own = newer.iter().position(|open| Some(open.inode) == inode);
        newer.truncate(own.unwrap_or(newer.len()));
        let Some(next) = newer.pop() else { return Ok(followed) };
        self.position = Some((next, 0));
        let has_skipped = inode.is_some() && own.is_none();
        Ok(Followed { lines: Vec::new(), has_advanced: true, has_skipped })
    }

    fn read(&mut self, filter: &Filter) -> io::Result<Followed> {
        let Some((open, offset)) = &mut self.position else { return Ok(Followed::default()) };
        let length = open.file.metadata()?.len();
        if length < *offset {
            // An operator has truncated the file.
            *offset = 0;
        }
        let chunk = read_range(&open.file, *offset, length.min(*offset + CHUNK_BYTES as u64))?;
        let complete = match memchr::memrchr(b'\n', &chunk) {
            Some(at) => at + 1,
            None if chunk.len() == CHUNK_BYTES => CHUNK_BYTES,
            None => 0,
        };
        *offset += complete as u64;
        let lines = chunk[..complete].split(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| self.log.matching(line, filter)).collect();
        Ok(Followed { lines, has_advanced: complete > 0, has_skipped: false })
    }
}
