//! Mounting file systems where only this process sees them.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::thread::UnshareFlags;

/// Gives the calling thread a view of the file systems of its own: what it mounts from
/// here on nobody else sees, what others mount still arrives.
///
/// # Errors
/// The system call's; `EPERM` for whoever may not.
pub(crate) fn leave_shared_view() -> io::Result<()> {
    // SAFETY: only NEWFS and NEWNS are taken away from what threads share. No descriptor
    // and no memory changes hands; a thread that has its own current directory reads
    // relative paths by it, and those of this crate that do so are its own.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    mount(None, Path::new("/"), None, libc::MS_REC | libc::MS_SLAVE, "")
}

/// Gives the calling thread a host name that no other process sees.
///
/// # Errors
/// The system calls'; `EPERM` without the capability.
pub(crate) fn set_private_hostname(name: &str) -> io::Result<()> {
    // SAFETY: NEWUTS separates only the host name and the domain name. No descriptor and no
    // memory changes hands.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWUTS) }?;
    Ok(rustix::system::sethostname(name.as_bytes())?)
}

/// Gives the calling thread its own System V IPC objects and POSIX message queues.
///
/// # Errors
/// The system call's; `EPERM` without the capability.
pub(crate) fn leave_shared_ipc() -> io::Result<()> {
    // SAFETY: NEWIPC separates only the names of these objects, and no descriptors or memory.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWIPC) }?)
}

/// Covers `/proc` with one in which each user sees only its own processes.
///
/// # Errors
/// The system call's. Before Linux 5.8, all mounts of `/proc` share their options.
pub(crate) fn hide_processes() -> io::Result<()> {
    // Some older kernels ignore the option instead of rejecting it.
    mount_new("proc", Path::new("/proc"), "hidepid=invisible")?;
    let mounts = std::fs::read("/proc/thread-self/mounts")?;
    match String::from_utf8_lossy(&mounts).contains("hidepid=invisible") {
        true => Ok(()),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Shows the file or directory `from` at `to` as well.
///
/// # Errors
/// The system call's.
pub(crate) fn bind(from: &Path, to: &Path) -> io::Result<()> {
    mount(Some(from), to, None, libc::MS_BIND, "")
}

/// Mounts a file system that needs no device, without devices or set-user-id programs.
///
/// # Errors
/// The system call's.
pub(crate) fn mount_new(kind: &str, to: &Path, options: &str) -> io::Result<()> {
    mount(Some(Path::new(kind)), to, Some(kind), libc::MS_NOSUID | libc::MS_NODEV, options)
}

/// Mounts the file system that is served through `device`, an open `/dev/fuse`. It does not wait
/// for the server.
///
/// # Errors
/// The system call's.
pub(crate) fn mount_fuse(
    device: &impl AsRawFd,
    to: &Path,
    (uid, gid): (u32, u32),
    is_container: bool,
) -> io::Result<()> {
    // A bucket stores no owners, so all users of a container have full access.
    let access = if is_container { "allow_other" } else { "default_permissions" };
    let device = device.as_raw_fd();
    let options = format!("fd={device},rootmode=40000,user_id={uid},group_id={gid},{access}");
    mount_new("fuse.rung", to, &options)
}

/// Moves the process, which must have one thread, into a new user namespace.
///
/// # Errors
/// `EPERM` or `ENOSPC` where user namespaces are disabled.
pub(crate) fn enter_user_namespace() -> io::Result<()> {
    // SAFETY: NEWUSER changes only credentials. No descriptor and no memory changes hands.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWUSER) }?)
}

/// Like [`bind`], including the mounts below `from`.
///
/// # Errors
/// The system call's.
pub(crate) fn bind_tree(from: &Path, to: &Path) -> io::Result<()> {
    mount(Some(from), to, None, libc::MS_BIND | libc::MS_REC, "")
}

/// Mounts a read-only `/sys` with the interfaces of this network namespace.
pub(crate) fn mount_sysfs(to: &Path) -> io::Result<()> {
    let flags = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    mount(Some(Path::new("sysfs")), to, Some("sysfs"), flags, "")
}

/// Mounts an empty set of pseudo-terminals.
///
/// # Errors
/// The system call's.
pub(crate) fn mount_devpts(to: &Path) -> io::Result<()> {
    let (flags, options) = (libc::MS_NOSUID | libc::MS_NOEXEC, "newinstance,ptmxmode=0666,max=256");
    mount(Some(Path::new("devpts")), to, Some("devpts"), flags, options)
}

/// Makes a bind mount read-only, and on Linux 5.12 and later also the mounts below it.
///
/// # Errors
/// The system call's.
pub(crate) fn make_read_only(path: &Path) -> io::Result<()> {
    if set_read_only(path, true).is_ok() {
        return Ok(());
    }
    // A user namespace may not clear any of these.
    let flags = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;
    mount(None, path, None, libc::MS_REMOUNT | libc::MS_BIND | flags, "")
}

/// Makes a mount and those below it read-only or writable.
///
/// # Errors
/// The system call's; `ENOSYS` before Linux 5.12.
pub(crate) fn set_read_only(path: &Path, is_read_only: bool) -> io::Result<()> {
    let (set, clear) =
        if is_read_only { (libc::MOUNT_ATTR_RDONLY, 0) } else { (0, libc::MOUNT_ATTR_RDONLY) };
    change(path, libc::AT_RECURSIVE, set, clear)
}

/// Makes a mount read-only, but not those below it.
pub(crate) fn protect(path: &Path) -> io::Result<()> {
    change(path, 0, libc::MOUNT_ATTR_RDONLY, 0)
}

pub(crate) fn allow_set_user_id(path: &Path) -> io::Result<()> {
    change(path, 0, 0, libc::MOUNT_ATTR_NOSUID)
}

fn change(path: &Path, flags: libc::c_int, set: u64, clear: u64) -> io::Result<()> {
    let name = CString::new(path.as_os_str().as_bytes())?;
    // `struct mount_attr`.
    let attributes = [set, clear, 0, 0];
    // SAFETY: both pointers outlive the call, the name ends with a NUL, and the size is that of
    // the attributes, which the kernel only reads.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            name.as_ptr(),
            flags,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes the mount at `root` the root and the current directory, and unmounts the old root.
///
/// # Errors
/// The system calls'; `EINVAL` if the machine runs from its initramfs.
pub(crate) fn pivot_into(root: &OwnedFd) -> io::Result<()> {
    rustix::process::fchdir(root)?;
    // This stacks the old root on top of the new one, so the image needs no directory for it.
    rustix::process::pivot_root(".", ".")?;
    // SAFETY: the path is a static string with a final NUL.
    if unsafe { libc::umount2(c".".as_ptr(), libc::MNT_DETACH) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(rustix::process::chdir("/")?)
}

fn mount(
    from: Option<&Path>,
    to: &Path,
    kind: Option<&str>,
    flags: libc::c_ulong,
    options: &str,
) -> io::Result<()> {
    let from = from.map(|from| CString::new(from.as_os_str().as_bytes())).transpose()?;
    let to = CString::new(to.as_os_str().as_bytes())?;
    let kind = kind.map(CString::new).transpose()?;
    let options = CString::new(options)?;
    let pointer = |text: &Option<CString>| text.as_ref().map_or(std::ptr::null(), |t| t.as_ptr());
    // SAFETY: every pointer is null, which these arguments allow, or points to a string
    // with a final NUL that lives until the call has returned.
    let result = unsafe {
        libc::mount(pointer(&from), to.as_ptr(), pointer(&kind), flags, options.as_ptr().cast())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
