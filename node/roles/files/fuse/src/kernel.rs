//! Translates the kernel's requests into tasks. Nothing here waits for the bucket or the disk.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, RequestId, SecurityContext, SetAttr, TimeOrNow,
    WriteFlags,
};
use rung_bucket::Condition;

use crate::attributes::Change;
use crate::changes::Operation;
use crate::handle::Handle;
use crate::locks::LockRequest;
use crate::metadata::IO_BYTES;
use crate::names::MAX_NAME_BYTES;
use crate::scratch::available_blocks;
use crate::volume::{Result, Volume};

/// Every path is looked up again, and every lookup refreshes the attributes.
const NO_CACHE: Duration = Duration::ZERO;
const DIRECTORY_TTL: Duration = Duration::from_secs(1);

pub(crate) struct Dispatcher {
    volume: Arc<Volume>,
    is_stopped: Arc<AtomicBool>,
    next_handle: AtomicU64,
    /// Whether a file that bypasses the page cache can be mapped, as in Linux 6.6 and later.
    can_map_direct: bool,
}

/// Runs `$work` as a task and replies with its result, unless the mount was stopped.
macro_rules! serve {
    ($self:ident, $reply:ident, |$volume:ident| $work:expr, |$value:pat_param| $ok:expr) => {{
        if $self.is_stopped.load(Ordering::Relaxed) {
            return $reply.error(Errno::ENOTCONN);
        }
        $self.spawn(move |$volume| async move {
            match $work {
                Ok($value) => $ok,
                Err(error) => $reply.error(error),
            }
        })
    }};
}

impl Dispatcher {
    pub fn new(volume: Arc<Volume>, is_stopped: Arc<AtomicBool>) -> Self {
        Self { volume, is_stopped, next_handle: AtomicU64::new(1), can_map_direct: false }
    }

    /// A reply that is dropped, by a panic or with the runtime, reports `EIO`.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Arc<Volume>) -> F) {
        self.volume.spawn(task(Arc::clone(&self.volume)));
    }

    fn new_handle(&self, request: &Request, flags: i32) -> Handle {
        Handle::new(self.next_handle.fetch_add(1, Ordering::Relaxed), request.pid(), flags)
    }

    /// Writers and small files bypass the page cache where possible. The kernel then passes each
    /// append in one piece, and no read under a lock depends on an invalidation.
    fn caching(&self, flags: i32, size: u64) -> FopenFlags {
        let is_direct = match flags & libc::O_ACCMODE {
            libc::O_WRONLY => true,
            libc::O_RDONLY => self.can_map_direct && size <= IO_BYTES.into(),
            _ => self.can_map_direct,
        };
        if is_direct { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::FOPEN_KEEP_CACHE }
    }
}

fn attribute_ttl(stat: &FileAttr) -> &'static Duration {
    if stat.kind == FileType::Directory { &DIRECTORY_TTL } else { &NO_CACHE }
}

