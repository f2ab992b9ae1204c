//! The files of a store in the target, and the decisions that need only their names.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The file that marks a shard which was merged into others.
pub const REMOVED: &str = "removed";
/// The suffix of a compressed file of entries.
pub const COMPRESSED: &str = ".zst";

const MAX_BASE_AGE_MS: u64 = 7 * 86_400_000;
/// Entries below this size never cause a new base.
const MIN_BASE_BYTES: u64 = 16 << 20;
/// The minimum weight of a file, because each one costs a restore a request.
const MIN_FILE_BYTES: u64 = 16 << 10;

/// A base, a file of entries or a marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct File {
    /// Relative to the shard's folder.
    pub name: String,
    pub bytes: u64,
    /// The sequence number that entries continue from. Otherwise equal to `last`.
    pub after: u64,
    pub last: u64,
    pub first_ms: u64,
    pub last_ms: u64,
}

/// The files of one linear history. Each list is sorted by `after`.
#[derive(Clone, Default, Debug)]
pub struct Generation {
    pub bases: Vec<File>,
    /// They overlap where two uploaders ran at once.
    pub entries: Vec<File>,
    /// A marker states that a chain reaches `last`, and has all commits before `last_ms`.
    pub markers: Vec<File>,
}

#[derive(Clone, Default, Debug)]
pub struct ShardIndex {
    pub generations: BTreeMap<u64, Generation>,
    pub is_removed: bool,
}

#[derive(Clone, Default, Debug)]
pub struct StoreIndex {
    pub shards: BTreeMap<u32, ShardIndex>,
}

/// A base and the entries that follow it without a gap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chain<'a> {
    pub base: &'a File,
    pub entries: Vec<&'a File>,
    /// The last sequence number in its files.
    pub last: u64,
    /// It has every commit up to this time.
    pub end_ms: u64,
}

/// Why a shard cannot be restored to a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unrestorable {
    TooEarly,
    Gap,
    /// A file was uploaded and is not listed.
    Missing,
}

pub fn shard_folder(shard: u32) -> String {
    format!("shard-{shard}")
}

pub fn shard_number(folder: &str) -> Option<u32> {
    folder.strip_prefix("shard-")?.parse().ok()
}

pub fn generation_folder(generation: u64) -> String {
    format!("generation-{generation}")
}

/// Markers sort before entries, so that a listing has the entries of every marker in it.
pub fn marker_name(sequence: u64, complete_ms: u64) -> String {
    format!("complete-{sequence:020}-{complete_ms:014}.json")
}

/// Whether a new base is due. `weight` is the sum of [`weight`] over the entries since `base_ms`.
pub fn is_base_due(base_bytes: u64, base_ms: u64, weight: u64, keep_ms: u64, now_ms: u64) -> bool {
    let is_old = now_ms.saturating_sub(base_ms) >= MAX_BASE_AGE_MS.min(keep_ms);
    weight >= base_bytes.max(MIN_BASE_BYTES) || (weight > 0 && is_old)
}

pub fn weight(file_bytes: u64) -> u64 {
    file_bytes.max(MIN_FILE_BYTES)
}

/// From names and sizes. Unknown names are ignored.
impl FromIterator<(String, u64)> for ShardIndex {
    fn from_iter<I: IntoIterator<Item = (String, u64)>>(files: I) -> Self {
        let mut index = Self::default();
        for (name, bytes) in files {
            index.is_removed |= name == REMOVED;
            index.add(name, bytes);
        }
        for generation in index.generations.values_mut() {
            for files in [&mut generation.bases, &mut generation.entries, &mut generation.markers] {
                files.sort_by_key(|file| (file.after, file.last_ms));
            }
        }
        index
    }
}

