//! A target that is a directory, usually on a network file system.
//!
//! Every operation requires `repository.json` or the catalogs. Otherwise an unmounted share would
//! look like an empty target, and backups would fill the disk below the mount point.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rung_system::durable;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::marker::MARKER;
use crate::sink::Sink;
use crate::{CATALOGS, Entry, RepositoryError, Result};

/// The folder of files that are being written.
const INCOMING: &str = ".incoming";
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds the threads that a hung file server can block.
const MAX_THREADS: usize = 64;
const COPY_BYTES: u64 = 256 << 10;
/// Keeps each sync well within the idle timeout.
const SYNC_BYTES: usize = 32 << 20;

#[derive(Clone)]
pub(crate) struct Directory {
    root: PathBuf,
    needs_marker: bool,
    threads: Arc<Semaphore>,
}

/// One operation on its blocking thread.
struct Operation {
    root: PathBuf,
    needs_marker: bool,
    /// Dangles once the caller has stopped waiting.
    progress: Weak<AtomicU64>,
}

impl Directory {
    pub fn new(root: &Path) -> Self {
        Self { root: root.into(), needs_marker: true, threads: Semaphore::new(MAX_THREADS).into() }
    }

    /// Creates the directory, but not its parents.
    pub async fn prepare(&self) -> Result<Self> {
        let directory = Self { needs_marker: false, ..self.clone() };
        directory
            .run(|it| create_directory(&it.root).map_err(RepositoryError::io(&it.root)))
            .await?;
        Ok(directory)
    }

    pub async fn put(&self, key: &str, mut data: Box<dyn Read + Send>) -> Result<()> {
        let key = key.to_owned();
        self.run(move |operation| operation.put(&key, &mut data)).await
    }

    pub async fn get<S: Sink>(&self, key: &str, mut sink: S) -> Result<Option<S::Output>> {
        let path = self.root.join(key);
        self.run(move |operation| {
            let failed = RepositoryError::io(&path);
            let Some(mut file) = optional(File::open(&path)).map_err(&failed)? else {
                return Ok(None);
            };
            let mut buffer = Vec::new();
            while read_chunk(&mut file, &mut buffer).map_err(&failed)? {
                operation.advance()?;
                sink.write(&buffer)?;
            }
            sink.finish().map(Some)
        })
        .await
    }

    pub async fn delete(&self, key: &str) -> Result<()> {
        let path = self.root.join(key);
        self.run(move |operation| {
            optional(fs::remove_file(&path)).map_err(RepositoryError::io(&path))?;
            // As in a bucket, a folder exists only while it has objects.
            let mut folders = path.ancestors().skip(1);
            let kept = folders.find(|it| *it == operation.root || fs::remove_dir(it).is_err());
            let synced = kept.map_or(Ok(None), |folder| optional(durable::sync_dir(folder)));
            synced.map(drop).map_err(RepositoryError::io(&path))
        })
        .await
    }

    pub async fn list(
        &self,
        prefix: &str,
        after: &str,
        limit: Option<usize>,
    ) -> Result<(Vec<Entry>, bool)> {
        let (prefix, after) = (prefix.to_owned(), after.to_owned());
        let limit = limit.unwrap_or(usize::MAX);
        self.run(move |operation| {
            let start = prefix.rfind('/').map_or("", |slash| &prefix[..=slash]);
            // A depth-first walk in key order; the next key is on top.
            let (mut pending, mut entries) = (operation.children(start)?, Vec::new());
            while entries.len() < limit
                && let Some(name) = pending.pop()
            {
                let is_folder = name.ends_with('/');
                let wanted = name > after || (is_folder && after.starts_with(&name));
                if !wanted || !name.starts_with(&prefix) {
                    continue;
                }
                operation.advance()?;
                let path = operation.root.join(&name);
                if is_folder {
                    pending.extend(operation.children(&name)?);
                } else if let Some(metadata) =
                    optional(fs::metadata(&path)).map_err(RepositoryError::io(&path))?
                {
                    entries.push(Entry { name, size: metadata.len() });
                }
            }
            Ok((entries, !pending.is_empty()))
        })
        .await
    }

