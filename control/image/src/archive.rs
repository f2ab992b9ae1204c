//! Image archives: an OCI layout in a tar file, or the older format of `docker save`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rung_bundle::Limits;
use serde::Deserialize;

use crate::entries::{Meter, normalize, split};
use crate::oci::{self, Config, Layer, Store};
use crate::{ImageError, stream};

/// The limit on the headers of all members, and thus on the memory for their names.
const MAX_INDEX_BYTES: u64 = 64 << 20;

pub(crate) struct Archive {
    path: PathBuf,
    file: File,
    members: BTreeMap<String, Member>,
}

enum Member {
    File {
        offset: u64,
        size: u64,
    },
    /// `docker save` stores a repeated layer as a link.
    Link(String),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerManifest {
    config: String,
    layers: Vec<String>,
}

impl Archive {
    pub fn new(mut file: File, path: &Path, limits: &Limits) -> Result<Self, ImageError> {
        let unreadable = |source| ImageError::Read { path: path.to_owned(), source };
        let kind = file.metadata().map_err(unreadable)?.file_type();
        if kind.is_dir() {
            return Err(unreadable(std::io::ErrorKind::IsADirectory.into()));
        }
        let mut start = [0; 4];
        let is_plain = file.read_at(&mut start, 0).is_ok() && !stream::is_compressed(&start);
        // Members come in any order, so a pipe or a compressed archive needs a seekable copy.
        if !kind.is_file() || !is_plain {
            let mut copy = tempfile::tempfile().map_err(ImageError::Spool)?;
            let meter = Meter::new(limits.decompressed, 0);
            stream::spool(meter.wrap(stream::decompress(file)?), &mut copy)?;
            copy.rewind().map_err(ImageError::Spool)?;
            file = copy;
        }
        Ok(Self { path: path.to_owned(), members: index(&file, path)?, file })
    }

    pub fn image(&mut self, architecture: &str) -> Result<(Config, Vec<Layer>), ImageError> {
        // Docker writes both. Its index can list variants and attestations that were never pulled,
        // while `manifest.json` names an image that is complete, but for only one platform.
        match self.members.contains_key("manifest.json").then(|| self.docker_image(architecture)) {
            None | Some(Err(_)) if self.members.contains_key("index.json") => {
                let root = oci::read_document(self.blob("index.json")?)?;
                oci::resolve(self, &root, architecture)
            }
            result => result.unwrap_or_else(|| Err(ImageError::NotAnImage(self.path.clone()))),
        }
    }

    fn docker_image(&mut self, architecture: &str) -> Result<(Config, Vec<Layer>), ImageError> {
        let json = oci::read_document(self.blob("manifest.json")?)?;
        let images: Vec<DockerManifest> = oci::parse("manifest.json", &json)?;
        let [image] = &images[..] else { return Err(ImageError::Ambiguous(images.len())) };
        oci::check_layer_count(image.layers.len())?;
        let json = oci::read_document(self.blob(&image.config)?)?;
        let (config, digests) = oci::parse_config(&json, architecture)?;
        if digests.len() != image.layers.len() {
            return Err(ImageError::Unsupported("its configuration lists other layers"));
        }
        let layers = image.layers.iter().zip(digests).map(|(name, digest)| {
            let (_, size) = self.locate(name)?;
            Ok(Layer { name: name.clone(), size, digest, digest_is_of_tar: true })
        });
        Ok((config, layers.collect::<Result<_, ImageError>>()?))
    }

    /// Returns the offset and size of a member, given its path or digest.
    fn locate(&self, name: &str) -> Result<(u64, u64), ImageError> {
        let by_digest = || self.members.get(&format!("blobs/{}", name.replacen(':', "/", 1)));
        let member = match self.members.get(&normalize(name)).or_else(by_digest) {
            Some(Member::Link(target)) => self.members.get(target),
            member => member,
        };
        match member {
            Some(Member::File { offset, size }) => Ok((*offset, *size)),
            _ => Err(ImageError::Missing(name.to_owned())),
        }
    }
}

impl Store for Archive {
    fn blob(&mut self, name: &str) -> Result<Box<dyn Read + '_>, ImageError> {
        let (offset, size) = self.locate(name)?;
        self.file.seek(SeekFrom::Start(offset)).map_err(ImageError::Damaged)?;
        Ok(Box::new((&self.file).take(size)))
    }
}

fn index(file: &File, path: &Path) -> Result<BTreeMap<String, Member>, ImageError> {
    let meter = Meter::new(MAX_INDEX_BYTES, 0);
    let mut archive = tar::Archive::new(meter.wrap(file));
    let mut entries = archive.entries_with_seek().map_err(ImageError::from_read)?;
    let mut members = BTreeMap::new();
    loop {
        let entry = match meter.next(&mut entries) {
            Ok(Some(entry)) => entry,
            Ok(None) => return Ok(members),
            Err(_) if members.is_empty() => return Err(ImageError::NotAnImage(path.to_owned())),
            Err(error) => return Err(error),
        };
        let name = normalize(&String::from_utf8_lossy(&entry.path_bytes()));
        let target = entry.link_name_bytes().unwrap_or_default();
        let target = String::from_utf8_lossy(&target);
        let member = match entry.header().entry_type() {
            tar::EntryType::Regular => {
                Member::File { offset: entry.raw_file_position(), size: entry.size() }
            }
            tar::EntryType::Symlink => {
                Member::Link(normalize(&format!("{}/{target}", split(&name).0)))
            }
            tar::EntryType::Link => Member::Link(normalize(&target)),
            _ => continue,
        };
        members.insert(name, member);
    }
}
