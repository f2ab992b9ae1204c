//! Searches a log backwards.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::time::Instant;

use crate::files::{CHUNK_BYTES, LogFiles, end_of_lines, read_range};
use crate::filter::Filter;
use crate::follow::Follower;
use crate::newest::Newest;

/// Threads and processes write their lines in batches, so a file is ordered only to within this.
const DISORDER_MS: u64 = 10_000;

/// How much of the requested time range a search has covered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// All of it, or enough to fill the result.
    Complete,
    /// Lines before this time have been deleted, or will be at the next rotation.
    RotatedBefore(u64),
    /// The deadline passed before lines older than this were read.
    TimedOutBefore(u64),
}

/// Adds the matching lines of a log to `found`. The follower continues after the last of them.
///
/// # Errors
/// When a file cannot be read. `found` then has the lines up to that point.
pub fn search(
    log: &LogFiles,
    filter: &Filter,
    found: &mut Newest,
    deadline: Instant,
) -> io::Result<(Coverage, Follower)> {
    let files = log.open()?;
    let ends = files.iter().map(|it| end_of_lines(&it.file)).collect::<io::Result<Vec<_>>>()?;
    let mut scan = Scan { log, filter, found, deadline, reached_ms: None };
    let mut stopped = None;
    for (open, end) in files.iter().zip(&ends) {
        stopped = scan.file(&open.file, *end)?.break_value();
        if stopped.is_some() {
            break;
        }
    }
    let is_rotated = files.last().is_some_and(|it| it.position + 1 == log.paths.len());
    let coverage = stopped.unwrap_or(match scan.reached_ms {
        Some(oldest_ms) if is_rotated && oldest_ms >= scan.floor_ms() => {
            Coverage::RotatedBefore(oldest_ms)
        }
        _ => Coverage::Complete,
    });
    Ok((coverage, Follower::new(log.clone(), files.into_iter().zip(ends).next())))
}

struct Scan<'a> {
    log: &'a LogFiles,
    filter: &'a Filter,
    found: &'a mut Newest,
    deadline: Instant,
    /// The time of the line that was read last.
    reached_ms: Option<u64>,
}

impl Scan<'_> {
    /// Lines before this time cannot be part of the result.
    fn floor_ms(&self) -> u64 {
        self.filter.since_ms.max(self.found.dropped_ms().map_or(0, |ms| ms.saturating_add(1)))
    }

    /// Reads the lines before the offset `end`, the last one first.
    fn file(&mut self, file: &File, mut end: u64) -> io::Result<ControlFlow<Coverage>> {
        while end > 0 {
            let start = end.saturating_sub(CHUNK_BYTES as u64);
            let chunk = read_range(file, start, end)?;
            // The first line may begin in the previous chunk. If it fills this one, it is damaged.
            let partial = memchr::memchr(b'\n', &chunk).map(|at| at + 1);
            let partial = partial.filter(|length| start > 0 && *length < chunk.len()).unwrap_or(0);
            let lines = &chunk[partial..];
            let mut line_end = lines.len();
            for line_start in memchr::memrchr_iter(b'\n', lines).map(|at| at + 1).chain([0]) {
                if let Some(coverage) = self.line(&lines[line_start..line_end]) {
                    return Ok(ControlFlow::Break(coverage));
                }
                line_end = line_start.saturating_sub(1);
            }
            end = start + partial as u64;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the outcome if the search ends at this line.
    fn line(&mut self, line: &[u8]) -> Option<Coverage> {
        let at_ms = self.log.time_of(line)?;
        self.reached_ms = Some(at_ms);
        let floor_ms = self.floor_ms();
        if at_ms < floor_ms {
            return (at_ms.saturating_add(DISORDER_MS) < floor_ms).then_some(Coverage::Complete);
        }
        if Instant::now() >= self.deadline {
            return Some(Coverage::TimedOutBefore(at_ms.saturating_add(1)));
        }
        if self.filter.accepts_time(at_ms)
            && let Some(line) = self.log.matching(line, self.filter)
        {
            self.found.push_front(line);
        }
        None
    }
}