    pub async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let folder = folder.to_owned();
        self.run(move |operation| {
            let name = |key: &String| Some(key[folder.len()..].strip_suffix('/')?.to_owned());
            Ok(operation.children(&folder)?.iter().filter_map(name).collect())
        })
        .await
    }

    /// Runs `work` on a blocking thread, and waits for as long as it makes progress.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Operation) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let stalled = || RepositoryError::Stalled { path: self.root.clone() };
        let permit = timeout(IDLE_TIMEOUT, Arc::clone(&self.threads).acquire_owned()).await;
        let permit = permit.map_err(|_| stalled())?;
        let progress = Arc::new(AtomicU64::new(0));
        let operation = Operation {
            root: self.root.clone(),
            needs_marker: self.needs_marker,
            progress: Arc::downgrade(&progress),
        };
        let mut task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            operation.check_marker()?;
            work(&operation)
        });
        loop {
            let before = progress.load(Ordering::Relaxed);
            match timeout(IDLE_TIMEOUT, &mut task).await {
                Ok(result) => return result?,
                Err(_) if progress.load(Ordering::Relaxed) == before => return Err(stalled()),
                Err(_) => {}
            }
        }
    }
}

impl Operation {
    /// Reports progress. Fails if the caller has gone, so that a cancelled write leaves no object.
    fn advance(&self) -> Result<()> {
        let stalled = || RepositoryError::Stalled { path: self.root.clone() };
        self.progress.upgrade().ok_or_else(stalled)?.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn check_marker(&self) -> Result<()> {
        let exists =
            |name| self.root.join(name).try_exists().map_err(RepositoryError::io(&self.root));
        if self.needs_marker && !exists(MARKER)? && !exists(CATALOGS)? {
            return Err(RepositoryError::NoRepository { url: self.root.display().to_string() });
        }
        Ok(())
    }

    fn put(&self, key: &str, data: &mut dyn Read) -> Result<()> {
        let (path, incoming) = (self.root.join(key), self.root.join(INCOMING));
        let failed = RepositoryError::io(&path);
        let unreadable =
            |error: io::Error| RepositoryError::Source { name: key.into(), why: error.to_string() };
        create_directory(&incoming).map_err(&failed)?;
        remove_abandoned(&incoming);
        let readable = Permissions::from_mode(0o666);
        let file = tempfile::Builder::new().permissions(readable).tempfile_in(&incoming);
        let (mut file, mut buffer, mut unsynced) = (file.map_err(&failed)?, Vec::new(), 0);
        while read_chunk(data, &mut buffer).map_err(unreadable)? {
            self.advance()?;
            file.write_all(&buffer).map_err(&failed)?;
            unsynced += buffer.len();
            if unsynced >= SYNC_BYTES {
                file.as_file().sync_data().map_err(&failed)?;
                unsynced = 0;
            }
        }
        file.as_file().sync_all().map_err(&failed)?;
        self.advance()?;
        let temporary = file.into_temp_path();
        // A concurrent delete may remove a folder that is still empty.
        let mut attempts = (0..8).map(|_| self.publish(&temporary, key));
        let result = attempts.find(|it| !matches!(it, Err(e) if e.kind() == ErrorKind::NotFound));
        result.unwrap_or_else(|| Err(ErrorKind::NotFound.into())).map_err(failed)
    }

    fn publish(&self, temporary: &Path, key: &str) -> io::Result<()> {
        let mut folder = self.root.clone();
        for name in Path::new(key).parent().into_iter().flatten() {
            folder.push(name);
            create_directory(&folder)?;
        }
        durable::rename(temporary, &self.root.join(key))
    }

    /// The keys directly in a folder, in descending order. Those of folders end with `/`.
    fn children(&self, folder: &str) -> Result<Vec<String>> {
        let path = self.root.join(folder);
        let failed = RepositoryError::io(&path);
        let mut keys = Vec::new();
        for entry in optional(fs::read_dir(&path)).map_err(&failed)?.into_iter().flatten() {
            self.advance()?;
            let entry = entry.map_err(&failed)?;
            let name = entry.file_name();
            if folder.is_empty() && (name == INCOMING || name == "lost+found") {
                continue;
            }
            if let Some(kind) = optional(entry.file_type()).map_err(&failed)? {
                let slash = if kind.is_dir() { "/" } else { "" };
                keys.push(format!("{folder}{}{slash}", name.to_string_lossy()));
            }
        }
        keys.sort_unstable_by(|a, b| b.cmp(a));
        Ok(keys)
    }
}

/// Refills `buffer`, and returns false at the end.
fn read_chunk(reader: &mut dyn Read, buffer: &mut Vec<u8>) -> io::Result<bool> {
    buffer.clear();
    Ok(reader.take(COPY_BYTES).read_to_end(buffer)? > 0)
}

fn create_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Ok(()) => durable::sync_parent(path),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes what crashed writers left behind. The next write tries again after a failure.
fn remove_abandoned(incoming: &Path) {
    for entry in fs::read_dir(incoming).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
