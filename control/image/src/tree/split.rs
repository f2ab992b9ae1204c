//! Writes a tree as layers that share only directories, so that a small change affects few bytes.
//!
//! The image's own layers are too coarse: one `COPY` may hold most of the image. Entries are
//! therefore ordered by original layer, size class and path, and the largest range is halved
//! repeatedly. The cuts depend on names rather than on offsets, so they survive most changes.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use ring::digest::{SHA256, digest};
use rung_bundle::layer::MARKER;
use rung_bundle::writer::Writer;
use rung_proto::Digest;

use super::{Kind, Node, Tree};
use crate::entries::split;
use crate::{ImageError, LayerCache, Mode};

/// Smaller ranges are not cut.
const MIN_RANGE_BYTES: u64 = 8 << 20;
/// Files of this size are rarely source code, so they are kept apart from it.
const LARGE_FILE_BYTES: u64 = 1 << 20;
/// Nodes do not check the compression ratio of much smaller layers.
const LARGE_RANGE_BYTES: u64 = 48 << 20;
const HEADER_BYTES: u64 = 1024;

/// A part of an image, in an unnamed file.
#[derive(Debug)]
pub struct Layer {
    pub digest: Digest,
    /// The compressed size.
    pub bytes: u64,
    /// `None` if it was not converted again.
    pub file: Option<File>,
}

/// A file, a link or an empty directory.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Leaf<'a> {
    /// The original layer, followed by one bit for large files.
    class: usize,
    path: &'a str,
    bytes: u64,
}

