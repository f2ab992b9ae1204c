//! Searches the WAL for the records with which PostgreSQL shortens a relation.

use std::os::unix::fs::FileExt;
use std::{fs, io};

use super::{Home, sizes::Sizes};
use crate::server::timelines::{PAGE, SEGMENT, WAL, history_name, places, segment_in_history};

impl Home {
    /// Removes the files whose size a record after the start of `range` explains. It removes all
    /// if the server lacks a part of that range, because then nothing proves damage. Blocks.
    pub(super) fn remove_logged_truncations(
        &self,
        database: u32,
        shrunk: &mut Sizes,
        range: std::ops::Range<u64>,
    ) -> io::Result<()> {
        let timeline = self.timeline().map_err(io::Error::other)?;
        let history = fs::read_to_string(self.data().join(history_name(timeline)));
        let forks = places(&history.unwrap_or_default());
        let (mut at, mut searched) = (range.start, range.start);
        let (mut page, mut data) = ([0; PAGE], Vec::new());
        // A standby shortens a file before its position passes the record, so this reads to the end.
        while !shrunk.is_empty() {
            let (offset, start) = (at as usize % PAGE, at - at % PAGE as u64);
            let path = self.data().join(WAL).join(segment_in_history(timeline, &forks, at));
            let read =
                fs::File::open(path).and_then(|it| it.read_exact_at(&mut page, start % SEGMENT));
            if read.is_ok() && page[8..16] == start.to_ne_bytes() {
                let header = if start % SEGMENT == 0 { 40 } else { 24 };
                data.drain(..data.len().saturating_sub(22));
                data.extend_from_slice(&page[offset.max(header)..]);
                remove_explained(database, shrunk, &data);
                (at, searched) = (start + PAGE as u64, start + PAGE as u64);
            } else if read.is_ok() && start % SEGMENT > 0 {
                // A switch of segments leaves the rest of one empty.
                at = at.next_multiple_of(SEGMENT);
            } else {
                break;
            }
        }
        shrunk.retain(|_, _| searched >= range.end || at == range.end);
        Ok(())
    }
}

/// A truncation record ends with 22 bytes: the header of its main data, the remaining pages, the
/// default tablespace, the database, the file, and the flags of all forks. Other data that looks
/// the same could only hide damage.
fn remove_explained(database: u32, shrunk: &mut Sizes, wal: &[u8]) {
    for at in memchr::memmem::find_iter(wal, &[255, 20]) {
        let fields = wal[at + 2..].as_chunks().0.first_chunk().map(|it| it.map(u32::from_ne_bytes));
        if let Some([pages, 1663, owner, file, 7]) = fields
            && owner == database
            && shrunk.get(&file) >= Some(&(u64::from(pages) * PAGE as u64))
        {
            shrunk.remove(&file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment with two pages, across which a record shortens file 9 to three pages.
    fn home_with_a_record(directory: &tempfile::TempDir) -> Home {
        let home = Home::new(directory.path().to_owned());
        let record = [3, 1663, 16384, 9, 7].map(u32::to_ne_bytes).concat();
        let record = [&[255, 20], &record[..]].concat();
        let mut segment = vec![0; 3 * PAGE];
        segment[8..16].copy_from_slice(&SEGMENT.to_ne_bytes());
        segment[PAGE - 10..PAGE].copy_from_slice(&record[..10]);
        segment[PAGE + 8..PAGE + 16].copy_from_slice(&(SEGMENT + PAGE as u64).to_ne_bytes());
        segment[PAGE + 24..PAGE + 36].copy_from_slice(&record[10..]);
        let wal = home.data().join(WAL);
        fs::create_dir_all(&wal).unwrap();
        fs::write(wal.join(segment_in_history(1, &[], SEGMENT)), segment).unwrap();
        home
    }

    #[test]
    fn a_file_is_damaged_only_if_complete_wal_does_not_explain_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let home = home_with_a_record(&directory);
        let is_damaged = |file, pages: u64, range| {
            let mut shrunk = Sizes::from([(file, pages * PAGE as u64)]);
            home.remove_logged_truncations(16384, &mut shrunk, range).unwrap();
            !shrunk.is_empty()
        };
        let (start, end) = (SEGMENT + 100, SEGMENT + 9000);
        assert!(!is_damaged(9, 3, start..end) && !is_damaged(9, 4, start..end));
        assert!(is_damaged(9, 2, start..end) && is_damaged(8, 3, start..end));
        assert!(is_damaged(9, 3, end..end), "the record precedes the sample");
        assert!(is_damaged(8, 3, start..2 * SEGMENT), "the server has switched segments");
        assert!(!is_damaged(8, 3, 100..end), "the first segment was removed");
        assert!(!is_damaged(8, 3, start..end + 9000), "the last page has not arrived");
    }
}
