//! Encrypted and authenticated objects in a bucket or a directory.
//!
//! Every object is an [`age`] file that is authenticated together with its full name. Only
//! `repository.json`, which names the cluster that owns the target, is plain text. File and cipher
//! work runs on blocking threads.

pub mod age;
mod backend;
mod directory;
mod listing;
mod marker;
mod sink;

use std::fs::File;
use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_api::{BackupSecrets, BackupTarget};
pub use rung_backup_setup::{
    Credentials, RecoveryKey, RepositoryError, parse_credentials, parse_target, refuse_url,
    split_s3_url,
};
use rung_backup_setup::{is_plain_path, target};
use rung_proto::ClusterId;
use tokio::sync::Mutex;

use self::age::Encryptor;
use self::backend::{Backend, blocking};
pub use self::marker::Owner;
use self::sink::{Decrypting, Discard, FileSink, MemorySink};

type Result<T, E = RepositoryError> = std::result::Result<T, E>;

/// The folder of the catalogs, which every target in use has.
pub const CATALOGS: &str = "catalog/";
/// How many catalogs are tried to identify a target without its `repository.json`.
const MAX_CATALOGS_TRIED: usize = 16;
/// The suffix of objects in the target. Names in this API do not have it.
const SUFFIX: &str = ".age";
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The prefix of the object with which [`Repository::claim`] tests a target.
const PROBE: &str = "rung-probe-";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Relative to the folder of the [`Repository`] that listed it, so it includes the prefix.
    pub name: String,
    /// The stored size, which exceeds the size of the contents.
    pub size: u64,
}

/// A view of one folder of a backup target.
#[derive(Clone)]
pub struct Repository {
    shared: Arc<Shared>,
    /// Empty, or ends with `/`.
    folder: String,
}

struct Shared {
    url: String,
    backend: Backend,
    key: RecoveryKey,
    /// The cluster that writes; `None` if the repository is read-only.
    writer: Option<ClusterId>,
    owner_checked: Mutex<Option<Instant>>,
    deletes_denied: AtomicBool,
}

impl Repository {
    /// Makes an empty target this cluster's, or checks that it already belongs to this cluster
    /// and key. Proves that objects can be put, read and listed.
    pub async fn claim(
        target: &BackupTarget,
        secrets: &BackupSecrets,
        cluster: ClusterId,
        name: &str,
    ) -> Result<Self> {
        let repository = Self::writer(target, secrets, cluster)?;
        let Shared { url, backend, key, .. } = &*repository.shared;
        let backend = backend.prepare().await?;
        let claimed = match marker::read(&backend, url, key, Some(cluster)).await {
            Ok(_) => true,
            Err(RepositoryError::NoRepository { .. }) => false,
            Err(error) => return Err(error),
        };
        if !claimed && let Some(example) = backend.foreign_entry().await? {
            return Err(RepositoryError::NotEmpty { url: url.clone(), example });
        }
        // The probe comes first, so that a failed setup does not bind the target to its key.
        let owner_checked = Mutex::new(Some(Instant::now()));
        let (url, key, writer) = (url.clone(), key.clone(), Some(cluster));
        let deletes_denied = AtomicBool::new(false);
        let unclaimed =
            Arc::new(Shared { url, backend, key, writer, owner_checked, deletes_denied });
        let probed = Self { shared: Arc::clone(&unclaimed), folder: String::new() };
        let may_delete = Box::pin(probed.probe()).await?;
        repository.shared.deletes_denied.store(!may_delete, Ordering::Relaxed);
        if !claimed {
            let owner = Owner { cluster, name: name.to_owned() };
            marker::write(&unclaimed.backend, &unclaimed.key, owner).await?;
        }
        repository.check_owner().await?;
        Ok(repository)
    }

    /// Whether [`Repository::claim`] found that the credentials cannot delete objects.
    pub fn deletes_denied(&self) -> bool {
        self.shared.deletes_denied.load(Ordering::Relaxed)
    }

    /// Does no I/O. The target's owner is checked before the first write or delete, and again
    /// every minute.
    pub fn writer(
        target: &BackupTarget,
        secrets: &BackupSecrets,
        cluster: ClusterId,
    ) -> Result<Self> {
        Self::new(target, secrets, Some(cluster))
    }

    /// Opens the target of any cluster, read-only. Fails if the key is wrong. It does not need
    /// `repository.json` if the key authenticates a catalog.
    pub async fn open(target: &BackupTarget, secrets: &BackupSecrets) -> Result<Self> {
        let repository = Self::new(target, secrets, None)?;
        if let Err(error) = repository.owner().await {
            repository.accept_lost_marker(error).await?;
        }
        Ok(repository)
    }

    fn new(
        target: &BackupTarget,
        secrets: &BackupSecrets,
        writer: Option<ClusterId>,
    ) -> Result<Self> {
        let shared = Shared {
            url: target.url.clone(),
            backend: Backend::new(target, secrets)?,
            key: RecoveryKey::parse(secrets.key.as_bytes())?,
            writer,
            owner_checked: Mutex::new(None),
            deletes_denied: AtomicBool::new(false),
        };
        Ok(Self { shared: Arc::new(shared), folder: String::new() })
    }

    /// Reads and authenticates `repository.json`.
    pub async fn owner(&self) -> Result<Owner> {
        let Shared { url, backend, key, writer, .. } = &*self.shared;
        marker::read(backend, url, key, *writer).await
    }

