//! Lets a node without root mount a view, for releases that were built, or have an image or
//! shared directories.
//!
//! The process keeps its user ID. Its capabilities apply only inside the namespace, and it drops
//! them once the view is mounted.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::process::DumpableBehavior;
use rustix::thread::{CapabilitySet, CapabilitySets};

use crate::{mounts, view};

/// Why a node without root cannot run a release.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NamespaceError {
    #[error(
        "apps with [build], [volume], an image or [files] dirs need root or a user namespace, which this \
         node cannot use: {0}. Run rungd as root, or allow unprivileged user namespaces: check the \
         sysctls user.max_user_namespaces, kernel.unprivileged_userns_clone and \
         kernel.apparmor_restrict_unprivileged_userns, and systemd's RestrictNamespaces"
    )]
    Forbidden(io::Error),
    #[error("cannot create {root} in the app's user namespace: {0}", root = view::ROOT)]
    Root(io::Error),
}

/// Enters a user namespace in which [`view::ROOT`] exists. The process must have one thread.
pub(crate) fn enter() -> Result<(), NamespaceError> {
    unshare().map_err(NamespaceError::Forbidden)?;
    if Path::new(view::ROOT).is_dir() {
        return Ok(());
    }
    add_root().map_err(NamespaceError::Root)
}

/// Builds and packing continue in this process, without an `exec` that would drop them.
pub(crate) fn drop_capabilities() -> Result<(), NamespaceError> {
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
    rustix::thread::set_capabilities(None, sets).map_err(|it| NamespaceError::Forbidden(it.into()))
}

fn unshare() -> io::Result<()> {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    // After a change of user, or with file capabilities, root would own the files in /proc/self.
    rustix::process::set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    mounts::enter_user_namespace()?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
    // AppArmor allows the namespace but denies mounts in it.
    mounts::leave_shared_view()
}

/// Only root can write to `/run`. So this covers it with a tmpfs and mounts its entries again:
/// `/etc/resolv.conf` often links there, and local services have their sockets there.
fn add_root() -> io::Result<()> {
    let run = Path::new("/run");
    let original = File::open(run)?;
    let covered = PathBuf::from(format!("/proc/self/fd/{}", original.as_raw_fd()));
    let entries = fs::read_dir(run)?.collect::<io::Result<Vec<_>>>()?;
    mounts::mount_new("tmpfs", run, "mode=0755,size=1m")?;
    for name in entries.iter().map(fs::DirEntry::file_name) {
        match mirror(&covered.join(&name), &run.join(&name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    fs::create_dir(view::ROOT)
}

fn mirror(source: &Path, target: &Path) -> io::Result<()> {
    let kind = fs::symlink_metadata(source)?.file_type();
    if kind.is_symlink() {
        return symlink(fs::read_link(source)?, target);
    }
    if kind.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create_new(target)?;
    }
    mounts::bind_tree(source, target)
}
