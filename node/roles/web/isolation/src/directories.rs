//! Mounts shared directories in the exec helper.

mod seed;

use std::fs::File;
use std::io::{self, BufRead, BufReader, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde::{Deserialize, Serialize};

use crate::{mounts, view};

/// The node mounts these in every image, which would hide a shared directory.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/proc", "/dev", "/sys"];

/// How long a helper may take to mount all directories.
pub const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the helper mounts.
#[derive(Serialize, Deserialize, Debug)]
pub struct MountSpec {
    /// As in the manifest.
    pub dirs: Vec<String>,
    /// The abstract address at which the node receives the devices.
    pub socket: String,
}

/// Why a process does not get a shared directory, and so does not start.
#[derive(Debug, thiserror::Error)]
#[error("cannot mount the shared directory {dir:?}: {cause}")]
pub(crate) struct MountError {
    dir: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error(
        "cannot open /dev/fuse: {0}. Load the kernel module fuse and give rungd access to the \
         device (in a container: --device /dev/fuse), or use the bucket through its S3 API"
    )]
    Device(io::Error),
    #[error(
        "the kernel refused a FUSE mount: {0}. Run rungd as root, and allow FUSE mounts in its \
         AppArmor or SELinux policy"
    )]
    Refused(io::Error),
    #[error("{0:?} is a symbolic link; list the directory that it points to in `dirs`")]
    Link(String),
    #[error("{0:?} is a file of the release; remove it, or change `dirs`")]
    NotDirectory(String),
    #[error("/proc, /dev and /sys belong to the node; change `dirs`")]
    System,
    #[error("cannot create its mount point: {0}")]
    MountPoint(#[from] Errno),
    #[error("the node did not take it over: {0}")]
    Handover(io::Error),
    #[error("{0}")]
    NotServed(String),
    #[error(
        "the release has more than {max} files in it; list it in .rungignore, and upload its \
         files once with `ctl files cp`",
        max = seed::MAX_ENTRIES
    )]
    TooManyFiles,
    #[error("cannot copy the release's {path:?} into it: {source}")]
    Copy { path: PathBuf, source: io::Error },
}

/// A shared directory that is being served.
#[must_use]
pub(crate) struct Mounted {
    dir: String,
    /// The directory of the release that the mount covers.
    covered: OwnedFd,
}

/// Mounts each directory below [`view::APP`]. `node` is the process that serves them.
pub(crate) fn mount(
    spec: &MountSpec,
    user: (u32, u32),
    node: u32,
    is_container: bool,
) -> Result<Vec<Mounted>, MountError> {
    let (mut connection, mut mounted) = (None, Vec::new());
    for dir in &spec.dirs {
        let mut attempt = || {
            let covered = create_path(Path::new(view::APP), dir, user)?;
            let device = File::options().read(true).write(true).open("/dev/fuse");
            let device = device.map_err(Cause::Device)?;
            mounts::mount_fuse(&device, &path_of(&covered), user, is_container)
                .map_err(Cause::Refused)?;
            let connection = match &mut connection {
                Some(connection) => connection,
                none => none.insert(connect(&spec.socket, node).map_err(Cause::Handover)?),
            };
            match hand_over(connection, device).map_err(Cause::Handover)? {
                problem if problem.is_empty() => Ok(covered),
                problem => Err(Cause::NotServed(problem)),
            }
        };
        let covered = attempt().map_err(|cause| MountError { dir: dir.clone(), cause })?;
        mounted.push(Mounted { dir: dir.clone(), covered });
    }
    Ok(mounted)
}

impl Mounted {
    /// Copies the release's files that the shared directory lacks. Call it as the app's user, in
    /// the app's folder.
    pub fn seed(self) -> Result<(), MountError> {
        let copied = seed::copy_missing(&path_of(&self.covered), Path::new(&self.dir));
        copied.map_err(|cause| MountError { dir: self.dir, cause })
    }
}

pub fn path_of(directory: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}

/// Creates what is missing of the path. The release is untrusted, so no link is followed.
pub fn create_path(root: &Path, dir: &str, (uid, gid): (u32, u32)) -> Result<OwnedFd, Cause> {
    if SYSTEM_DIRECTORIES.iter().any(|system| Path::new(dir).starts_with(system)) {
        return Err(Cause::System);
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parent = rustix::fs::open(root, flags, Mode::empty())?;
    for name in dir.split('/').filter(|name| !matches!(*name, "" | "." | "..")) {
        if rustix::fs::statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW).is_err() {
            rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))?;
            let (uid, gid) = (rustix::fs::Uid::from_raw(uid), rustix::fs::Gid::from_raw(gid));
            rustix::fs::chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        }
        parent = rustix::fs::openat(&parent, name, flags, Mode::empty())?;
        match FileType::from_raw_mode(rustix::fs::fstat(&parent)?.st_mode) {
            FileType::Directory => {}
            FileType::Symlink => return Err(Cause::Link(name.to_owned())),
            _ => return Err(Cause::NotDirectory(name.to_owned())),
        }
    }
    Ok(parent)
}

fn connect(socket: &str, node: u32) -> io::Result<UnixStream> {
    let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket)?)?;
    let peer = rustix::net::sockopt::socket_peercred(&stream)?.pid;
    if peer.as_raw_nonzero().get().cast_unsigned() != node {
        return Err(io::Error::other("another process listens at its address"));
    }
    stream.set_read_timeout(Some(MOUNT_TIMEOUT))?;
    Ok(stream)
}

/// Returns the node's reply. The node then has the only descriptor of the device, so the kernel
/// fails all requests if the node dies.
fn hand_over(stream: &UnixStream, device: File) -> io::Result<String> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let devices = [device.as_fd()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&devices));
    rustix::net::sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    let reply = BufReader::new(stream).lines().next();
    reply.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}