impl Tree {
    /// Writes the tree as at most `max` layers of `app`.
    ///
    /// # Errors
    /// When a layer exceeds the limits, or the disk fails.
    pub fn write(
        mut self,
        app: &str,
        mode: Mode,
        max: usize,
        cache: &mut LayerCache,
    ) -> Result<Vec<Layer>, ImageError> {
        self.remove(MARKER, usize::MAX);
        self.link_programs();
        let (mut leaves, mut layers) = (self.leaves(), Vec::new());
        let is_static = |leaf: &Leaf<'_>| {
            self.static_dir.as_ref().is_some_and(|dir| Path::new(leaf.path).starts_with(dir))
        };
        leaves.sort_by_key(|leaf| !is_static(leaf));
        let ranges = match leaves.split_at(leaves.partition_point(is_static)) {
            (files @ [_, ..], rest) if max > 1 => [vec![files], partition(rest, max - 1)].concat(),
            _ => partition(&leaves, max),
        };
        for range in ranges {
            let input = format!("{app} {mode:?} {}", self.hash(range).map_err(ImageError::Spool)?);
            let written = cache
                .get_or(input.as_bytes(), |_| Ok(vec![self.write_layer(app, range, mode)?]))?;
            // A large file of zeros passes the limit on the ratio only together with other files.
            if weight(range) > LARGE_RANGE_BYTES
                && range.len() < leaves.len()
                && written
                    .iter()
                    .flat_map(|it| &it.file)
                    .any(|it| rung_bundle::inspect(it, &self.limits).is_err())
            {
                return Ok(vec![self.write_layer(app, &leaves, mode)?]);
            }
            layers.extend(written);
        }
        Ok(layers)
    }

    /// Layers have no hard links, so each becomes a copy. Links to a program in the same
    /// directory become symbolic links instead, because BusyBox and Git have hundreds.
    fn link_programs(&mut self) {
        let mut programs = HashMap::new();
        for (path, node) in &mut self.nodes {
            if let Kind::File { offset, size: 1.., executable: true } = node.kind {
                let (directory, name) = split(path);
                let first = *programs.entry((directory, offset)).or_insert(name);
                if first != name {
                    node.kind = Kind::Symlink(first.to_owned());
                }
            }
        }
    }

    fn leaves(&self) -> Vec<Leaf<'_>> {
        let parents: BTreeSet<_> = self.nodes.keys().map(|path| split(path).0).collect();
        let leaves = self.nodes.iter().filter(|(path, _)| !parents.contains(path.as_str()));
        let mut leaves = Vec::from_iter(leaves.map(|(path, node)| {
            let size = if let Kind::File { size, .. } = node.kind { size } else { 0 };
            let class = node.layer * 2 + usize::from(size >= LARGE_FILE_BYTES);
            Leaf { class, path, bytes: size + HEADER_BYTES }
        }));
        leaves.sort();
        leaves
    }

    /// The leaves with their parents.
    fn entries(&self, range: &[Leaf<'_>]) -> Vec<(&String, &Node)> {
        let mut paths = BTreeSet::new();
        for mut path in range.iter().map(|leaf| leaf.path) {
            while !path.is_empty() && paths.insert(path) {
                path = split(path).0;
            }
        }
        paths.into_iter().filter_map(|path| self.nodes.get_key_value(path)).collect()
    }

    /// Many times faster than compressing the range.
    fn hash(&self, range: &[Leaf<'_>]) -> std::io::Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        for (path, node) in self.entries(range) {
            hasher.update(format!("{path:?} {:?}", node.attributes).as_bytes());
            match node.kind {
                Kind::Directory => hasher.update(b"/"),
                Kind::Symlink(ref target) => hasher.update(format!("> {target:?}").as_bytes()),
                Kind::File { offset, size, executable } => {
                    (&self.spool).seek(SeekFrom::Start(offset))?;
                    hasher
                        .update(format!("{size} {executable}").as_bytes())
                        .update_reader((&self.spool).take(size))?
                }
            };
        }
        Ok(hasher.finalize())
    }

    fn write_layer(&self, app: &str, range: &[Leaf<'_>], mode: Mode) -> Result<Layer, ImageError> {
        let mut file = tempfile::tempfile().map_err(ImageError::Spool)?;
        let mut writer = Writer::layer(&file, app, &self.limits)?;
        for (path, node) in self.entries(range) {
            if mode == Mode::Container {
                writer.with(node.attributes);
            }
            match node.kind {
                Kind::Directory => writer.directory(path)?,
                Kind::Symlink(ref target) => writer.symlink(path, target)?,
                Kind::File { offset, size, executable } => {
                    (&self.spool).seek(SeekFrom::Start(offset)).map_err(ImageError::Spool)?;
                    writer.file(path, executable, size, &self.spool)?;
                }
            }
        }
        let (digest, bytes) = writer.finish()?;
        file.rewind().map_err(ImageError::Spool)?;
        Ok(Layer { digest, bytes, file: Some(file) })
    }
}

fn weight(range: &[Leaf<'_>]) -> u64 {
    range.iter().map(|leaf| leaf.bytes).sum()
}

fn partition<'a>(leaves: &'a [Leaf<'a>], max: usize) -> Vec<&'a [Leaf<'a>]> {
    let mut ranges = vec![leaves];
    while ranges.len() < max {
        let divisible = ranges.iter().enumerate().filter(|(_, range)| range.len() > 1);
        let largest = divisible.map(|(index, range)| (weight(range), index)).max();
        let Some((MIN_RANGE_BYTES.., index)) = largest else { break };
        let (left, right) = ranges[index].split_at(cut(ranges[index]));
        ranges[index] = left;
        ranges.insert(index + 1, right);
    }
    ranges
}

/// Cuts between classes if there are several, and otherwise at the highest hash near the middle.
fn cut(range: &[Leaf<'_>]) -> usize {
    let (total, mut before) = (weight(range), 0);
    let priorities = range.windows(2).zip(1..).map(|(pair, index)| {
        before += pair[0].bytes;
        let balance = before.min(total - before).min(total / 3);
        let hash = digest(&SHA256, pair[1].path.as_bytes()).as_ref().first_chunk::<8>().copied();
        (pair[0].class ^ pair[1].class, balance, hash, index)
    });
    priorities.max().map_or(1, |(.., index)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_affects_under_5_percent_of_a_500_mb_layer() {
        let paths: Vec<_> = (0..5000).map(|number| format!("app/{number:04}")).collect();
        let ranges = |changed: u64| {
            let leaves = Vec::from_iter(paths.iter().zip(0..).map(|(path, number): (_, u64)| {
                let bytes = number * 7919 % 200_000 + if number == changed { 5000 } else { 0 };
                Leaf { class: 0, path, bytes }
            }));
            let ranges = partition(&leaves, rung_bundle::manifest::Image::MAX_LAYERS);
            assert_eq!(ranges.iter().map(|range| range.len()).sum::<usize>(), paths.len());
            BTreeSet::from_iter(ranges.iter().map(|it| (it[0].path.to_owned(), weight(it))))
        };
        let before = ranges(u64::MAX);
        for changed in (0..5000).step_by(499) {
            let sent: u64 = ranges(changed).difference(&before).map(|range| range.1).sum();
            assert!((1..25_000_000).contains(&sent), "file {changed}: {sent}");
        }
    }
}
