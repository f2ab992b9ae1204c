//! Translates the kernel's requests into tasks. Nothing here waits for the bucket or the disk.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fuser::{
    BsdFileFlags, Errno, FileHandle, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    IoctlFlags, KernelConfig, LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use rung_bucket::Condition;
use tracing::{Instrument, Span};

use crate::attributes::Change;
use crate::files::is_writer;
use crate::metadata::IO_BYTES;
use crate::names::MAX_NAME_BYTES;
use crate::scratch::available_blocks;
use crate::volume::{Result, Volume};

/// Every path is looked up again, and every lookup refreshes the attributes.
const NO_CACHE: Duration = Duration::ZERO;
const ATTRIBUTE_TTL: Duration = Duration::from_secs(1);
/// The handles of a file share their state, so a handle only records whether it may write.
const WRITER: FileHandle = FileHandle(1);
/// The content of an inode changes only through the kernel that caches it.
const OPEN_FLAGS: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE;

pub(crate) struct Dispatcher {
    pub volume: Arc<Volume>,
    pub is_stopped: Arc<AtomicBool>,
    pub span: Span,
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
    /// A reply that is dropped, by a panic or with the runtime, reports `EIO`.
    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Arc<Volume>) -> F) {
        let task = task(Arc::clone(&self.volume)).instrument(self.span.clone());
        #[allow(clippy::disallowed_methods, reason = "a data plane; the caller awaits the reply")]
        self.volume.runtime.spawn(task);
    }

    fn upload(&self, ino: INodeNo, reply: ReplyEmpty) {
        self.spawn(|volume| async move { reply_empty(reply, volume.flush(ino.0).await) });
    }
}

fn reply_empty(reply: ReplyEmpty, result: Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn reply_entry(reply: ReplyEntry, volume: &Volume, ino: u64) {
    match volume.stat(ino) {
        Ok(stat) => reply.entry_with_ttls(&ATTRIBUTE_TTL, &NO_CACHE, &stat, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn reply_attributes(reply: ReplyAttr, volume: &Volume, ino: INodeNo) {
    match volume.stat(ino.0) {
        Ok(stat) => reply.attr(&ATTRIBUTE_TTL, &stat),
        Err(error) => reply.error(error),
    }
}

fn handle(flags: i32) -> FileHandle {
    if is_writer(flags) { WRITER } else { FileHandle(0) }
}

// One line for each parameter would make this three times as long.
#[rustfmt::skip]
impl Filesystem for Dispatcher {
    /// Without `FUSE_FLOCK_LOCKS`, the kernel implements `flock` within this mount.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _ = config.set_max_write(IO_BYTES);
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        config
            .add_capabilities(InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_ATOMIC_O_TRUNC)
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
        reply_attributes(reply, &self.volume, ino);
    }

    fn setattr(
        &self, _: &Request, ino: INodeNo, mode: Option<u32>, uid: Option<u32>, gid: Option<u32>,
        size: Option<u64>, _: Option<TimeOrNow>, modified: Option<TimeOrNow>,
        _: Option<SystemTime>, handle: Option<FileHandle>, _: Option<SystemTime>,
        _: Option<SystemTime>, _: Option<SystemTime>, _: Option<BsdFileFlags>, _: bool,
        reply: ReplyAttr,
    ) {
        let modified = modified.map(|time| match time {
            TimeOrNow::SpecificTime(time) => time,
            TimeOrNow::Now => SystemTime::now(),
        });
        let change = Change { mode, uid, gid, size, modified, has_writer: handle == Some(WRITER) };
        serve!(self, reply, |volume| volume.set_attributes(ino.0, change).await,
            |()| reply_attributes(reply, &volume, ino));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        serve!(self, reply, |volume| volume.read_link(ino.0).await, |target| reply.data(&target));
    }

    fn mknod(
        &self, _: &Request, _: INodeNo, _: &OsStr, _: u32, _: u32, _: u32, _: Owner,
        reply: ReplyEntry,
    ) {
        reply.error(Errno::EPERM);
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(Errno::EPERM);
    }

    fn mkdir(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, _: u32, _: Owner,
        reply: ReplyEntry,
    ) {
        let name = name.to_owned();
        serve!(self, reply, |volume| volume.make_directory(parent.0, &name, mode).await,
            |ino| reply_entry(reply, &volume, ino));
    }

    fn symlink(
        &self, _: &Request, parent: INodeNo, name: &OsStr, target: &Path, _: Owner,
        reply: ReplyEntry,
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
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, _: u32, flags: i32, _: bool,
        _: Owner, reply: ReplyCreate,
    ) {
        let name = name.to_owned();
        serve!(self, reply,
            |volume| volume.create(parent.0, &name, mode, flags).await.and_then(|it| volume.stat(it)),
            |stat| reply.created(&NO_CACHE, &stat, Generation(0), handle(flags), OPEN_FLAGS));
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        serve!(self, reply, |volume| volume.open(ino.0, flags.0).await,
            |()| reply.opened(handle(flags.0), OPEN_FLAGS));
    }

    fn read(
        &self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, length: u32, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyData,
    ) {
        serve!(self, reply, |volume| volume.read(ino.0, offset, length).await,
            |bytes| reply.data(&bytes));
    }

    fn write(
        &self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, data: &[u8], _: WriteFlags,
        _: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        let (length, data) = (data.len() as u32, Bytes::copy_from_slice(data));
        serve!(self, reply, |volume| volume.write(ino.0, offset, data).await,
            |()| reply.written(length));
    }

    fn flush(&self, _: &Request, ino: INodeNo, handle: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        if handle == WRITER { self.upload(ino, reply) } else { reply.ok() }
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.upload(ino, reply);
    }

    fn release(
        &self, _: &Request, ino: INodeNo, handle: FileHandle, _: OpenFlags, _: Option<LockOwner>,
        _: bool, reply: ReplyEmpty,
    ) {
        reply.ok();
        self.spawn(|volume| async move { volume.release(ino.0, handle == WRITER).await });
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
        &self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, _: u64, _: u64, _: i32, _: u32,
        reply: ReplyLock,
    ) {
        reply.error(Errno::ENOLCK);
    }

    /// A byte-range lock would not exclude other mounts, and a database would be corrupted.
    fn setlk(
        &self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, _: u64, _: u64, kind: i32,
        _: u32, _: bool, reply: ReplyEmpty,
    ) {
        reply_empty(reply, if kind == libc::F_UNLCK { Ok(()) } else { Err(Errno::ENOLCK) });
    }

    /// Python calls `isatty` for every file that it opens.
    fn ioctl(
        &self, _: &Request, _: INodeNo, _: FileHandle, _: IoctlFlags, _: u32, _: &[u8], _: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }
}
