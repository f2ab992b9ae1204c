//! The files by which PostgreSQL knows timelines.

use std::cmp::Ordering;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use rung_system::durable;

use crate::Problem;
use crate::server::home::Home;

pub(crate) const WAL: &str = "pg_wal";
/// The size of a segment, and of a page in it. The tenth page's header, for one, has its place
/// in the log at `ADDRESS`.
pub(crate) const SEGMENT: u64 = 16 << 20;
pub(crate) const PAGE: usize = 8 << 10;
const ADDRESS: usize = 8;

impl Home {
    /// The newest timeline that the copy has a part of.
    pub(crate) fn timeline(&self) -> Result<u32, Problem> {
        let path = self.data().join(WAL);
        let entries = fs::read_dir(&path).map_err(|error| Problem::io(path.display(), error))?;
        let segments = entries.flatten().filter_map(|it| segment(it.file_name().to_str()?));
        segments.max().ok_or_else(|| Problem::Damaged(format!("{} is empty", path.display())))
    }

    /// Removes the first segment of the newest timeline if it breaks off before that begins.
    ///
    /// A copy gets the segment in which another primary took over anew, from its start. If it
    /// is killed before it has the place where the timeline begins, the file lacks what the
    /// former timeline's has. PostgreSQL prefers it all the same, and does not start.
    pub(crate) fn drop_broken_segment(&self) -> Result<(), Problem> {
        let wal = self.data().join(WAL);
        // What comes from an archive has none at first.
        let Ok(newest) = self.timeline() else { return Ok(()) };
        let history = fs::read_to_string(self.data().join(history_name(newest)));
        let Some(&(former, fork)) = places(&history.unwrap_or_default()).last() else {
            return Ok(());
        };
        let (begun, whole) = (segment_name(newest, fork), segment_name(former, fork));
        let is_last = !wal.join(segment_name(newest, fork + SEGMENT)).exists();
        let breaks_off = || breaks_off(&wal.join(&begun), &wal.join(whole), fork);
        let dropped = || -> io::Result<()> {
            if is_last && breaks_off()? {
                tracing::info!(role = "db", file = begun, "removing an incomplete WAL segment");
                fs::remove_file(wal.join(&begun))?;
                File::open(&wal)?.sync_all()?;
            }
            Ok(())
        };
        dropped().map_err(|error| Problem::io(wal.display(), error))
    }

    /// Lets `pg_receivewal` resume an archive on this primary, which is on `timeline`.
    pub(crate) fn align_archive(&self, timeline: u32, archive: &Path) -> io::Result<()> {
        match fs::read_to_string(self.data().join(history_name(timeline))) {
            // The first timeline has no history.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            history => set_aside_diverged(archive, &places(&history?)),
        }
    }

    /// Gives the numbers between two timelines to others, so that the server takes the next
    /// one.
    pub(crate) fn take_timelines(&self, from: u32, to: u32) -> Result<(), Problem> {
        #[cfg(any(debug_assertions, feature = "simulation"))]
        if crate::server::mistakes::makes(self, crate::server::mistakes::Mistake::TakesAnyTimeline)
        {
            return Ok(());
        }
        for timeline in from + 1..to {
            let name = history_name(timeline);
            if !self.data().join(&name).exists() {
                self.put(&name, "# taken\n")?;
            }
        }
        Ok(())
    }

    /// Where the timeline began on which this copy was promoted. Its history gets the lines
    /// that `right` gives for that place: the server also names timelines that it has heard of
    /// and never reached.
    pub(crate) fn correct_history(
        &self,
        timeline: u32,
        right: impl FnOnce(u64) -> String,
    ) -> Result<u64, Problem> {
        let name = history_name(timeline);
        let path = self.data().join(&name);
        let text = fs::read_to_string(&path).map_err(|error| Problem::io(path.display(), error))?;
        let lines = places(&text);
        let Some((_, fork)) = lines.last() else {
            return Err(Problem::Damaged(format!("{} has no timeline entries", path.display())));
        };
        let right = right(*fork);
        if places(&right) != lines {
            self.put(&name, &right)?;
        }
        Ok(*fork)
    }
}

