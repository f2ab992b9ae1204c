//! A log as a list of rotated files.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use rung_api::LogMatch;
use rung_proto::InstanceId;

use crate::access;
use crate::filter::Filter;

/// Larger than any line that a node writes.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;

/// A line of an app's output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputLine {
    pub at_ms: u64,
    pub instance: Option<InstanceId>,
    pub text: String,
}

/// How the lines of a log are written.
#[derive(Clone, Copy, Debug)]
pub enum Format {
    /// The output of an app, with its parser.
    Output(fn(&[u8]) -> Option<OutputLine>),
    /// The JSON of a load balancer.
    Access,
}

/// The files of one log. None of them needs to exist.
#[derive(Clone, Debug)]
pub struct LogFiles {
    pub node: String,
    /// The app or role that writes it.
    pub source: String,
    /// The current file, then every name that rotation uses, from newest to oldest.
    pub paths: Vec<PathBuf>,
    pub format: Format,
}

pub(crate) struct OpenFile {
    pub file: File,
    pub inode: u64,
    /// The index in [`LogFiles::paths`] at which it was found.
    pub position: usize,
}

impl LogFiles {
    /// Opens the files, the newest first. Rotation moves files in the same direction, so a
    /// concurrent rotation can repeat a file, which is detected here, but cannot hide one.
    pub(crate) fn open(&self) -> io::Result<Vec<OpenFile>> {
        let mut files: Vec<OpenFile> = Vec::new();
        for (position, path) in self.paths.iter().enumerate() {
            let file = match File::open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let inode = file.metadata()?.ino();
            match files.iter_mut().find(|known| known.inode == inode) {
                Some(known) => known.position = position,
                None => files.push(OpenFile { file, inode, position }),
            }
        }
        Ok(files)
    }

    /// The time of a line; `None` if it is damaged.
    pub(crate) fn time_of(&self, line: &[u8]) -> Option<u64> {
        match self.format {
            Format::Output(parse) => parse(line).map(|line| line.at_ms),
            Format::Access => access::time_of(line),
        }
    }

    /// Parses a line, without its newline, and returns it if it matches.
    pub fn matching(&self, line: &[u8], filter: &Filter) -> Option<LogMatch> {
        let (at_ms, instance, line, request) = match self.format {
            Format::Output(parse) => {
                let line = parse(line)?;
                (line.at_ms, line.instance, line.text, None)
            }
            Format::Access => {
                let (request, instance) = access::parse(line, filter)?;
                // The pattern sees only the masked text, or it could be used to guess secrets.
                (access::time_of(line)?, instance, access::render(&request), Some(request))
            }
        };
        (filter.accepts_time(at_ms) && filter.accepts_text(&line)).then(|| LogMatch {
            at_ms,
            node: self.node.clone(),
            source: self.source.clone(),
            instance,
            line,
            request: request.map(Box::new),
        })
    }
}

/// Reads the bytes from `start` to `end`.
pub(crate) fn read_range(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}

/// The offset after the last complete line. The writer may be in the middle of the next one.
pub(crate) fn end_of_lines(file: &File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(CHUNK_BYTES as u64);
    let newline = memchr::memrchr(b'\n', &read_range(file, start, length)?);
    Ok(newline.map_or(start, |at| start + at as u64 + 1))
}
