//! The frames of all nodes, in files. Only their index is in memory.

mod maintenance;
mod replication;
mod segment;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rung_proto::NodeId;

pub use self::replication::{SegmentSummary, Want};
pub use self::segment::SegmentId;
use self::segment::{Segment, Slot};
use crate::frame::{FrameError, Header, Reader};
use crate::tier::{MINUTE_MS, Tier, floor};

/// How far the clock of another node may be ahead.
const MAX_SKEW_MS: u64 = MINUTE_MS;
/// The limit for frames that could not be written.
const MAX_UNWRITTEN_BYTES: usize = 2 << 20;

/// A directory of frames. Every method may block on the disk.
///
/// Disk errors do not fail its methods. A frame that cannot be read is a gap until a peer supplies
/// it. The newest frames that cannot be written stay in memory, so that error rates and alerts
/// continue on a full disk.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    max_bytes: u64,
    segments: BTreeMap<SegmentId, Segment>,
    /// By their start, so that the oldest is dropped first.
    unwritten: BTreeMap<(u64, SegmentId), Vec<u8>>,
    write_error: Option<io::Error>,
    /// For each tier, the time before which frames were evicted to meet `max_bytes`.
    evicted_ms: [u64; 3],
}

impl Store {
    /// Indexes the files in a directory, which need not exist yet.
    pub fn open(directory: &Path, max_bytes: u64) -> Self {
        let mut segments = BTreeMap::new();
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Some(id) = entry.file_name().to_str().and_then(SegmentId::from_file_name) else {
                continue;
            };
            let content = fs::read(entry.path()).unwrap_or_else(|error| {
                tracing::warn!(path = %entry.path().display(), %error, "cannot read history");
                Vec::new()
            });
            segments.insert(id, Segment::scan(id, &content));
        }
        Self {
            directory: directory.to_owned(),
            max_bytes,
            segments,
            unwritten: BTreeMap::new(),
            write_error: None,
            evicted_ms: [0; 3],
        }
    }

    /// Stores an encoded frame. Returns false if it is expired, lies in the future, or covers less
    /// time than the stored frame of its step.
    ///
    /// A frame with equal coverage replaces the stored one, so that recording continues after a
    /// clock has stepped back.
    ///
    /// # Errors
    /// When the bytes are not a frame.
    pub fn insert(&mut self, frame: &[u8], now_ms: u64) -> Result<bool, FrameError> {
        let header = Reader::validate(frame)?;
        let is_wanted = self.retains(SegmentId::of(&header).0, now_ms)
            && header.start_ms + header.tier.step_ms() <= now_ms.saturating_add(MAX_SKEW_MS)
            && header.covered_ms >= self.covered_ms(header.tier, header.origin, header.start_ms);
        if is_wanted {
            self.write(&header, frame);
        }
        Ok(is_wanted)
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// The error of the last write, if it failed.
    pub fn write_error(&self) -> Option<&io::Error> {
        self.write_error.as_ref()
    }

    fn write(&mut self, header: &Header, frame: &[u8]) {
        let (id, position) = SegmentId::of(header);
        let path = self.directory.join(id.file_name());
        let segment = self.segments.entry(id).or_insert_with(|| Segment::new(id.tier));
        self.write_error = segment.append(&path, header, frame).err();
        if self.write_error.is_none() {
            self.unwritten.remove(&(header.start_ms, id));
            return;
        }
        segment.slots[position] = Slot::in_memory(header.covered_ms);
        self.unwritten.insert((header.start_ms, id), frame.to_vec());
        let mut bytes: usize = self.unwritten.values().map(Vec::len).sum();
        while bytes > MAX_UNWRITTEN_BYTES
            && let Some(((start_ms, id), oldest)) = self.unwritten.pop_first()
        {
            bytes -= oldest.len();
            self.forget(id.tier, id.origin, start_ms);
        }
    }

    fn forget(&mut self, tier: Tier, origin: NodeId, start_ms: u64) {
        let (id, position) = SegmentId::locate(tier, origin, start_ms);
        if let Some(segment) = self.segments.get_mut(&id) {
            segment.slots[position] = Slot::default();
        }
    }

    /// Whether a segment is within its retention. The slack is for queries, which round down.
    fn retains(&self, id: SegmentId, now_ms: u64) -> bool {
        let oldest_ms = now_ms.saturating_sub(id.tier.retention_ms() + id.tier.segment_ms() / 2);
        id.end_ms() > oldest_ms.max(self.evicted_ms[id.tier as usize])
    }

    fn slot(&self, tier: Tier, origin: NodeId, start_ms: u64) -> (SegmentId, Slot) {
        let (id, position) = SegmentId::locate(tier, origin, start_ms);
        (id, self.segments.get(&id).map(|segment| segment.slots[position]).unwrap_or_default())
    }

    fn covered_ms(&self, tier: Tier, origin: NodeId, start_ms: u64) -> u32 {
        self.slot(tier, origin, start_ms).1.covered_ms
    }

    /// Reads a frame. A damaged one is removed from the index, so that it is fetched again.
    fn read(
        &mut self,
        tier: Tier,
        origin: NodeId,
        start_ms: u64,
        open: &mut OpenFile,
    ) -> Option<Vec<u8>> {
        let (id, slot) = self.slot(tier, origin, start_ms);
        if !slot.is_on_disk() {
            return self.unwritten.get(&(start_ms, id)).cloned();
        }
        if open.as_ref().is_none_or(|(open_id, _)| *open_id != id) {
            match File::open(self.directory.join(id.file_name())) {
                Ok(file) => *open = Some((id, file)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => *open = None,
                // For example too many open files: the frame may be intact.
                Err(_) => return None,
            }
        }
        let frame = open.as_ref().and_then(|(_, file)| segment::read(file, slot));
        if frame.is_none() {
            self.forget(tier, origin, start_ms);
        }
        frame
    }

    /// The nodes of which there are frames.
    pub(crate) fn origins(&self) -> Vec<NodeId> {
        let mut origins: Vec<_> = self.segments.keys().map(|id| id.origin).collect();
        origins.sort_unstable();
        origins.dedup();
        origins
    }

    /// Visits the frames of a node in a range that starts at a step of `tier`. Finer frames stand
    /// in for those that have not been downsampled yet.
    pub(crate) fn visit(
        &mut self,
        tier: Tier,
        origin: NodeId,
        range: std::ops::Range<u64>,
        visitor: &mut dyn FnMut(&[u8]),
    ) {
        let (step_ms, mut open) = (tier.step_ms(), None);
        for start_ms in (floor(range.start, step_ms)..range.end).step_by(step_ms as usize) {
            let end_ms = range.end.min(start_ms + step_ms);
            let is_whole = end_ms == start_ms + step_ms;
            let frame = is_whole.then(|| self.read(tier, origin, start_ms, &mut open)).flatten();
            match (frame, tier.finer()) {
                (Some(frame), _) => visitor(&frame),
                (None, Some(finer)) if self.has_finer(finer, origin, start_ms) => {
                    self.visit(finer, origin, start_ms..end_ms, visitor);
                }
                (None, _) => {}
            }
        }
    }

    /// Whether this tier or a finer one may have frames in the coarser step that starts then.
    fn has_finer(&self, tier: Tier, origin: NodeId, start_ms: u64) -> bool {
        let length_ms = tier.coarser().map_or(0, Tier::step_ms);
        Tier::ALL.into_iter().filter(|finer| *finer <= tier).any(|tier| {
            let (first, _) = SegmentId::locate(tier, origin, start_ms);
            let end = SegmentId { start_ms: start_ms + length_ms, ..first };
            self.segments.range(first..end).next().is_some()
        })
    }
}

/// The file that was read last.
type OpenFile = Option<(SegmentId, File)>;