/// `pg_receivewal` resumes behind the last complete segment, and a server refuses a position beyond
/// the fork. So the segment with the fork becomes partial, and later ones get a name that it ignores.
fn set_aside_diverged(archive: &Path, forks: &[(u32, u64)]) -> io::Result<()> {
    let files: Vec<_> = fs::read_dir(archive)?.collect::<io::Result<_>>()?;
    let files: Vec<_> = files.iter().filter_map(|it| it.file_name().into_string().ok()).collect();
    let newest = files.iter().filter_map(|file| segment(file)).max();
    for file in files {
        let name = file.strip_suffix(".partial").unwrap_or(&file);
        let left = forks.iter().find(|(timeline, _)| segment(name) == Some(*timeline));
        let Some(&(timeline, fork)) = left else { continue };
        // It cannot resume exactly at the end of a timeline either, so a fork between two segments
        // makes the first one partial.
        let last = if newest == Some(timeline) { fork.saturating_sub(1) } else { fork };
        let suffix = match name.cmp(&segment_name(timeline, last)) {
            Ordering::Less => continue,
            Ordering::Equal => "partial",
            Ordering::Greater => "diverged",
        };
        fs::rename(archive.join(&file), archive.join(format!("{name}.{suffix}")))?;
    }
    durable::sync_dir(archive)
}

/// Whether a segment lacks something before `fork` that the former timeline's segment has.
fn breaks_off(begun: &Path, whole: &Path, fork: u64) -> io::Result<bool> {
    let (Some(mut begun), Some(mut whole)) = (open(begun)?, open(whole)?) else {
        return Ok(false);
    };
    let (mut one, mut other) = ([0; PAGE], [0; PAGE]);
    let mut at = fork - fork % SEGMENT;
    while at < fork {
        begun.read_exact(&mut one)?;
        whole.read_exact(&mut other)?;
        let length = usize::try_from(fork - at).map_or(PAGE, |left| left.min(PAGE));
        if one[..length] != other[..length] {
            return Ok(other[ADDRESS..].starts_with(&at.to_ne_bytes()));
        }
        at += PAGE as u64;
    }
    Ok(false)
}

fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

/// The name of the segment that has a place of the log.
fn segment_name(timeline: u32, position: u64) -> String {
    let number = position / SEGMENT;
    let in_each = (1 << 32) / SEGMENT;
    format!("{timeline:08X}{:08X}{:08X}", number / in_each, number % in_each)
}

/// The file that has a position in the history of `timeline`, which left earlier timelines at
/// `forks`. The segment with a fork belongs to the later timeline.
pub(crate) fn segment_in_history(timeline: u32, forks: &[(u32, u64)], position: u64) -> String {
    let earlier = forks.iter().find(|(_, fork)| position / SEGMENT < fork / SEGMENT);
    segment_name(earlier.map_or(timeline, |(earlier, _)| *earlier), position)
}

pub(crate) fn history_name(timeline: u32) -> String {
    format!("{WAL}/{timeline:08X}.history")
}

/// The timeline of a segment, from its file's name.
fn segment(name: &str) -> Option<u32> {
    let is_segment = name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_segment.then(|| u32::from_str_radix(&name[..8], 16).ok()).flatten()
}

