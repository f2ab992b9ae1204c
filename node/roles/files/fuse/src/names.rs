//! Looking up, creating, renaming and deleting names.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use fuser::{Errno, FileType};
use futures_util::future::try_join;
use futures_util::{StreamExt, stream};
use rung_bucket::{Attributes, Condition, ListQuery, MAX_KEY_BYTES, NewObject, Object};

use crate::changes::Kind;
use crate::handle::Handle;
use crate::inodes::{Place, ROOT, Version};
use crate::metadata::Metadata;
use crate::upload::Trigger;
use crate::volume::{Result, Volume, errno};

pub(crate) const MAX_NAME_BYTES: usize = 255;
const MAX_LINK_BYTES: u64 = 4095;
/// How often `create` tries while other clients create and delete the same name.
const CREATE_ATTEMPTS: usize = 8;
const LOOKUP_RETRIES: usize = 2;

enum Lookup {
    Found(u64),
    /// It is unknown whether the bucket's response or the local inode is newer.
    Raced,
    /// Another client has changed the file since this inode's changes began, at this ETag.
    Diverged(u64, Option<String>),
}

impl Volume {
    fn child_key(&self, parent: u64, name: &OsStr) -> Result<String> {
        let name = name.to_str().ok_or(Errno::EILSEQ)?;
        let key = format!("{}{name}", self.inodes().get(parent)?.key()?);
        match name.len() <= MAX_NAME_BYTES && key.len() <= MAX_KEY_BYTES {
            true => Ok(key),
            false => Err(Errno::ENAMETOOLONG),
        }
    }

    /// A file hides a directory of the same name, which only S3 clients can create.
    pub async fn look_up(&self, parent: u64, name: &OsStr) -> Result<u64> {
        name.to_str().ok_or(Errno::ENOENT)?;
        let mut attempts = 0;
        loop {
            match self.try_look_up(parent, name, attempts < LOOKUP_RETRIES).await? {
                Lookup::Found(ino) => return Ok(ino),
                Lookup::Raced => {}
                Lookup::Diverged(ino, etag) => {
                    // This merges appends and rejects edits. Their writer receives any error.
                    let _lock = self.lock_inode(ino).await;
                    if self.inodes().get(ino).is_ok_and(|inode| inode.metadata.etag == etag) {
                        let _ = self.upload(ino, Trigger::Background).await;
                    }
                }
            }
            attempts += 1;
        }
    }

    async fn try_look_up(&self, parent: u64, name: &OsStr, may_retry: bool) -> Result<Lookup> {
        let _names = self.names.read().await;
        let key = self.child_key(parent, name)?;
        let (directory_key, since) = (format!("{key}/"), self.inodes().now());
        let was_file = self.inodes().current(&key).is_some();
        let file = async { self.bucket.open(&key).await.map_err(errno) };
        let (file, directory) = match was_file {
            false => try_join(file, self.find_directory(&directory_key)).await?,
            true => match file.await? {
                None => (None, self.find_directory(&directory_key).await?),
                file => (file, None),
            },
        };
        let found = file.as_ref().map(|(object, _)| Metadata::of(object));
        let mut inodes = self.inodes();
        inodes.lose_replaced(&key, found.as_ref(), since);
        if let Some(ino) = inodes.current(&key).filter(|_| may_retry) {
            let inode = inodes.get(ino)?;
            let Some(found) = found.as_ref().filter(|it| it.is_same_file(&inode.metadata)) else {
                return Ok(Lookup::Raced);
            };
            let has_base =
                inode.changes().is_some_and(|it| it.kind < Kind::Rewrite && !it.has_failed);
            if found.etag != inode.metadata.etag {
                if inode.changed.max(ino) > since {
                    return Ok(Lookup::Raced);
                } else if has_base {
                    return Ok(Lookup::Diverged(ino, inode.metadata.etag.clone()));
                }
            }
        }
        let local = inodes.look_up_local(&key, since);
        if let Some(ino) = local.or_else(|| inodes.look_up_local(&directory_key, since)) {
            return Ok(Lookup::Found(ino));
        }
        if let Some(((_, content), metadata)) = file.zip(found) {
            let version = Version { content: Some(content) };
            return Ok(Lookup::Found(inodes.look_up(&key, metadata, Some(version))));
        }
        inodes.detach(&key, &Place::Lost);
        if directory.is_none() {
            inodes.detach(&directory_key, &Place::Lost);
        }
        Ok(Lookup::Found(inodes.look_up(&directory_key, directory.ok_or(Errno::ENOENT)?, None)))
    }

