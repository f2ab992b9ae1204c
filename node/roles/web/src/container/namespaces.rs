//! The system calls that create a container's namespaces and start processes in them.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rung_bundle::owners;
use rustix::io::Errno;
use rustix::process::{Resource, Signal};
use rustix::thread::{CapabilitySet, Gid, UnshareFlags};

use super::account::Account;
use crate::exec::{self, ExecSpec};

/// Docker's default, without `MKNOD`, `NET_RAW` and `SETFCAP`.
const CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::SETPCAP)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::SYS_CHROOT)
    .union(CapabilitySet::AUDIT_WRITE);

/// Creates a user namespace whose root is `user`, and a network namespace that it owns. Only a
/// process outside can map a range of IDs, so an idle shell holds them meanwhile.
pub(super) fn create(user: u32) -> io::Result<(File, File)> {
    let mut command = Command::new("/bin/sh");
    command.env_clear().stdin(Stdio::piped());
    let flags = UnshareFlags::NEWUSER | UnshareFlags::NEWNET;
    // SAFETY: one system call, which shares or separates no descriptors and no memory.
    unsafe { command.pre_exec(move || Ok(rustix::thread::unshare_unsafe(flags)?)) };
    let mut holder = command.spawn()?;
    let path = |name: &str| format!("/proc/{}/{name}", holder.id());
    let map = format!("0 {user} 1\n1 {} {}\n", owners::outer(user, 1), owners::BLOCK - 1);
    let opened = fs::write(path("uid_map"), &map)
        .and_then(|()| fs::write(path("gid_map"), &map))
        .and_then(|()| Ok((File::open(path("ns/user"))?, File::open(path("ns/net"))?)));
    holder.kill()?;
    holder.wait()?;
    opened
}

pub(super) fn join(namespace: &File) -> io::Result<()> {
    Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Makes the thread's next child PID 1, and limits the capabilities of all its children. It cannot
/// start threads afterwards.
pub(super) fn confine_children() -> io::Result<()> {
    // SAFETY: these flags separate no descriptors and no memory.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWPID | UnshareFlags::NEWIPC) }?;
    let all = (0..64).map(|bit| CapabilitySet::from_bits_retain(1_u64 << bit));
    for capability in all.filter(|it| !CAPABILITIES.contains(*it)) {
        match rustix::thread::remove_capability_from_bounding_set(capability) {
            // The kernel has fewer.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Starts a process of the image in a session of its own. PID 1 covers the node's `/proc`.
pub(super) fn spawn(
    command: &mut Command,
    spec: &ExecSpec,
    account: &Account,
    is_init: bool,
) -> io::Result<Child> {
    if !command.get_envs().any(|(name, _)| name == "HOME") {
        command.env("HOME", &account.home);
    }
    let (uid, gid) = (account.uid, account.gid);
    let groups = Vec::from_iter(account.groups.iter().map(|it| Gid::from_raw(*it)));
    let directory = CString::new(spec.dir.as_os_str().as_bytes())?;
    let (has_terminal, is_write_blocked) = (spec.terminal.is_some(), spec.is_write_blocked());
    let enter = move || -> io::Result<()> {
        rustix::process::setsid()?;
        if has_terminal {
            rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?;
        }
        if is_init {
            let (kind, flags) =
                (c"proc".as_ptr(), libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC);
            // SAFETY: the strings are static and end with a NUL, and the options may be null.
            if unsafe { libc::mount(kind, c"/proc".as_ptr(), kind, flags, std::ptr::null()) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        if is_write_blocked {
            exec::limit(Resource::Fsize, 0)?;
        }
        rustix::process::chdir(directory.as_c_str())?;
        Ok(exec::change_user(uid, gid, &groups)?)
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor locks.
    spawn_tied(unsafe { command.pre_exec(enter) })
}

/// Starts a process that is killed when the calling thread exits.
pub(super) fn spawn_tied(command: &mut Command) -> io::Result<Child> {
    let tie = || -> io::Result<()> {
        Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
    };
    // SAFETY: the closure makes one system call.
    unsafe { command.pre_exec(tie) }.spawn()
}

pub(super) fn enable_loopback() -> io::Result<()> {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0")?;
    // `struct ifreq`: a name of 16 bytes, followed by the flags.
    let mut request = [0_u16; 20];
    (request[0], request[8]) = (u16::from_ne_bytes(*b"lo"), libc::IFF_UP as u16);
    // SAFETY: the kernel reads at most the 40 bytes of the request.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, request.as_ptr()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

pub(super) fn signal(number: i32) -> Signal {
    // SAFETY: it is a valid number, and is sent only to other processes.
    unsafe { Signal::from_raw_unchecked(number.clamp(1, 64)) }
}
