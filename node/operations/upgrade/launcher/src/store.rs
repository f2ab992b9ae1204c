//! The `upgrade` directory of a node: at most two binaries, and the record of which one to run.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ring::digest::{Context, SHA256};
use rung_proto::OperationId;
use rung_system::durable;
use serde::{Deserialize, Serialize};

const RECORD_FILE: &str = "record.json";
/// The free space that a new binary must leave for the node's data.
const MIN_FREE_BYTES: u64 = 128 << 20;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is damaged: {source}", path.display())]
    Damaged { path: PathBuf, source: serde_json::Error },
    #[error("{} belongs to another user", .0.display())]
    ForeignOwner(PathBuf),
    #[error("the binary needs {} MiB of free space, and {} MiB are left", needed >> 20, free >> 20)]
    NoSpace { needed: u64, free: u64 },
    #[error("the binary does not match its checksum")]
    WrongChecksum,
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |source| StoreError::Io { path: path.to_owned(), source }
}

/// Identifies the content of a binary.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fingerprint {
    pub size: u64,
    pub sha256: String,
}

impl Fingerprint {
    /// # Errors
    /// When the file cannot be read.
    pub fn of(path: &Path) -> Result<Self, StoreError> {
        File::open(path).and_then(|file| Self::copy(file, io::sink())).map_err(at(path))
    }

    /// Whether a file has this content. It is read only if its size matches.
    pub fn matches(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|it| it.len() == self.size)
            && Self::of(path).is_ok_and(|it| it == *self)
    }

    fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<Self> {
        let (mut context, mut buffer, mut size) = (Context::new(&SHA256), vec![0; 256 << 10], 0);
        loop {
            let count = from.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            context.update(&buffer[..count]);
            to.write_all(&buffer[..count])?;
            size += count as u64;
        }
        let sha256 = context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self { size, sha256 })
    }
}

/// A binary that runs until the cluster confirms it or its time is up.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trial {
    pub operation: OperationId,
    pub sha256: String,
    pub timeout_ms: u64,
}

/// How a trial ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    pub operation: OperationId,
    pub failure: Option<String>,
}

/// Which binary the node runs. The node writes it, and so does the launcher while it has no child.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The SHA-256 of the confirmed binary, which runs in place of the installed one.
    pub active: Option<String>,
    /// The installed binary that `active` replaces. Installing another one supersedes `active`.
    pub installed: Option<Fingerprint>,
    pub trial: Option<Trial>,
    pub outcome: Option<Outcome>,
}

impl Record {
    /// Makes the binary on trial permanent.
    pub fn confirm_trial(&mut self) {
        if let Some(Trial { operation, sha256, .. }) = self.trial.take() {
            self.active = Some(sha256);
            self.outcome = Some(Outcome { operation, failure: None });
        }
    }

    /// Ends the trial, if any, so that the previous binary runs next.
    pub fn fail_trial(&mut self, reason: &str) {
        if let Some(Trial { operation, .. }) = self.trial.take() {
            self.outcome = Some(Outcome { operation, failure: Some(reason.to_owned()) });
        }
    }
}

/// The format that a data directory is marked with, if it can be read.
pub(crate) fn marked_format(data_dir: &Path) -> Option<u32> {
    fs::read_to_string(data_dir.join("format")).ok()?.trim().parse().ok()
}

/// All methods block on the disk.
#[derive(Clone, Debug)]
pub struct BinaryStore {
    dir: PathBuf,
}

impl BinaryStore {
    pub fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("upgrade") }
    }

    /// The data directory that stores a binary, if one does.
    pub(crate) fn data_dir_of(binary: &Path) -> Option<&Path> {
        let data_dir = binary.ancestors().nth(3)?;
        binary.starts_with(Self::new(data_dir).dir).then_some(data_dir)
    }

    /// Each binary has its own directory, so that its process is named `rungd`.
    pub fn path(&self, sha256: &str) -> PathBuf {
        self.dir.join(sha256).join("rungd")
    }

    /// # Errors
    /// When the record is damaged, or another user could have chosen the binary that it names.
    pub fn load(&self) -> Result<Record, StoreError> {
        let path = self.dir.join(RECORD_FILE);
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Record::default()),
            opened => opened.map_err(at(&path))?,
        };
        let owner = file.metadata().map_err(at(&path))?.uid();
        if owner != 0 && owner != rustix::process::geteuid().as_raw() {
            return Err(StoreError::ForeignOwner(path));
        }
        serde_json::from_reader(io::BufReader::new(file))
            .map_err(|source| StoreError::Damaged { path, source })
    }

    /// Replaces the record atomically and durably.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn save(&self, record: &Record) -> Result<(), StoreError> {
        let path = self.dir.join(RECORD_FILE);
        let write = || {
            create_private_dir(&self.dir)?;
            let temporary = path.with_extension("new");
            let mut file = create_file(&temporary, 0o600)?;
            file.write_all(&serde_json::to_vec_pretty(record)?)?;
            durable::commit(&file, &temporary, &path)
        };
        write().map_err(at(&path))
    }

    /// Stores a binary durably, provided that it has the expected content.
    ///
    /// # Errors
    /// When the content differs, space is short, or the disk fails.
    pub fn add(&self, expected: &Fingerprint, content: impl Read) -> Result<(), StoreError> {
        let (dir, path) = (self.dir.join(&expected.sha256), self.path(&expected.sha256));
        create_private_dir(&self.dir).and_then(|()| create_private_dir(&dir)).map_err(at(&dir))?;
        let disk = rustix::fs::statvfs(&dir).map_err(io::Error::from).map_err(at(&dir))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let needed = expected.size.saturating_add(MIN_FREE_BYTES);
        if free < needed {
            return Err(StoreError::NoSpace { needed, free });
        }
        let temporary = path.with_extension("new");
        let file = create_file(&temporary, 0o755).map_err(at(&temporary))?;
        let content = content.take(expected.size.saturating_add(1));
        if Fingerprint::copy(content, &file).map_err(at(&temporary))? != *expected {
            return Err(StoreError::WrongChecksum);
        }
        durable::commit(&file, &temporary, &path).map_err(at(&path))
    }

    /// Removes the binaries that the record does not name.
    pub fn prune(&self, record: &Record) {
        let trial = record.trial.as_ref().map(|trial| &trial.sha256);
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let is_used = record.active.iter().chain(trial).any(|it| entry.file_name() == **it);
            if !is_used
                && entry.file_type().is_ok_and(|it| it.is_dir())
                && let Err(error) = fs::remove_dir_all(entry.path())
            {
                tracing::warn!(%error, path = %entry.path().display(), "cannot remove a binary");
            }
        }
    }
}

fn create_private_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| durable::sync_parent(path)),
    }
}

fn create_file(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().create(true).truncate(true).write(true).mode(mode).open(path)
}
