//! Reads the certificate files of a directory. These functions block.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rung_certificate::{CertificateError, KeyedChain, MAX_FILE_BYTES, Material};

/// The limit for one directory: a chain and a key for each of the cluster's certificates.
const MAX_FILES: usize = 2_000;

/// When each file was last written, and its length.
pub type Stamps = BTreeMap<PathBuf, Option<(SystemTime, u64)>>;

/// Why a pair of files is not served.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} cannot be used: {source}", path.display())]
    Unusable { path: PathBuf, source: CertificateError },
}

impl FileError {
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "make it readable for the node's user, or remove it",
            Self::Unusable { source, .. } => source.remedy(),
        }
    }
}

/// `NAME.crt` with its key.
pub struct Pair {
    pub path: PathBuf,
    /// `NAME` in lower case.
    pub stem: String,
    pub keyed: KeyedChain,
}

pub fn stamps(directory: &Path) -> Stamps {
    let stamp = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    // Most nodes have no such directory.
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().take(MAX_FILES);
    entries.map(|entry| entry.path()).map(|path| (path.clone(), stamp(&path))).collect()
}

/// The usable pairs in the order of their names, and the errors of the others.
pub fn load(directory: &Path) -> (Vec<Pair>, Vec<FileError>) {
    let (mut pairs, mut errors) = (Vec::new(), Vec::new());
    let is_chain = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "crt");
    for path in stamps(directory).into_keys().filter(is_chain) {
        match load_pair(path) {
            Ok(pair) => pairs.push(pair),
            Err(error) => errors.push(error),
        }
    }
    (pairs, errors)
}

/// The key is in `NAME.key`, or else in `NAME.crt` itself.
pub fn load_pair(path: PathBuf) -> Result<Pair, FileError> {
    let key = Some(path.with_extension("key")).filter(|key| key.exists());
    let mut material = Material::default();
    for path in [path.clone()].into_iter().chain(key) {
        match read(&path).map(|bytes| material.add(&bytes)) {
            Ok(Ok(())) => {}
            Ok(Err(source)) => return Err(FileError::Unusable { path, source }),
            Err(source) => return Err(FileError::Unreadable { path, source }),
        }
    }
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    match material.assemble() {
        Ok(keyed) => Ok(Pair { path, stem, keyed }),
        Err(source) => Err(FileError::Unusable { path, source }),
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block forever.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