impl ShardIndex {
    fn add(&mut self, name: String, bytes: u64) -> Option<()> {
        let (folder, file) = name.split_once('/')?;
        let number = folder.strip_prefix("generation-")?.parse().ok()?;
        let (stem, suffix) = file.split_once('.')?;
        let (kind, numbers) = stem.split_once('-')?;
        let numbers: Vec<u64> =
            numbers.split('-').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let generation = self.generations.entry(number).or_default();
        let (files, [after, last, first_ms, last_ms]) = match (kind, suffix, &numbers[..]) {
            ("base", "rung", &[_, at, ms]) => (&mut generation.bases, [at, at, ms, ms]),
            ("complete", "json", &[at, ms]) => (&mut generation.markers, [at, at, ms, ms]),
            ("entries", "rung.zst", &[_, after, last, first_ms, last_ms]) => {
                (&mut generation.entries, [after, last, first_ms, last_ms])
            }
            _ => return None,
        };
        files.push(File { name, bytes, after, last, first_ms, last_ms });
        Some(())
    }

    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.generations.values().flat_map(Generation::files)
    }

    /// The base from which a time is restored, with its generation's number.
    fn base_for(&self, at_ms: u64) -> Option<(u64, &Generation, &File)> {
        self.generations.iter().rev().find_map(|(number, generation)| {
            let base = generation.bases.iter().rfind(|base| base.last_ms <= at_ms)?;
            Some((*number, generation, base))
        })
    }

    /// The files that restore a time. A time after the newest point gets that point's files.
    pub fn plan(&self, at_ms: u64) -> Result<Chain<'_>, Unrestorable> {
        let Some((number, generation, base)) = self.base_for(at_ms) else {
            let has_lost_base = self.generations.values().any(Generation::lacks_base);
            return Err(if has_lost_base { Unrestorable::Missing } else { Unrestorable::TooEarly });
        };
        let chain = generation.chain(base, at_ms);
        if at_ms <= chain.end_ms {
            return Ok(chain);
        }
        let later = || self.generations.iter().filter(|it| *it.0 > number).map(|it| it.1);
        if generation.is_broken_after(chain.last) || later().any(Generation::lacks_base) {
            return Err(Unrestorable::Missing);
        }
        let resumes = generation.bases.iter().any(|base| base.last > chain.last);
        if resumes || later().any(|generation| !generation.bases.is_empty()) {
            return Err(Unrestorable::Gap);
        }
        Ok(chain)
    }

    /// The restorable periods, the oldest first.
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
        for generation in self.generations.values() {
            let mut reached = None;
            for base in &generation.bases {
                if Some(base.last) <= reached {
                    continue;
                }
                let chain = generation.chain(base, u64::MAX);
                reached = Some(chain.last);
                match ranges.last_mut().filter(|last| base.last_ms <= *last.end()) {
                    Some(last) => *last = *last.start()..=chain.end_ms.max(*last.end()),
                    None => ranges.push(base.last_ms..=chain.end_ms),
                }
            }
        }
        ranges
    }

    /// The files that no point from `cutoff_ms` on needs, each generation's bases first.
    pub fn expired(&self, cutoff_ms: u64) -> Vec<&File> {
        if self.is_removed && self.files().all(|file| file.last_ms < cutoff_ms) {
            return self.files().collect();
        }
        let Some((number, generation, oldest)) = self.base_for(cutoff_ms) else {
            return Vec::new();
        };
        let former = self.generations.range(..number).flat_map(|(_, it)| it.files());
        let bases = generation.bases.iter().take_while(|base| *base != oldest);
        let entries = generation.entries.iter().filter(|file| file.last <= oldest.last);
        let markers = generation.markers.iter().filter(|marker| marker.last < oldest.last);
        former.chain(bases).chain(markers).chain(entries).collect()
    }
}

impl Generation {
    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.bases.iter().chain(&self.markers).chain(&self.entries)
    }

    /// Follows the entries from a base until they pass `until_ms`, or end.
    pub fn chain<'a>(&'a self, base: &'a File, until_ms: u64) -> Chain<'a> {
        let mut chain = Chain { base, entries: Vec::new(), last: base.last, end_ms: base.last_ms };
        let mut files = self.entries.iter().peekable();
        while chain.end_ms <= until_ms {
            let last = chain.last;
            let candidates = std::iter::from_fn(|| files.next_if(|file| file.after <= last));
            let furthest = candidates.max_by_key(|file| file.last);
            let Some(next) = furthest.filter(|file| file.last > last) else { break };
            if next.first_ms > until_ms {
                chain.end_ms = until_ms;
                break;
            }
            chain.entries.push(next);
            (chain.last, chain.end_ms) = (next.last, chain.end_ms.max(next.last_ms));
        }
        let reached = self.markers.iter().chain(&self.bases).filter(|it| it.last <= chain.last);
        chain.end_ms = reached.map(|file| file.last_ms).fold(chain.end_ms, u64::max);
        chain
    }

    /// The chain from the newest base, unless it lacks a file.
    pub fn newest_chain(&self) -> Option<Chain<'_>> {
        let chain = self.chain(self.bases.last()?, u64::MAX);
        (!self.is_broken_after(chain.last)).then_some(chain)
    }

    /// Whether a chain that ends at `last` once went further. Entries alone do not prove that:
    /// after a gap they are uploaded beside their base, and may be there first.
    fn is_broken_after(&self, last: u64) -> bool {
        let next_base = self.bases.iter().map(|base| base.last).find(|base| *base > last);
        let evidence = if self.markers.is_empty() { &self.entries } else { &self.markers };
        evidence.iter().any(|file| file.last > last && next_base.is_none_or(|it| file.last < it))
    }

    fn lacks_base(&self) -> bool {
        self.bases.is_empty() && !self.markers.is_empty()
    }
}

#[cfg(test)]
pub(super) mod tests;
