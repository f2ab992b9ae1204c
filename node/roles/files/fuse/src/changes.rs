//! Writes and truncations, which are collected in a scratch file until they are uploaded.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use fuser::Errno;

use crate::handle::Handle;
use crate::inodes::Place;
use crate::scratch::Scratch;
use crate::upload::Trigger;
use crate::volume::{Result, Volume, errno};

/// How far a file may grow before the quota is queried again.
const QUOTA_STEP_BYTES: u64 = 1 << 20;
const COPY_BYTES: u32 = 1 << 20;

/// Decides what is uploaded, and on what condition. Mixed changes have the greater kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// `O_APPEND`: the new bytes follow whatever the file contains by then.
    Append,
    /// Writes beyond the stored bytes: appended, unless another client has changed the file.
    Extend,
    /// Replaces the content, unless another client has changed it.
    Edit,
    /// Begins with a truncation to zero, and replaces any content.
    Rewrite,
}

/// The changes to a file since its last upload.
pub(crate) struct Changes {
    pub kind: Kind,
    /// When they began, or were last queued for a background upload.
    pub since: Instant,
    /// The handles that made them, in the order of their first change.
    pub authors: Vec<Handle>,
    pub has_mode: bool,
    /// Whether the app has received an error for them. They are then hidden from lookups.
    pub has_failed: bool,
    /// Whether a sync has found all of them obsolete. A later sync must not report them as lost.
    pub is_superseded: bool,
    /// Set if they must never be uploaded. Further writes fail with this error.
    pub rejected: Option<Errno>,
}

pub(crate) enum Operation {
    Append(Bytes),
    Write(u64, Bytes),
    Truncate(u64),
}

impl Volume {
    pub async fn change(&self, ino: u64, handle: Handle, operation: Operation) -> Result<()> {
        let _lock = self.lock_inode(ino).await?;
        let pending = self.inodes().get(ino)?.changes().map(|it| (it.kind, it.rejected));
        let unreported = self.inodes().get(ino)?.open()?.unreported.get(&handle).copied();
        match (unreported, &operation) {
            (None, _) | (_, Operation::Append(_)) => {}
            // Starting over makes the lost changes irrelevant.
            (_, Operation::Truncate(0)) => _ = self.take_error(ino, handle),
            (Some(error), _) => return Err(error),
        }
        match (pending, &operation) {
            (Some((_, Some(_))), Operation::Truncate(0)) => self.inodes().get(ino)?.revert(),
            // A log stays usable. `unreported` has the loss for the next sync or close.
            (Some((Kind::Append, Some(_))), Operation::Append(_)) => {
                self.inodes().get(ino)?.revert()
            }
            (Some((_, Some(error))), _) => return Err(error),
            // Appends must not be lost with an edit or a rewrite that fails.
            (Some((Kind::Append, _)), Operation::Write(..) | Operation::Truncate(_)) => {
                self.upload(ino, Trigger::Sync).await?;
            }
            _ => {}
        }
        let Err(error) = self.apply(ino, handle, operation).await else { return Ok(()) };
        {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            // A new file may be a temporary one that is about to replace another.
            let min = if inode.open()?.stored_size == 0 { Kind::Extend } else { Kind::Edit };
            if inode.changes().is_some_and(|it| it.kind >= min) {
                inode.reject(error);
            }
            inodes.mark_incomplete(ino);
        }
        let cause = std::io::Error::from_raw_os_error(error.code());
        self.report_file(ino, format_args!("could not be written: {cause}"));
        Err(error)
    }

    async fn apply(&self, ino: u64, handle: Handle, operation: Operation) -> Result<()> {
        let (old_size, stored_size, is_truncator) = {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            let (size, open) = (inode.metadata.size, inode.open()?);
            (size, open.stored_size, open.truncator == Some(handle))
        };
        let (kind, offset, data) = match operation {
            Operation::Append(data) => (Kind::Append, old_size, Some(data)),
            Operation::Write(at, data) if is_truncator => (Kind::Rewrite, at, Some(data)),
            Operation::Write(at, data) if at >= stored_size => (Kind::Extend, at, Some(data)),
            Operation::Write(at, data) => (Kind::Edit, at, Some(data)),
            Operation::Truncate(size) if size == 0 || is_truncator => (Kind::Rewrite, size, None),
            Operation::Truncate(size) => (Kind::Edit, size, None),
        };
        let end = |data: &Bytes| offset.saturating_add(data.len() as u64).max(old_size);
        let size = data.as_ref().map_or(offset, end);
        self.check_quota(ino, size).await?;
        let start = if kind <= Kind::Extend { stored_size } else { 0 };
        let scratch = self.load_scratch(ino, start, old_size.min(size)).await?;
        match data {
            Some(data) => scratch.write(offset, data).await?,
            None => scratch.resize(size).await?,
        }
        let mut inodes = self.inodes();
        let inode = inodes.get(ino)?;
        (inode.metadata.size, inode.metadata.modified) = (size, SystemTime::now());
        let open = inode.open()?;
        open.scratch = Some(scratch);
        let changes = open.changes.get_or_insert_with(|| Changes {
            kind,
            since: Instant::now(),
            authors: Vec::new(),
            has_mode: false,
            has_failed: false,
            rejected: None,
            is_superseded: false,
        });
        changes.is_superseded = false;
        (changes.kind, changes.has_failed) = (changes.kind.max(kind), false);
        if !changes.authors.contains(&handle) {
            changes.authors.push(handle);
        }
        Ok(())
    }

    /// Counts the pending changes of this mount, but not those of others.
    async fn check_quota(&self, ino: u64, size: u64) -> Result<()> {
        {
            let mut inodes = self.inodes();
            let inode = inodes.get(ino)?;
            if matches!(inode.place, Place::Unlinked) || size <= inode.open()?.allowed_size {
                return Ok(());
            }
        }
        let free = self.bucket.free_bytes().await.map_err(errno)?;
        let mut inodes = self.inodes();
        let free = free.map_or(u64::MAX, |free| free.saturating_sub(inodes.growth_except(ino)));
        let open = inodes.get(ino)?.open()?;
        let max = open.stored_size.saturating_add(free);
        if size > max {
            return Err(Errno::EDQUOT);
        }
        // Half of the rest is left to other writers.
        open.allowed_size = size + QUOTA_STEP_BYTES.min((max - size) / 2);
        Ok(())
    }

    /// A scratch file that has at least the bytes `start..end` of the file.
    async fn load_scratch(&self, ino: u64, start: u64, end: u64) -> Result<Arc<Scratch>> {
        let existing = self.inodes().get(ino)?.open()?.scratch.clone();
        if let Some(scratch) = existing.filter(|it| it.start <= start) {
            return Ok(scratch);
        }
        let scratch = self.scratch.create(start..end).await?;
        for offset in (start..end).step_by(COPY_BYTES as usize) {
            let length = (end - offset).min(COPY_BYTES.into()) as u32;
            scratch.write(offset, self.read(ino, offset, length).await?).await?;
        }
        Ok(scratch)
    }
}
