//! Mounting file systems where only this process sees them.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::io;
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
