//! The system calls that create a container's namespaces and start processes in them.
#![allow(unsafe_code)]

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rung_bundle::manifest::project::CAPABILITIES;
use rung_bundle::owners;
use rustix::io::Errno;
use rustix::process::{Resource, Signal};
use rustix::thread::{CapabilitySet, Gid, UnshareFlags};

use super::account::Account;
use super::seccomp::Filter;
use crate::exec::{self, ExecSpec};

/// Creates a user namespace whose root is `user`, and a network namespace that it owns. Only a
/// process outside can map a range of IDs, so an idle shell holds them meanwhile.
pub(crate) fn create(user: u32) -> io::Result<(File, File)> {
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

pub(crate) fn join(namespace: &File) -> io::Result<()> {
    Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Makes the thread's next child PID 1, and limits the capabilities of all its children. It cannot
/// start threads afterwards.
pub(super) fn confine_children(dropped: &[String]) -> io::Result<()> {
    // SAFETY: these flags separate no descriptors and no memory.
    unsafe {
        rustix::thread::unshare_unsafe(
            UnshareFlags::NEWPID | UnshareFlags::NEWIPC | UnshareFlags::NEWCGROUP,
        )
    }?;
    let names = CAPABILITIES.into_iter().filter(|name| !dropped.iter().any(|it| it == name));
    let allowed = CapabilitySet::from_iter(names.filter_map(CapabilitySet::from_name));
    let all = (0..64).map(|bit| CapabilitySet::from_bits_retain(1_u64 << bit));
    for capability in all.filter(|it| !allowed.contains(*it)) {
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
    let filter = Filter::compile().map_err(io::Error::other)?;
    let adds_init = is_init && spec.container.as_ref().is_some_and(|it| it.options.init);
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
        filter.install()?;
        exec::change_user(uid, gid, &groups)?;
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // SAFETY: a forked process has one thread.
        if adds_init { unsafe { insert_init() } } else { Ok(()) }
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(enter) }.spawn()
}

/// Returns in a child. The parent stays as PID 1, forwards signals to it, and reaps orphans.
///
/// # Safety
/// The process must have one thread, and no descriptor above 2 may be used afterwards in the parent.
unsafe fn insert_init() -> io::Result<()> {
    // SAFETY: these are system calls on local variables, and the parent never returns.
    unsafe {
        let (mut all, mut previous, mut status) = (std::mem::zeroed(), std::mem::zeroed(), 0);
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut previous);
        let child = libc::fork();
        if child <= 0 {
            libc::sigprocmask(libc::SIG_SETMASK, &raw const previous, std::ptr::null_mut());
            return if child == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
        }
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
        loop {
            let signal = libc::sigwaitinfo(&raw const all, std::ptr::null_mut());
            if signal > 0 && signal != libc::SIGCHLD {
                libc::kill(child, signal);
            }
            while let exited @ 1.. = libc::waitpid(-1, &raw mut status, libc::WNOHANG) {
                if exited == child {
                    let killed = 128 + libc::WTERMSIG(status);
                    libc::_exit(if libc::WIFEXITED(status) {
                        libc::WEXITSTATUS(status)
                    } else {
                        killed
                    });
                }
            }
        }
    }
}

/// Moves the calling thread into an empty network namespace.
pub(super) fn leave_network() -> io::Result<()> {
    // SAFETY: this flag separates no descriptors and no memory.
    Ok(unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNET) }?)
}

pub(super) fn signal(number: i32) -> Signal {
    // SAFETY: it is a valid number, and is sent only to other processes.
    unsafe { Signal::from_raw_unchecked(number.clamp(1, 64)) }
}
