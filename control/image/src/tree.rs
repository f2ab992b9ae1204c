//! The root file system that results from applying an image's layers in order.

pub(crate) mod split;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rung_bundle::Limits;
use rung_bundle::archive::{check_path, check_target};
use rung_bundle::owners::Attributes;
use tar::EntryType;

use crate::entries::{Meter, normalize, split};
use crate::{ImageError, stream};

const IMPLIED_DIRECTORY: Attributes = Attributes { uid: 0, gid: 0, mode: 0o755, mtime: 0 };
const WHITEOUT: &str = ".wh.";
const OPAQUE: &str = ".wh..wh..opq";
/// The same limit as Linux has for one path.
const MAX_LINKS: usize = 40;

/// An index of paths. File contents are in an unnamed temporary file.
pub struct Tree {
    /// Keys are normalized and pass through no link. Every parent is present as a directory.
    nodes: BTreeMap<String, Node>,
    spool: File,
    spool_bytes: u64,
    tar_bytes: u64,
    layer: usize,
    limits: Limits,
    /// The number of entries whose names a layer cannot represent, and the first of them.
    skipped: Option<(usize, String)>,
    static_dir: Option<String>,
}

struct Node {
    kind: Kind,
    attributes: Attributes,
    /// The last layer that wrote this entry or one below it. Whiteouts hide only lower layers.
    layer: usize,
}

#[derive(Clone)]
enum Kind {
    Directory,
    File { offset: u64, size: u64, executable: bool },
    Symlink(String),
}

impl Tree {
    /// # Errors
    /// When no temporary file can be created.
    pub fn new(limits: &Limits) -> Result<Self, ImageError> {
        Ok(Self {
            nodes: BTreeMap::new(),
            spool: tempfile::tempfile().map_err(ImageError::Spool)?,
            spool_bytes: 0,
            tar_bytes: 0,
            layer: 0,
            limits: *limits,
            skipped: None,
            static_dir: None,
        })
    }

    /// Applies one uncompressed layer and reads it to its end.
    ///
    /// # Errors
    /// When the layer is damaged or exceeds the limits. The tree is unusable afterwards.
    pub fn apply(&mut self, layer: impl Read) -> Result<(), ImageError> {
        self.layer += 1;
        let meter = Meter::new(self.limits.decompressed, self.tar_bytes);
        let mut archive = tar::Archive::new(meter.wrap(layer));
        let mut entries = archive.entries().map_err(ImageError::from_read)?;
        while let Some(mut entry) = meter.next(&mut entries)? {
            // The holes of a sparse file bypass the meter.
            if entry.size() > self.limits.decompressed.saturating_sub(self.spool_bytes) {
                return Err(ImageError::TooLarge {
                    what: "bytes",
                    limit: self.limits.decompressed,
                });
            }
            self.entry(&mut entry)?;
            io::copy(&mut entry, &mut io::sink()).map_err(ImageError::from_read)?;
        }
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(ImageError::from_read)?;
        self.tar_bytes = meter.total();
        Ok(())
    }

