//! Downsampling and retention.

use std::collections::BTreeMap;
use std::{fs, io};

use rung_proto::NodeId;

use super::{SegmentId, Store};
use crate::frame::{Frame, Header, Reader};
use crate::tier::Tier;

/// How long after its end a step is downsampled, so that its last frame has usually arrived.
const DOWNSAMPLE_DELAY_MS: u64 = 15_000;

impl Store {
    /// Downsamples finished steps, and deletes files. Call it about once a minute.
    ///
    /// Files expire by age only if `is_clock_steady`, so that a wrong clock cannot erase the
    /// history. Their number and total size are always limited.
    pub fn maintain(&mut self, now_ms: u64, is_clock_steady: bool) {
        for frame in std::mem::take(&mut self.unwritten).into_values() {
            if let Ok(reader) = Reader::new(&frame) {
                self.write(&reader.header, &frame);
            }
        }
        for tier in [Tier::Hour, Tier::Day] {
            for header in self.outdated_steps(tier, now_ms) {
                self.downsample(tier, header);
            }
        }
        let is_expired = |id: &SegmentId| is_clock_steady && !self.retains(*id, now_ms);
        for id in Vec::from_iter(self.segments.keys().copied().filter(is_expired)) {
            self.delete(id);
        }
        self.limit_count(now_ms);
        self.limit_size();
    }

    /// The finished steps of the next tier that cover less time than their frames in `tier`.
    fn outdated_steps(&self, tier: Tier, now_ms: u64) -> Vec<Header> {
        let Some(coarser) = tier.coarser() else { return Vec::new() };
        let ratio = (coarser.step_ms() / tier.step_ms()) as usize;
        let mut outdated = Vec::new();
        for (id, segment) in self.segments.iter().filter(|(id, _)| id.tier == tier) {
            for (number, slots) in segment.slots.chunks(ratio).enumerate() {
                let (origin, start_ms) = (id.origin, id.slot_start_ms(number * ratio));
                let covered_ms = slots.iter().map(|slot| slot.covered_ms).sum();
                let header = Header { tier: coarser, origin, start_ms, covered_ms };
                if covered_ms > self.covered_ms(coarser, origin, start_ms)
                    && start_ms + coarser.step_ms() + DOWNSAMPLE_DELAY_MS <= now_ms
                    && self.retains(SegmentId::of(&header).0, now_ms)
                {
                    outdated.push(header);
                }
            }
        }
        outdated
    }

    fn downsample(&mut self, tier: Tier, header: Header) {
        let Header { origin, start_ms, .. } = header;
        let mut merged = Frame::new(Header { covered_ms: 0, ..header }, "");
        self.visit(tier, origin, start_ms..start_ms + header.tier.step_ms(), &mut |frame| {
            let Ok(mut reader) = Reader::new(frame) else { return };
            merged.header.covered_ms += reader.header.covered_ms;
            reader.node.clone_into(&mut merged.node);
            while let Ok(Some(cell)) = reader.next_cell() {
                merged.add(cell.key, cell.merge, cell.values);
            }
        });
        if merged.header.covered_ms > self.covered_ms(header.tier, origin, start_ms) {
            self.write(&merged.header, &merged.encode_within(crate::MAX_FRAME_BYTES));
        }
    }

    /// Retains as many files of each node as its retention needs: those nearest to the present.
    fn limit_count(&mut self, now_ms: u64) {
        let mut groups: BTreeMap<(Tier, NodeId), Vec<SegmentId>> = BTreeMap::new();
        for id in self.segments.keys() {
            groups.entry((id.tier, id.origin)).or_default().push(*id);
        }
        for ((tier, _), mut ids) in groups {
            ids.sort_by_key(|id| id.start_ms.abs_diff(now_ms));
            let needed = (tier.retention_ms() / tier.segment_ms()) as usize + 3;
            ids.into_iter().skip(needed).for_each(|id| self.delete(id));
        }
    }

    /// Shortens the retention of the largest tier until the files fit.
    fn limit_size(&mut self) {
        while self.bytes() > self.max_bytes {
            let of_tier = |tier| self.segments.iter().filter(move |(id, _)| id.tier == tier);
            let size = |tier: &Tier| of_tier(*tier).map(|(_, it)| it.bytes).sum::<u64>();
            let tier = Tier::ALL.into_iter().max_by_key(size).unwrap_or(Tier::Month);
            let Some(end_ms) = of_tier(tier).map(|(id, _)| id.end_ms()).min() else { return };
            let oldest = of_tier(tier).map(|(id, _)| *id).filter(|id| id.end_ms() == end_ms);
            Vec::from_iter(oldest).into_iter().for_each(|id| self.delete(id));
            self.evicted_ms[tier as usize] = end_ms;
        }
    }

    fn delete(&mut self, id: SegmentId) {
        self.segments.remove(&id);
        self.unwritten.retain(|(_, segment), _| *segment != id);
        let path = self.directory.join(id.file_name());
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %path.display(), %error, "cannot delete expired history");
        }
    }
}
