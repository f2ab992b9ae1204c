//! One file: the frames of one node at one resolution, for a fixed range of time.
//!
//! A file is a sequence of records in any order, each `"RH" length:u32 crc32:u32 frame`. Of two
//! records for the same step, the later one wins. Files are never synced: a record that a crash
//! has torn fails its checksum, and is fetched from a peer again.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::frame::{Header, MAX_FRAME_BYTES, MAX_TIME_MS, Reader};
use crate::tier::{Tier, floor};

const MAGIC: &[u8] = b"RH";
const RECORD_HEADER: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SegmentId {
    pub tier: Tier,
    pub origin: NodeId,
    pub start_ms: u64,
}

impl SegmentId {
    /// The segment that holds a time, and the position of that time's step in it.
    pub(crate) fn locate(tier: Tier, origin: NodeId, time_ms: u64) -> (Self, usize) {
        let start_ms = floor(time_ms, tier.segment_ms());
        (Self { tier, origin, start_ms }, ((time_ms - start_ms) / tier.step_ms()) as usize)
    }

    pub(crate) fn of(header: &Header) -> (Self, usize) {
        Self::locate(header.tier, header.origin, header.start_ms)
    }

    pub(crate) fn end_ms(self) -> u64 {
        self.start_ms.saturating_add(self.tier.segment_ms())
    }

    pub(crate) fn slot_start_ms(self, position: usize) -> u64 {
        self.start_ms + position as u64 * self.tier.step_ms()
    }

    pub(crate) fn file_name(self) -> String {
        format!("{}-{}-{}", self.tier.name(), self.origin, self.start_ms)
    }

    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let (tier, rest) = name.split_once('-')?;
        let (origin, start_ms) = rest.split_once('-')?;
        let tier = Tier::ALL.into_iter().find(|known| known.name() == tier)?;
        let start_ms = start_ms.parse().ok().filter(|time| *time <= MAX_TIME_MS)?;
        let (id, _) = Self::locate(tier, origin.parse().ok()?, start_ms);
        (id.file_name() == name).then_some(id)
    }
}

/// The index entry of one step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slot {
    /// Zero if there is no frame.
    pub covered_ms: u32,
    offset: u32,
    /// The length of the record, or zero if the frame is only in memory.
    length: u32,
}

impl Slot {
    pub fn in_memory(covered_ms: u32) -> Self {
        Self { covered_ms, offset: 0, length: 0 }
    }

    pub fn is_on_disk(self) -> bool {
        self.length > 0
    }
}

/// The index of a file.
#[derive(Debug)]
pub struct Segment {
    pub slots: Box<[Slot]>,
    /// The end of the last valid record.
    pub bytes: u64,
}

impl Segment {
    pub fn new(tier: Tier) -> Self {
        let slots = vec![Slot::default(); (tier.segment_ms() / tier.step_ms()) as usize];
        Self { slots: slots.into(), bytes: 0 }
    }

    /// Indexes the valid records of a file, and skips all other bytes.
    pub fn scan(id: SegmentId, content: &[u8]) -> Self {
        let (mut segment, mut offset) = (Self::new(id.tier), 0);
        while offset < content.len().min(u32::MAX as usize) {
            let found = frame_of_record(&content[offset..])
                .and_then(|frame| Some((Reader::new(frame).ok()?.header, frame.len())))
                .filter(|(header, _)| SegmentId::of(header).0 == id);
            let Some((header, length)) = found else {
                offset += 1;
                continue;
            };
            segment.index(&header, offset as u32, RECORD_HEADER + length);
            offset += RECORD_HEADER + length;
        }
        segment
    }

    fn index(&mut self, header: &Header, offset: u32, length: usize) {
        self.slots[SegmentId::of(header).1] =
            Slot { covered_ms: header.covered_ms, offset, length: length as u32 };
        self.bytes = u64::from(offset) + length as u64;
    }

    pub fn append(&mut self, path: &Path, header: &Header, frame: &[u8]) -> io::Result<()> {
        if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
            fs::create_dir(directory)?;
        }
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        if file.metadata()?.len() < self.bytes {
            // The file was deleted or truncated behind the index.
            *self = Self::scan(SegmentId::of(header).0, &fs::read(path)?);
        }
        let offset = u32::try_from(self.bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let (length, checksum) = (frame.len() as u32, crc32fast::hash(frame));
        let record = [MAGIC, &length.to_le_bytes(), &checksum.to_le_bytes(), frame].concat();
        file.write_all_at(&record, self.bytes)?;
        self.index(header, offset, record.len());
        Ok(())
    }
}

/// The frame of a slot, or `None` if its record is damaged.
pub fn read(file: &File, slot: Slot) -> Option<Vec<u8>> {
    let mut record = vec![0; slot.length as usize];
    file.read_exact_at(&mut record, u64::from(slot.offset)).ok()?;
    frame_of_record(&record).map(<[u8]>::to_vec)
}

/// The frame of the record at the start of `bytes`, if it is complete and intact.
fn frame_of_record(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let length = Some(u32::from_le_bytes(*length) as usize).filter(|it| *it <= MAX_FRAME_BYTES)?;
    rest.get(..length).filter(|frame| crc32fast::hash(frame) == u32::from_le_bytes(*checksum))
}