    fn entry(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> Result<(), ImageError> {
        let kind = entry.header().entry_type();
        let raw = entry.path_bytes().into_owned();
        let name = normalize(&String::from_utf8_lossy(&raw));
        if name.is_empty() || kind.is_pax_global_extensions() {
            return Ok(());
        }
        let target = String::from_utf8(entry.link_name_bytes().unwrap_or_default().into_owned());
        let is_valid = str::from_utf8(&raw).is_ok() && check_path(&name).is_ok();
        let (true, Ok(target)) = (is_valid, target) else {
            self.skip(name);
            return Ok(());
        };
        let path = self.resolve_parent(&name)?;
        let (directory, file_name) = split(&path);
        if file_name == OPAQUE {
            self.remove_below(directory, self.layer);
            return self.create_directories(directory);
        }
        if let Some(hidden) = file_name.strip_prefix(WHITEOUT) {
            self.remove(&join(directory, hidden), self.layer);
            return Ok(());
        }
        if check_path(&path).is_err() || (kind.is_symlink() && check_target("", &target).is_err()) {
            self.skip(name);
            return Ok(());
        }
        let kind = match kind {
            EntryType::Directory => Kind::Directory,
            EntryType::Regular if raw.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.store(&name, entry)?
            }
            EntryType::Symlink => Kind::Symlink(target),
            EntryType::Link => self.linked(&name, &target)?,
            // Devices and pipes are skipped, but still replace what was there.
            _ => {
                self.remove(&path, usize::MAX);
                return Ok(());
            }
        };
        self.create_directories(directory)?;
        if !matches!(kind, Kind::Directory) {
            self.remove(&path, usize::MAX);
        }
        let header = entry.header();
        let [uid, gid] =
            [header.uid(), header.gid()].map(|id| u32::try_from(id.unwrap_or(0)).unwrap_or(0));
        // Python and PHP validate caches by the times of files. Other times only change digests.
        let mtime = if let Kind::File { .. } = kind { header.mtime().unwrap_or(0) } else { 0 };
        let mode = header.mode().unwrap_or(IMPLIED_DIRECTORY.mode);
        self.insert(&path, kind, Attributes { uid, gid, mode, mtime })
    }

    fn skip(&mut self, name: String) {
        self.skipped.get_or_insert_with(|| (0, name.chars().take(200).collect())).0 += 1;
    }