    async fn find_directory(&self, key: &str) -> Result<Option<Metadata>> {
        if key.len() > MAX_KEY_BYTES {
            return Ok(None);
        }
        let query = ListQuery { prefix: key.to_owned(), max: 1, ..ListQuery::default() };
        let listing = self.bucket.list(query).await.map_err(errno)?;
        Ok(listing.objects.first().map(|first| match first.key == key {
            true => Metadata::of(first),
            false => {
                Metadata::implicit_directory(UNIX_EPOCH + Duration::from_millis(first.modified_ms))
            }
        }))
    }

    /// Stores a small object, unless the key exists.
    pub async fn put_new(&self, key: &str, metadata: &Metadata, body: Bytes) -> Result<Object> {
        let size = body.len() as u64;
        let body = stream::iter((size > 0).then_some(Ok(body))).boxed();
        let staged = self.bucket.stage(size, body).await.map_err(errno)?;
        let attributes = metadata.to_attributes(Attributes::new());
        let object = NewObject { attributes, condition: Condition::Absent, ..NewObject::new(key) };
        self.bucket.put(object, staged).await.map_err(errno)
    }

    async fn add(&self, key: &str, metadata: Metadata, body: Bytes) -> Result<u64> {
        let object = self.put_new(key, &metadata, body).await.inspect_err(|error| {
            if *error != Errno::EEXIST {
                let cause = std::io::Error::from_raw_os_error(error.code());
                self.report(key, format_args!("could not be created: {cause}"));
            }
        })?;
        let version = (metadata.kind == FileType::RegularFile).then(Version::default);
        let mut inodes = self.inodes();
        let ino = inodes.look_up(key, Metadata::of(&object), version);
        inodes.get(ino)?.mark_stored();
        Ok(ino)
    }

    /// Creates and opens a file. The empty object is stored at once, which makes `O_EXCL` atomic
    /// across mounts, and lets an upload detect that the file was deleted.
    pub async fn create(
        &self,
        parent: u64,
        name: &OsStr,
        mode: u32,
        flags: i32,
        handle: Handle,
    ) -> Result<u64> {
        self.inodes().check_handle_limit()?;
        for _ in 0..CREATE_ATTEMPTS {
            let created = {
                let _names = self.names.read().await;
                let metadata = Metadata::new(FileType::RegularFile, mode);
                self.add(&self.child_key(parent, name)?, metadata, Bytes::new()).await
            };
            let (ino, is_new) = match created {
                Err(Errno::EEXIST) if flags & libc::O_EXCL == 0 => {
                    match self.look_up(parent, name).await {
                        Err(Errno::ENOENT) => continue,
                        found => (found?, false),
                    }
                }
                created => (created?, true),
            };
            let truncates = flags & libc::O_TRUNC != 0;
            let opened = self.open(ino, handle, truncates && !is_new).await;
            if opened.is_ok() && truncates && is_new {
                let mut inodes = self.inodes();
                let open = inodes.get(ino)?.open()?;
                open.truncator = (open.stored_size == 0).then_some(handle);
            }
            return opened.map(|()| ino).inspect_err(|_| self.inodes().forget(ino, 1));
        }
        Err(Errno::ESTALE)
    }

    pub async fn make_directory(&self, parent: u64, name: &OsStr, mode: u32) -> Result<u64> {
        let _names = self.names.read().await;
        let key = self.child_key(parent, name)? + "/";
        self.add(&key, Metadata::new(FileType::Directory, mode), Bytes::new()).await
    }

    pub async fn make_link(&self, parent: u64, name: &OsStr, target: &OsStr) -> Result<u64> {
        let _names = self.names.read().await;
        let key = self.child_key(parent, name)?;
        if !self.is_confined(&key, target.as_bytes()) {
            return Err(Errno::EPERM);
        }
        let target = Bytes::copy_from_slice(target.as_bytes());
        self.add(&key, Metadata::new(FileType::Symlink, 0o777), target).await
    }

