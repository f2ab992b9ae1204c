//! Stored bytes under keys, in a bucket or a directory.

use std::io::Read;
use std::path::Path;

use rung_api::{BackupSecrets, BackupTarget};
use rung_s3_client::{Attributes, Client, Config, ErrorKind, ListRequest, ReaderSource};

use crate::directory::Directory;
use crate::sink::Sink;
use crate::{Entry, PROBE, RepositoryError, Result, split_s3_url, target};

/// Downloaded bytes go to a blocking thread in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(crate) enum Backend {
    Bucket(Bucket),
    Directory(Directory),
}

#[derive(Clone)]
pub(crate) struct Bucket {
    client: Client,
    /// Empty, or ends with `/`.
    root: String,
}

impl Backend {
    pub fn new(target: &BackupTarget, secrets: &BackupSecrets) -> Result<Self> {
        let Some((bucket, prefix)) = split_s3_url(&target.url) else {
            let path = Path::new(&target.url);
            if !path.is_absolute() {
                return Err(target::invalid("the directory's path is not absolute"));
            }
            return Ok(Self::Directory(Directory::new(path)));
        };
        if secrets.access_key_id.is_empty() || secrets.secret_access_key.is_empty() {
            let why = "an s3:// target needs --credentials-file".to_owned();
            return Err(RepositoryError::InvalidCredentials { why });
        }
        let client = Client::new(Config {
            access_key_id: secrets.access_key_id.clone(),
            secret_access_key: secrets.secret_access_key.clone(),
            session_token: secrets.session_token.clone(),
            ..target::client_config(target, bucket)
        })?;
        let root = match prefix.trim_end_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        Ok(Self::Bucket(Bucket { client, root }))
    }

    /// A backend for setting up the target, which works without `repository.json`.
    pub async fn prepare(&self) -> Result<Self> {
        match self {
            Self::Bucket(_) => Ok(self.clone()),
            Self::Directory(directory) => directory.prepare().await.map(Self::Directory),
        }
    }

    /// A name that shows that the target is used for something else.
    pub async fn foreign_entry(&self) -> Result<Option<String>> {
        let (entries, _) = self.list("", "", Some(1000)).await?;
        let mut names = entries.into_iter().map(|entry| entry.name);
        // Web consoles create a folder as an empty object that is named like the prefix.
        Ok(names.find(|name| !name.is_empty() && !name.starts_with(PROBE)))
    }

    pub async fn put(
        &self,
        key: &str,
        data: Box<dyn Read + Send>,
        size: Option<u64>,
    ) -> Result<()> {
        let Bucket { client, root } = match self {
            Self::Bucket(bucket) => bucket,
            Self::Directory(directory) => return directory.put(key, data).await,
        };
        let (path, attributes) = (format!("{root}{key}"), Attributes::new());
        match Box::pin(client.upload(&path, &attributes, size, ReaderSource::new(data))).await {
            Err(error) if error.kind == ErrorKind::Source => {
                Err(RepositoryError::Source { name: key.to_owned(), why: error.detail })
            }
            result => Ok(result.map(drop)?),
        }
    }

    pub async fn get<S: Sink>(&self, name: &str, suffix: &str, sink: S) -> Result<S::Output> {
        let key = format!("{name}{suffix}");
        let output = match self {
            Self::Bucket(bucket) => Box::pin(bucket.get(&key, sink)).await?,
            Self::Directory(directory) => directory.get(&key, sink).await?,
        };
        output.ok_or_else(|| RepositoryError::NotFound { name: name.to_owned() })
    }

    pub async fn delete(&self, key: &str) -> Result<()> {
        match self {
            Self::Bucket(bucket) => Ok(bucket.client.delete(&(bucket.root.clone() + key)).await?),
            Self::Directory(directory) => directory.delete(key).await,
        }
    }

    /// The keys after `after` in ascending order, and whether more may follow. With a limit, this
    /// is one page, whose length a bucket chooses itself.
    pub async fn list(
        &self,
        prefix: &str,
        after: &str,
        limit: Option<usize>,
    ) -> Result<(Vec<Entry>, bool)> {
        let Bucket { client, root } = match self {
            Self::Bucket(bucket) => bucket,
            Self::Directory(directory) => return directory.list(prefix, after, limit).await,
        };
        let after = if after.is_empty() { String::new() } else { format!("{root}{after}") };
        let prefix = format!("{root}{prefix}");
        let mut listing = client.list(ListRequest { prefix, after, by_folder: false });
        let mut entries = Vec::new();
        while let Some(page) = listing.page().await? {
            entries.extend(page.objects.into_iter().filter_map(|object| {
                Some(Entry { name: object.key.strip_prefix(root)?.to_owned(), size: object.size })
            }));
            if limit.is_some() {
                break;
            }
        }
        Ok((entries, !listing.is_done()))
    }

    /// `folder` is empty or ends with `/`.
    pub async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let Bucket { client, root } = match self {
            Self::Bucket(bucket) => bucket,
            Self::Directory(directory) => return directory.folders(folder).await,
        };
        let prefix = format!("{root}{folder}");
        let request = ListRequest { prefix: prefix.clone(), by_folder: true, after: String::new() };
        let (mut listing, mut names) = (client.list(request), Vec::new());
        while let Some(page) = listing.page().await? {
            let name = |it: &String| Some(it.strip_prefix(&prefix)?.strip_suffix('/')?.to_owned());
            names.extend(page.folders.iter().filter_map(name));
        }
        Ok(names)
    }
}

impl Bucket {
    async fn get<S: Sink>(&self, key: &str, mut sink: S) -> Result<Option<S::Output>> {
        let mut download = match self.client.get(&format!("{}{key}", self.root)).await {
            Err(error) if error.kind == ErrorKind::NoSuchKey => return Ok(None),
            result => result?,
        };
        let mut batch = Vec::new();
        while let Some(chunk) = download.chunk().await? {
            batch.extend_from_slice(&chunk);
            if batch.len() >= BATCH_BYTES {
                let batch = std::mem::take(&mut batch);
                sink = blocking(move || sink.write(&batch).map(|()| sink)).await?;
            }
        }
        blocking(move || sink.write(&batch).and_then(|()| sink.finish())).await.map(Some)
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}
