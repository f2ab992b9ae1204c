//! Reads the lines that are appended to a log, across rotations.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use rung_api::LogMatch;
use serde::{Deserialize, Serialize};

use crate::files::{CHUNK_BYTES, LogFiles, OpenFile, end_of_lines, read_range};
use crate::filter::Filter;

/// Enough to include the time of the first line.
const HEAD_BYTES: u64 = 40;

/// A position that can be stored. Inodes are reused, so it has the file's first bytes too.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cursor {
    head: Vec<u8>,
    inode: u64,
    offset: u64,
}

impl Cursor {
    fn at(open: &OpenFile, offset: u64) -> io::Result<Self> {
        let head = read_range(&open.file, 0, offset.min(HEAD_BYTES))?;
        Ok(Self { head, inode: open.inode, offset })
    }
}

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

    /// Continues at `cursor`, or else at the first file that may have lines from `since_ms` on.
    /// Also returns whether unread files may have been deleted.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub fn resume(
        log: LogFiles,
        cursor: Option<&Cursor>,
        since_ms: u64,
    ) -> io::Result<(Self, bool)> {
        let mut position = None;
        for open in log.open()? {
            if let Some(cursor) =
                cursor.filter(|it| Cursor::at(&open, it.offset).is_ok_and(|own| own == **it))
            {
                return Ok((Self::new(log, Some((open, cursor.offset))), false));
            }
            let modified_s = u64::try_from(open.file.metadata()?.mtime()).unwrap_or(0);
            // File times are coarser than those of lines.
            let is_old = cursor.is_none() && modified_s + 2 < since_ms / 1000;
            let offset = if is_old { end_of_lines(&open.file)? } else { 0 };
            position = Some((open, offset));
            if is_old {
                break;
            }
        }
        let mut has_skipped = cursor.is_some();
        if let Some((oldest, 0)) = &position
            && oldest.position + 1 == log.paths.len()
        {
            let start =
                read_range(&oldest.file, 0, oldest.file.metadata()?.len().min(CHUNK_BYTES as u64))?;
            let first = start.split(|byte| *byte == b'\n').find_map(|line| log.time_of(line));
            has_skipped |= first.is_some_and(|at_ms| at_ms > since_ms);
        }
        Ok((Self::new(log, position), has_skipped))
    }

    /// The position after the lines that were returned.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn cursor(&self) -> io::Result<Option<Cursor>> {
        self.position.as_ref().map(|(open, offset)| Cursor::at(open, *offset)).transpose()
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