    fn store(
        &mut self,
        name: &str,
        entry: &mut tar::Entry<'_, impl Read>,
    ) -> Result<Kind, ImageError> {
        let mut records = entry.pax_extensions().ok().flatten().into_iter().flatten().flatten();
        if records.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")) {
            return Err(invalid(name, "sparse files in pax format are not supported"));
        }
        let executable = entry.header().mode().map_err(ImageError::Damaged)? & 0o111 != 0;
        let (offset, size) = (self.spool_bytes, entry.size());
        if stream::spool(entry, &mut self.spool)? != size {
            return Err(invalid(name, "the layer ends before the file does"));
        }
        self.spool_bytes += size;
        Ok(Kind::File { offset, size, executable })
    }

    fn linked(&self, name: &str, target: &str) -> Result<Kind, ImageError> {
        match self.kind(&self.resolve_parent(&normalize(target))?) {
            None | Some(Kind::Directory) => Err(invalid(name, "the hard link has no target file")),
            Some(kind) => Ok(kind.clone()),
        }
    }

    fn kind(&self, path: &str) -> Option<&Kind> {
        self.nodes.get(path).map(|node| &node.kind)
    }

    fn resolve_parent(&self, path: &str) -> Result<String, ImageError> {
        let (directory, name) = split(path);
        Ok(join(&self.resolve(directory)?, name))
    }

    /// Follows links as the kernel would inside the image. Missing components are kept.
    fn resolve(&self, path: &str) -> Result<String, ImageError> {
        let mut pending: Vec<&str> = path.rsplit('/').collect();
        let (mut resolved, mut links) = (String::new(), 0);
        while let Some(part) = pending.pop() {
            let next = match part {
                "" | "." => continue,
                ".." => split(&resolved).0.to_owned(),
                name => join(&resolved, name),
            };
            let Some(Kind::Symlink(target)) = self.kind(&next) else {
                resolved = next;
                continue;
            };
            links += 1;
            if links > MAX_LINKS {
                return Err(invalid(path, "too many levels of symbolic links"));
            }
            if target.starts_with('/') {
                resolved.clear();
            }
            pending.extend(target.rsplit('/'));
        }
        Ok(resolved)
    }

    /// Like `mkdir -p`. Container runtimes also create a missing working directory.
    pub(crate) fn create_directory(&mut self, path: &str) -> Result<(), ImageError> {
        self.create_directories(&self.resolve(path)?)
    }

    fn create_directories(&mut self, resolved: &str) -> Result<(), ImageError> {
        let mut path = resolved;
        while !path.is_empty() {
            let attributes = match self.nodes.get(path) {
                Some(Node { kind: Kind::Directory, layer, .. }) if *layer == self.layer => break,
                Some(Node { kind: Kind::Directory, attributes, .. }) => *attributes,
                Some(_) => return Err(invalid(resolved, "a component is not a directory")),
                None => IMPLIED_DIRECTORY,
            };
            self.insert(path, Kind::Directory, attributes)?;
            path = split(path).0;
        }
        Ok(())
    }

    fn insert(&mut self, path: &str, kind: Kind, attributes: Attributes) -> Result<(), ImageError> {
        self.nodes.insert(path.to_owned(), Node { kind, attributes, layer: self.layer });
        if self.nodes.len() > self.limits.entries {
            return Err(ImageError::TooLarge {
                what: "entries",
                limit: self.limits.entries as u64,
            });
        }
        Ok(())
    }

    /// Removes what the layers below `layer` put at `path`.
    fn remove(&mut self, path: &str, layer: usize) {
        let Some(node) = self.nodes.get(path) else { return };
        if node.layer < layer {
            self.nodes.remove(path);
        }
        self.remove_below(path, layer);
    }

    fn remove_below(&mut self, directory: &str, layer: usize) {
        let is_lower = |_: &String, node: &mut Node| node.layer < layer;
        if directory.is_empty() {
            self.nodes.extract_if(.., is_lower).for_each(drop);
        } else {
            // '0' is the character after '/'.
            let below = format!("{directory}/")..format!("{directory}0");
            self.nodes.extract_if(below, is_lower).for_each(drop);
        }
    }

    /// Lays a file or directory of this machine over `target`, owned by root and readable by all.
    ///
    /// # Errors
    /// When `path` cannot be read, or the result exceeds the limits.
    pub fn copy(&mut self, path: &Path, target: &str) -> Result<(), ImageError> {
        let target = self.resolve(target)?;
        let pack = || {
            let (path, mut tar) = (path.canonicalize()?, tar::Builder::new(tempfile::tempfile()?));
            tar.mode(tar::HeaderMode::Deterministic);
            tar.follow_symlinks(false);
            match path.is_dir() {
                true => tar.append_dir_all(&target, path)?,
                false => tar.append_path_with_name(path, &target)?,
            }
            let mut file = tar.into_inner()?;
            file.rewind().map(|()| file)
        };
        self.apply(pack().map_err(|source| ImageError::Input { path: path.to_owned(), source })?)
    }

    /// Reserves the first layer for `[static] dir`, so that load balancers need no other.
    ///
    /// # Errors
    /// When `dir` is not the real path of a directory.
    pub fn set_static_dir(&mut self, dir: &str) -> Result<(), ImageError> {
        let target = self.resolve(dir)?;
        if !matches!(self.kind(&target), Some(Kind::Directory)) {
            return Err(ImageError::StaticMissing(dir.to_owned()));
        }
        if target != normalize(dir) {
            return Err(ImageError::StaticLink { dir: dir.to_owned(), target });
        }
        self.static_dir = Some(target);
        Ok(())
    }

    /// The path of a file with exactly this content, unless that is empty.
    pub fn find(&self, content: &[u8]) -> Option<&str> {
        let mut buffer = vec![0; content.len()];
        self.nodes.iter().find_map(|(path, node)| {
            let Kind::File { offset, size: size @ 1.., .. } = node.kind else { return None };
            let is_read = size == content.len() as u64
                && self.spool.read_exact_at(&mut buffer, offset).is_ok();
            (is_read && buffer == content).then_some(path.as_str())
        })
    }

    /// Reports the entries that were skipped.
    pub fn warning(&self) -> Option<String> {
        self.skipped.as_ref().map(|(count, first)| {
            format!(
                "skipped {count} of the image's entries, such as {first:?}: names must be UTF-8 \
                 without control characters, at most 1024 bytes long and 64 levels deep"
            )
        })
    }
}

fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

fn invalid(path: &str, why: &'static str) -> ImageError {
    ImageError::Entry { path: path.to_owned(), why }
}
