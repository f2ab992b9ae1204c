//! Verifies the checksums of WAL records. The primary never reads its own WAL, so it does not.

use crc::{CRC_32_ISCSI, Crc, Digest, Table};

use super::layout::segment_start;
use crate::server::timelines::SEGMENT;

const PAGE: u64 = 8192;
/// The size of a record's header, and of a page's except at the start of a segment.
const HEADER: usize = 24;
const SEGMENT_HEADER: usize = 40;
const CHECKSUM_OFFSET: usize = 20;
/// The flag of a page that replaces the rest of a record which a crash cut off.
const ABORTS_RECORD: u16 = 8;
static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// Reads consecutive ranges of WAL. A record may span any number of them.
pub struct Verifier {
    position: u64,
    /// Records that end before this are not wanted, so their checksums do not matter.
    start: u64,
    /// False until the first page header has shown where a record begins.
    is_synchronized: bool,
    /// The rest of a segment is unused after a switch record.
    unused_until: u64,
    /// Bytes of the current record that are still to come.
    remaining: usize,
    /// Its header and checksum, unless it began before the first range.
    record: Option<(Vec<u8>, Digest<'static, u32, Table<16>>)>,
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

impl Verifier {
    /// Starts at the page that contains a position.
    pub fn before(start: u64) -> Self {
        let position = start - start % PAGE;
        Self {
            position,
            start,
            is_synchronized: false,
            unused_until: 0,
            remaining: 0,
            record: None,
        }
    }

    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns `None` if the bytes are damaged. They must end at a flush position.
    pub fn verify(mut self, mut bytes: &[u8]) -> Option<Self> {
        while !bytes.is_empty() {
            let page = &bytes[..bytes.len().min((PAGE - self.position % PAGE) as usize)];
            let used = match self.position % PAGE {
                _ if self.position < self.unused_until => page.len(),
                0 => self.page_header(page)?,
                _ => self.record_part(page)?,
            };
            bytes = bytes.get(used..)?;
            self.position += used as u64;
        }
        Some(self)
    }

    fn page_header(&mut self, page: &[u8]) -> Option<usize> {
        let address = u64::from_ne_bytes(field(page, 8)?);
        let continued = u32::from_ne_bytes(field(page, 16)?) as usize;
        if !std::mem::replace(&mut self.is_synchronized, true) {
            self.remaining = continued;
            if address == 0 && !self.position.is_multiple_of(SEGMENT) {
                self.unused_until = segment_start(self.position) + SEGMENT;
                return Some(0);
            }
        } else if u16::from_ne_bytes(field(page, 2)?) & ABORTS_RECORD != 0 {
            self.remaining = 0;
        }
        let size = if self.position.is_multiple_of(SEGMENT) { SEGMENT_HEADER } else { HEADER };
        (address == self.position && continued == self.remaining).then_some(size)
    }

    fn record_part(&mut self, page: &[u8]) -> Option<usize> {
        if self.remaining == 0 {
            let size = u32::from_ne_bytes(field(page, 0)?) as usize;
            self.remaining = (size >= HEADER).then_some(size)?;
            self.record = Some((Vec::new(), CRC32C.digest()));
        }
        let part = &page[..page.len().min(self.remaining)];
        self.remaining -= part.len();
        if let Some((header, digest)) = &mut self.record {
            let (of_header, data) = part.split_at(part.len().min(HEADER - header.len()));
            header.extend(of_header);
            digest.update(data);
        }
        if let Some((header, mut digest)) = self.record.take_if(|_| self.remaining == 0) {
            digest.update(&header[..CHECKSUM_OFFSET]);
            let is_wanted = self.position + part.len() as u64 > self.start;
            if is_wanted && digest.finalize().to_ne_bytes() != header[CHECKSUM_OFFSET..] {
                return None;
            }
            let is_switch = (header[16] & 0xf0, header[17]) == (0x40, 0);
            if is_switch {
                self.unused_until = segment_start(self.position) + SEGMENT;
            }
        }
        Some(part.len().next_multiple_of(8))
    }
}

/// For the fuzzer: any records end in a verdict.
pub fn fuzz(bytes: &[u8]) {
    for position in [0, PAGE - 8, PAGE - 64] {
        Verifier { position, ..Verifier::before(0) }.verify(bytes);
    }
}