    /// The target is checked again, because links can be moved, or uploaded by an S3 client.
    pub async fn read_link(&self, ino: u64) -> Result<Vec<u8>> {
        let key = self.inodes().get(ino)?.key()?.to_owned();
        let (object, content) =
            self.bucket.open(&key).await.map_err(errno)?.ok_or(Errno::ENOENT)?;
        if Metadata::of(&object).kind != FileType::Symlink {
            return Err(Errno::ESTALE);
        }
        if object.size > MAX_LINK_BYTES {
            return Err(Errno::ENAMETOOLONG);
        }
        let target = crate::blocks::fetch(content, 0..object.size).await?;
        if self.is_confined(&key, &target) { Ok(target.to_vec()) } else { Err(Errno::EACCES) }
    }

    /// Whether a link stays inside the mount. `..` may only lead the target: after a name, which
    /// may itself be a link, it could go anywhere.
    fn is_confined(&self, key: &str, target: &[u8]) -> bool {
        let depth = key[self.prefix.len()..].matches('/').count();
        let parts = target.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b"."));
        let leading = parts.clone().take_while(|part| *part == b"..").count();
        let is_relative = target.first().is_some_and(|first| *first != b'/');
        is_relative
            && !target.contains(&0)
            && leading <= depth
            && parts.skip(leading).all(|part| part != b"..")
    }

    pub async fn unlink(&self, parent: u64, name: &OsStr) -> Result<()> {
        let _names = self.names.write().await;
        let key = self.child_key(parent, name)?;
        self.preserve_directory(parent).await?;
        self.bucket.delete(vec![key.clone()], Condition::Any).await.map_err(errno)?;
        self.inodes().detach(&key, &Place::Unlinked);
        Ok(())
    }

    pub async fn remove_directory(&self, parent: u64, name: &OsStr) -> Result<()> {
        let _names = self.names.write().await;
        let key = self.child_key(parent, name)? + "/";
        self.preserve_directory(parent).await?;
        self.bucket.remove_prefix(&key).await.map_err(errno)?;
        self.inodes().detach(&key, &Place::Unlinked);
        Ok(())
    }

    /// The kernel has just looked up both names, and has checked that their types match.
    pub async fn rename(
        &self,
        (parent, name): (u64, &OsStr),
        (new_parent, new_name): (u64, &OsStr),
        condition: Condition,
    ) -> Result<()> {
        let source = self.child_key(parent, name)?;
        let source = self.inodes().current(&source);
        if let Some(ino) = source {
            self.flush_before_rename(ino).await?;
        }
        let _names = self.names.write().await;
        let (mut from, mut to) =
            (self.child_key(parent, name)?, self.child_key(new_parent, new_name)?);
        if parent != new_parent {
            self.preserve_directory(parent).await?;
        }
        let is_file = self.inodes().current(&from).is_some();
        if self.inodes().is_incomplete(&from) && condition == Condition::Any {
            // An app that ignores errors must not replace good content with an empty file.
            let renamed = self.bucket.rename(&from, &to, Condition::Absent).await.map_err(errno);
            renamed.map_err(|error| if error == Errno::EEXIST { Errno::EIO } else { error })?;
        } else if is_file {
            self.bucket.rename(&from, &to, condition).await.map_err(errno)?;
        } else {
            from.push('/');
            to.push('/');
            self.inodes().current(&from).ok_or(Errno::ESTALE)?;
            self.bucket.rename_prefix(&from, &to).await.map_err(errno)?;
        }
        self.inodes().rename(&from, &to);
        Ok(())
    }

    /// Gives an implicit directory a marker, so that it outlives its last entry.
    async fn preserve_directory(&self, ino: u64) -> Result<()> {
        let (key, metadata) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            if ino == ROOT || inode.metadata.etag.is_some() {
                return Ok(());
            }
            (inode.key()?.to_owned(), inode.metadata.clone())
        };
        match self.put_new(&key, &metadata, Bytes::new()).await {
            Ok(marker) => self.inodes().get(ino)?.metadata.etag = Some(marker.etag),
            // A full bucket must still allow deletes.
            Err(Errno::EEXIST | Errno::EDQUOT | Errno::ENOSPC) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