/// What a history file says: where each timeline was left.
pub(crate) fn places(text: &str) -> Vec<(u32, u64)> {
    let place = |line: &str| {
        let mut words = line.split_whitespace();
        let timeline = words.next()?.parse().ok()?;
        let (high, low) = words.next()?.split_once('/')?;
        let number = |word| u64::from_str_radix(word, 16).ok();
        Some((timeline, number(high)? << 32 | number(low)?))
    };
    text.lines().filter_map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_resumes_at_the_fork() {
        let archive = tempfile::tempdir().unwrap();
        let name = |timeline, number, suffix| segment_name(timeline, number * SEGMENT) + suffix;
        for file in [name(1, 3, ""), name(1, 4, ""), name(1, 5, ".partial"), name(2, 4, "")] {
            fs::write(archive.path().join(file), "").unwrap();
        }
        for _ in 0..2 {
            set_aside_diverged(archive.path(), &[(1, 4 * SEGMENT + 160)]).unwrap();
            let files = fs::read_dir(archive.path()).unwrap().flatten();
            let mut files: Vec<_> = files.map(|it| it.file_name().into_string().unwrap()).collect();
            files.sort();
            let expected =
                [name(1, 3, ""), name(1, 4, ".partial"), name(1, 5, ".diverged"), name(2, 4, "")];
            assert_eq!(files, expected);
        }
    }

    #[test]
    fn an_archive_resumes_before_a_fork_between_two_segments() {
        let archive = tempfile::tempdir().unwrap();
        let path = |timeline, number| archive.path().join(segment_name(timeline, number * SEGMENT));
        let stays_complete = || {
            fs::write(path(1, 3), "").unwrap();
            set_aside_diverged(archive.path(), &[(1, 4 * SEGMENT)]).unwrap();
            path(1, 3).exists()
        };
        assert!(!stays_complete() && path(1, 3).with_extension("partial").exists());
        fs::write(path(2, 4), "").unwrap();
        assert!(stays_complete(), "the archive is past the fork");
    }

    #[test]
    fn the_segment_with_a_fork_belongs_to_the_later_timeline() {
        let forks = [(1, 2 * SEGMENT + 9), (2, 2 * SEGMENT + 99), (4, 3 * SEGMENT)];
        for (number, timeline) in [(1, 1), (2, 4), (3, 5), (4, 5)] {
            let position = number * SEGMENT;
            assert_eq!(segment_in_history(5, &forks, position), segment_name(timeline, position));
        }
    }

    /// A segment whose pages are whole until `end`; then come those of an older one.
    fn segment_until(end: usize) -> Vec<u8> {
        let page = |at: usize| {
            let base = if at < end { 0x1_0400_0000 } else { 0x1_0000_0000_u64 };
            let mut page = vec![7; PAGE];
            page[ADDRESS..ADDRESS + 8].copy_from_slice(&(base + at as u64).to_ne_bytes());
            page
        };
        (0..40 * PAGE).step_by(PAGE).flat_map(page).collect()
    }

    #[test]
    fn a_segment_that_breaks_off_before_its_timeline_begins_is_dropped() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().to_owned());
        let wal = home.data().join(WAL);
        fs::create_dir_all(&wal).unwrap();
        home.drop_broken_segment().unwrap();
        let (old, new) =
            (wal.join("000000020000000100000004"), wal.join("000000030000000100000004"));
        let fork = 20 * PAGE + 100;
        fs::write(wal.join("00000003.history"), format!("2\t1/{:X}\tx\n", 0x400_0000 + fork))
            .unwrap();
        // What each has, and whether the new one stays.
        let whole = 40 * PAGE;
        for (has, got, stays) in [
            (whole, whole, true),
            (whole, 16 * PAGE, false),
            (whole, 20 * PAGE, false),
            (16 * PAGE, whole, true),
            (21 * PAGE, whole, true),
        ] {
            fs::write(&old, segment_until(has)).unwrap();
            fs::write(&new, segment_until(got)).unwrap();
            home.drop_broken_segment().unwrap();
            assert_eq!(new.exists(), stays, "{has} {got}");
            assert!(old.exists());
        }
        fs::write(&new, segment_until(0)).unwrap();
        let next = wal.join("000000030000000100000005");
        for other in [&next, &old] {
            // It has more, or there is nothing to go on from.
            fs::write(&next, "").unwrap();
            home.drop_broken_segment().unwrap();
            assert!(new.exists());
            fs::remove_file(other).unwrap();
        }
    }

    #[test]
    fn a_history_that_names_what_was_never_reached_is_corrected() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().to_owned());
        fs::create_dir_all(home.data().join(WAL)).unwrap();
        let path = |name: &str| home.data().join(WAL).join(name);
        assert!(home.timeline().is_err());
        for name in ["000000010000000000000003", "000000020000000000000004", "00000009.history"] {
            fs::write(path(name), "").unwrap();
        }
        assert_eq!(home.timeline(), Ok(2));

        fs::write(path("00000003.history"), "1\t0/5\tx\n").unwrap();
        home.take_timelines(2, 5).unwrap();
        assert_eq!(fs::read_to_string(path("00000003.history")).unwrap(), "1\t0/5\tx\n");
        assert_eq!(fs::read_to_string(path("00000004.history")).unwrap(), "# taken\n");
        assert!(!path("00000005.history").exists());

        let history = path("00000005.history");
        fs::write(&history, "1\t0/5\tx\n2\t1/A0\tno recovery target specified\n").unwrap();
        let right = |fork| {
            assert_eq!(fork, 0x1_0000_00a0);
            "1\t1/A0\tappointed\n".to_owned()
        };
        assert_eq!(home.correct_history(5, right), Ok(0x1_0000_00a0));
        assert_eq!(fs::read_to_string(&history).unwrap(), "1\t1/A0\tappointed\n");
        // The reason alone is no difference.
        home.correct_history(5, |_| "1\t1/A0\tanother\n".to_owned()).unwrap();
        assert_eq!(fs::read_to_string(&history).unwrap(), "1\t1/A0\tappointed\n");
    }
}