fn reply_empty(reply: ReplyEmpty, result: Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn reply_entry(reply: ReplyEntry, volume: &Volume, ino: u64) {
    match volume.stat(ino) {
        Ok(stat) => reply.entry_with_ttls(attribute_ttl(&stat), &NO_CACHE, &stat, Generation(0)),
        Err(error) => reply.error(error),
    }
}

/// The kernel drops cached pages when it sees a new time, except in the reply to `setattr`. A time
/// that is off there, which no process sees, makes it drop them with the next `getattr`.
fn reply_changed(reply: ReplyAttr, mut stat: FileAttr) {
    if stat.kind == FileType::RegularFile {
        stat.mtime -= Duration::from_nanos(1);
    }
    reply.attr(attribute_ttl(&stat), &stat);
}

// One line for each parameter would make this three times as long.
#[rustfmt::skip]
impl Filesystem for Dispatcher {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(IO_BYTES);
        // The parts of one direct write must arrive in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        self.can_map_direct = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok();
        let required = InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS
            | InitFlags::FUSE_ATOMIC_O_TRUNC | InitFlags::FUSE_AUTO_INVAL_DATA;
        config
            .add_capabilities(required)
            .map_err(|missing| io::Error::other(format!("the kernel lacks {missing:?}")))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        serve!(self, reply, |volume| volume.look_up(parent.0, &name).await,
            |ino| reply_entry(reply, &volume, ino));
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.volume.inodes().forget(ino.0, lookups);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.volume.stat(ino.0) {
            Ok(stat) => reply.attr(attribute_ttl(&stat), &stat),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(
        &self, _: &Request, ino: INodeNo, changes: SetAttr, handle: Option<FileHandle>, _: bool,
        reply: ReplyAttr,
    ) {
        let modified = changes.mtime.map(|time| match time {
            TimeOrNow::SpecificTime(time) => time,
            TimeOrNow::Now => SystemTime::now(),
        });
        let writer = handle.map(|it| Handle(it.0)).filter(|it| it.is_writer());
        let mode = changes.mode.map(|it| it.bits().into());
        let change = Change { mode, size: changes.size, modified, writer };
        serve!(self, reply,
            |volume| volume.set_attributes(ino.0, change).await.and_then(|()| volume.stat(ino.0)),
            |stat| reply_changed(reply, stat));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        serve!(self, reply, |volume| volume.read_link(ino.0).await, |target| reply.data(&target));
    }

    fn mknod(
        &self, _: &Request, _: INodeNo, _: &OsStr, _: FileType, _: Mode, _: Mode, _: u32, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        reply.error(Errno::EPERM);
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(Errno::EPERM);
    }

    fn mkdir(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let (name, mode) = (name.to_owned(), mode.bits().into());
        serve!(self, reply, |volume| volume.make_directory(parent.0, &name, mode).await,
            |ino| reply_entry(reply, &volume, ino));
    }

    fn symlink(
        &self, _: &Request, parent: INodeNo, name: &OsStr, target: &Path, _: Owner,
        _: &[SecurityContext<'_>], reply: ReplyEntry,
    ) {
        let (name, target) = (name.to_owned(), target.as_os_str().to_owned());
        serve!(self, reply, |volume| volume.make_link(parent.0, &name, &target).await,
            |ino| reply_entry(reply, &volume, ino));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        serve!(self, reply, |volume| volume.unlink(parent.0, &name).await, |()| reply.ok());
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        serve!(self, reply, |volume| volume.remove_directory(parent.0, &name).await,
            |()| reply.ok());
    }

    fn rename(
        &self, _: &Request, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr,
        flags: RenameFlags, _: Option<Owner>, reply: ReplyEmpty,
    ) {
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(Errno::EINVAL);
        }
        let condition = if flags.is_empty() { Condition::Any } else { Condition::Absent };
        let (name, new_name) = (name.to_owned(), new_name.to_owned());
        serve!(self, reply,
            |volume| volume.rename((parent.0, &name), (new_parent.0, &new_name), condition).await,
            |()| reply.ok());
    }

    fn create(
        &self, request: &Request, parent: INodeNo, name: &OsStr, mode: Mode, _: Mode,
        flags: OpenFlags, _: bool, _: Owner, _: &[SecurityContext<'_>], reply: ReplyCreate,
    ) {
        let (name, mode, flags) = (name.to_owned(), mode.bits().into(), flags.0);
        let (handle, caching) = (self.new_handle(request, flags), self.caching(flags, 0));
        serve!(self, reply,
            |volume| volume.create(parent.0, &name, mode, flags, handle).await
                .and_then(|it| volume.stat(it)),
            |stat| reply.created(&NO_CACHE, &stat, Generation(0), FileHandle(handle.0), caching));
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let size = self.volume.stat(ino.0).map_or(0, |stat| stat.size);
        let (handle, caching) = (self.new_handle(request, flags.0), self.caching(flags.0, size));
        serve!(self, reply, |volume| volume.open(ino.0, handle, flags.0 & libc::O_TRUNC != 0).await,
            |()| reply.opened(FileHandle(handle.0), caching));
    }

    fn read(
        &self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, length: u32, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyData,
    ) {
        serve!(self, reply, |volume| volume.read(ino.0, offset, length).await,
            |bytes| reply.data(&bytes));
    }

    fn write(
        &self, _: &Request, ino: INodeNo, handle: FileHandle, offset: u64, data: &[u8],
        origin: WriteFlags, flags: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let (length, data) = (data.len() as u32, Bytes::copy_from_slice(data));
        let is_mapped = origin.contains(WriteFlags::FUSE_WRITE_CACHE);
        let operation = match flags.0 & libc::O_APPEND != 0 && !is_mapped {
            true => Operation::Append(data),
            false => Operation::Write(offset, data),
        };
        serve!(self, reply, |volume| volume.change(ino.0, Handle(handle.0), operation).await,
            |()| reply.written(length));
    }

    fn flush(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, _: LockOwner, reply: ReplyEmpty,
    ) {
        let (handle, closer) = (Handle(handle.0), request.pid());
        if !handle.is_writer() {
            return reply.ok();
        }
        self.spawn(|volume| async move {
            reply_empty(reply, volume.flush(ino.0, handle, closer).await);
        });
    }

    fn fsync(&self, _: &Request, ino: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let handle = Handle(handle.0);
        self.spawn(|volume| async move { reply_empty(reply, volume.sync(ino.0, handle).await) });
    }

    fn release(
        &self, _: &Request, ino: INodeNo, handle: FileHandle, _: OpenFlags, _: Option<LockOwner>,
        _: bool, reply: ReplyEmpty,
    ) {
        let lock = self.volume.locks.begin_unlock(Handle(handle.0));
        reply.ok();
        self.spawn(|volume| async move {
            // A failed upload reports itself.
            let _ = volume.unlock(lock).await;
            volume.release(ino.0, Handle(handle.0)).await;
        });
    }

    fn flock(
        &self, request: &Request, ino: INodeNo, handle: FileHandle, _: LockOwner, kind: LockType,
        _: u32, may_wait: bool, reply: ReplyEmpty,
    ) {
        let (id, ino, handle) = (request.request_id().0, ino.0, Handle(handle.0));
        if kind == LockType::Unlock {
            let lock = self.volume.locks.begin_unlock(handle);
            self.spawn(|volume| async move { reply_empty(reply, volume.unlock(lock).await) });
        } else if self.is_stopped.load(Ordering::Relaxed) {
            reply.error(Errno::ENOTCONN);
        } else {
            let is_exclusive = kind == LockType::Write;
            let request = LockRequest { id, ino, handle, is_exclusive, may_wait };
            self.volume.locks.register(id);
            self.spawn(|volume| async move { reply_empty(reply, volume.lock_file(request).await) });
        }
    }

    /// Only `flock` can wait without a deadline.
    fn interrupt(&self, _: &Request, request: RequestId) -> Result<()> {
        self.volume.locks.interrupt(request.0);
        Ok(())
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.volume.listings.open() {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(error) => reply.error(error),
        }
    }

    fn readdir(
        &self, _: &Request, ino: INodeNo, handle: FileHandle, offset: u64,
        mut reply: ReplyDirectory,
    ) {
        serve!(self, reply, |volume| volume.list(ino.0, handle.0, offset, &mut reply).await,
            |()| reply.ok());
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.volume.listings.close(handle.0);
        reply.ok();
    }

    /// Changes to a directory are durable when they return.
    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    /// Reports the node's disk, which every written file passes through.
    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        serve!(self, reply, |volume| volume.scratch.disk().await, |disk| {
            let (free, unit) = (available_blocks(&disk), disk.f_frsize as u32);
            let (files, names) = (disk.f_files, MAX_NAME_BYTES as u32);
            reply.statfs(disk.f_blocks, free, free, files, disk.f_ffree, unit, names, unit);
        });
    }

    fn getlk(
        &self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, _: u64, _: u64, _: LockType,
        reply: ReplyLock,
    ) {
        reply.error(Errno::ENOLCK);
    }

    /// A byte-range lock would not exclude other mounts, and a database would be corrupted.
    fn setlk(
        &self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, _: u64, _: u64, kind: LockType,
        _: u32, _: bool, reply: ReplyEmpty,
    ) {
        reply_empty(reply, if kind == LockType::Unlock { Ok(()) } else { Err(Errno::ENOLCK) });
    }

    /// Python calls `isatty` for every file that it opens.
    fn ioctl(
        &self, _: &Request, _: INodeNo, _: FileHandle, _: IoctlFlags, _: u32, _: &[u8], _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }
}