    /// Writes `repository.json` again if it is missing or damaged. Returns whether it was.
    pub async fn repair_marker(&self, name: &str) -> Result<bool> {
        let Shared { backend, key, writer, .. } = &*self.shared;
        let cluster = writer.ok_or(RepositoryError::ReadOnly)?;
        let Err(error) = self.owner().await else { return Ok(false) };
        self.accept_lost_marker(error).await?;
        marker::write(backend, key, Owner { cluster, name: name.to_owned() }).await.map(|()| true)
    }

    /// Returns the error of `repository.json`, unless a catalog proves that the target is this
    /// key's.
    async fn accept_lost_marker(&self, error: RepositoryError) -> Result<()> {
        use RepositoryError::{NoRepository, WrongKey};
        if !error.is_damage() && !matches!(error, NoRepository { .. } | WrongKey { .. }) {
            return Err(error);
        }
        for entry in self.list(CATALOGS).await?.iter().rev().take(MAX_CATALOGS_TRIED) {
            if self.is_intact(&entry.name).await? {
                return Ok(());
            }
        }
        Err(error)
    }

    #[must_use]
    pub fn folder(&self, name: &str) -> Self {
        Self { shared: Arc::clone(&self.shared), folder: self.folder_path(name) }
    }

    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        let size = bytes.len() as u64;
        self.store(name, Box::new(Cursor::new(bytes)), Some(size)).await
    }

    pub async fn put_file(&self, name: &str, path: &Path) -> Result<()> {
        let path = path.to_owned();
        let (file, size) = blocking(move || {
            let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
            opened.map(|(size, file)| (file, size)).map_err(RepositoryError::io(&path))
        })
        .await?;
        self.store(name, Box::new(file), Some(size)).await
    }

    /// Stores a stream of unknown length. A read error leaves no object.
    pub async fn put_reader(&self, name: &str, reader: Box<dyn Read + Send>) -> Result<()> {
        self.store(name, reader, None).await
    }

    /// Like [`Repository::put_reader`], for a stream that may have many gigabytes. An estimate of
    /// its maximum length allows parts of equal size, which Cloudflare R2 requires.
    pub async fn put_large(
        &self,
        name: &str,
        reader: Box<dyn Read + Send>,
        max_bytes: u64,
    ) -> Result<()> {
        self.store(name, reader, Some(max_bytes)).await
    }

    /// Fails if the contents exceed `max_bytes`.
    pub fn get<'a>(&'a self, name: &'a str, max_bytes: u64) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let name = self.full_name(name)?;
            let sink = Decrypting::new(&self.shared.key, &name, MemorySink::new(&name, max_bytes));
            self.shared.backend.get(&name, SUFFIX, sink).await
        })
    }

    /// Creates or replaces `path` only after the whole object has been verified and synced.
    pub fn get_file<'a>(&'a self, name: &'a str, path: &'a Path) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let name = self.full_name(name)?;
            let sink = Decrypting::new(&self.shared.key, &name, FileSink::new(path));
            self.shared.backend.get(&name, SUFFIX, sink).await
        })
    }

    /// Reads and authenticates a whole object. Returns false if it is missing or damaged.
    pub fn is_intact<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let name = self.full_name(name)?;
            let sink = Decrypting::new(&self.shared.key, &name, Discard);
            match self.shared.backend.get(&name, SUFFIX, sink).await {
                Err(error) if error.is_damage() => Ok(false),
                result => result.map(|()| true),
            }
        })
    }

    /// Succeeds also if there is no such object.
    pub fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let name = self.full_name(name)?;
            self.check_owner().await?;
            self.shared.backend.delete(&format!("{name}{SUFFIX}")).await
        })
    }

    fn store<'a>(
        &'a self,
        name: &'a str,
        data: Box<dyn Read + Send>,
        size: Option<u64>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let name = self.full_name(name)?;
            self.check_owner().await?;
            let encrypted = Box::new(Encryptor::new(&self.shared.key, &name, data));
            self.shared.backend.put(&format!("{name}{SUFFIX}"), encrypted, size).await
        })
    }

    async fn check_owner(&self) -> Result<()> {
        if self.shared.writer.is_none() {
            return Err(RepositoryError::ReadOnly);
        }
        // The lock is not held during the request: if the target is down, all callers fail at once.
        let checked = *self.shared.owner_checked.lock().await;
        if checked.is_none_or(|time| time.elapsed() >= OWNER_CHECK_INTERVAL) {
            self.owner().await?;
            *self.shared.owner_checked.lock().await = Some(Instant::now());
        }
        Ok(())
    }

    /// Returns whether objects can be deleted.
    async fn probe(&self) -> Result<bool> {
        let name = format!("{PROBE}{:016x}", rand::random::<u64>());
        self.put(&name, name.clone().into()).await?;
        let (read, listed) = (self.get(&name, 1024).await, self.list(&name).await);
        let deleted = self.delete(&name).await;
        if read? != name || listed?.len() != 1 {
            return Err(RepositoryError::Inconsistent { url: self.shared.url.clone() });
        }
        deleted.map(|()| true).or_else(|error| error.ignore_denied().map(|()| false))
    }

    fn folder_path(&self, name: &str) -> String {
        match name.trim_matches('/') {
            "" => self.folder.clone(),
            name => format!("{}{name}/", self.folder),
        }
    }

    fn full_name(&self, name: &str) -> Result<String> {
        let name = format!("{}{name}", self.folder);
        if is_plain_path(&name) { Ok(name) } else { Err(RepositoryError::InvalidName { name }) }
    }
}
