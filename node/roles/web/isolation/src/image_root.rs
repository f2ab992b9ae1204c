//! Makes an image the root file system of a process.
//!
//! The image is untrusted, and its links point anywhere, including `/proc/1/root`. So the
//! privileged step, [`enter`], touches only three top-level names and follows no link. All other
//! paths are resolved by [`Identity::install`], inside the new root and as the app's user.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use crate::cgroups::Groups;
use crate::{mounts, view};

const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
const NETWORK_FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
const MAX_ACCOUNTS_BYTES: u64 = 1 << 20;

/// A step of the setup that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up {what} in the image: {source}")]
pub(crate) struct RootError {
    what: &'static str,
    source: io::Error,
}

pub(crate) fn step<T>(
    what: &'static str,
    work: impl FnOnce() -> io::Result<T>,
) -> Result<T, RootError> {
    work().map_err(|source| RootError { what, source })
}

/// The user and the network settings to write into the image.
#[must_use]
pub(crate) struct Identity {
    name: String,
    user: (u32, u32),
    pub network_files: Vec<(&'static str, Vec<u8>)>,
}

/// Replaces the root with the image, which the view has mounted at [`view::APP`]. Afterwards the
/// node's file systems are no longer mounted in this namespace. A container sees only its `groups`.
pub(crate) fn enter(
    name: &str,
    user: (u32, u32),
    groups: Option<&Groups>,
) -> Result<Identity, RootError> {
    let read = |path| Some((path, fs::read(path).ok()?));
    let network_files = NETWORK_FILES.into_iter().filter_map(read).collect();
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = step("/", || Ok(rustix::fs::open(view::APP, flags, Mode::empty())?))?;
    let staging = Path::new(view::ROOT);
    step("/proc", || attach(Path::new("/proc"), &root, "proc"))?;
    step("/dev", || attach(&stage_dev(staging.join("dev"))?, &root, "dev"))?;
    step("/sys", || attach(&stage_sys(staging.join("sys"), groups)?, &root, "sys"))?;
    step("the root", || mounts::pivot_into(&root))?;
    Ok(Identity { name: name.to_owned(), user, network_files })
}

/// Mounts `source` on the top-level directory `name`, which replaces any file or link there.
fn attach(source: &Path, root: &OwnedFd, name: &str) -> io::Result<()> {
    match rustix::fs::unlinkat(root, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => rustix::fs::mkdirat(root, name, Mode::RWXU)?,
        Err(Errno::ISDIR) => {}
        Err(error) => return Err(error.into()),
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let target = rustix::fs::openat(root, name, flags, Mode::empty())?;
    // By descriptor, so that the name is not resolved again.
    mounts::bind_tree(source, Path::new(&format!("/proc/self/fd/{}", target.as_raw_fd())))
}

fn stage_dev(dev: PathBuf) -> io::Result<PathBuf> {
    fs::create_dir(&dev)?;
    mounts::mount_new("tmpfs", &dev, "mode=0755,size=64k")?;
    // The terminal of `ctl run` is in the node's /dev/pts, so `ttyname` needs another name for it.
    let terminal = io::stdout().is_terminal().then(|| fs::read_link("/proc/self/fd/1").ok());
    let console = terminal.flatten().map(|path| ("console", path));
    let devices = DEVICES.map(|name| (name, Path::new("/dev").join(name)));
    for (name, source) in devices.into_iter().chain(console).filter(|(_, path)| path.exists()) {
        File::create_new(dev.join(name))?;
        mounts::bind(&source, &dev.join(name))?;
    }
    for (name, target) in DEVICE_LINKS {
        symlink(target, dev.join(name))?;
    }
    fs::create_dir(dev.join("pts"))?;
    mounts::mount_devpts(&dev.join("pts"))?;
    fs::create_dir(dev.join("shm"))?;
    mounts::mount_new("tmpfs", &dev.join("shm"), "mode=1777,size=256m")?;
    Ok(dev)
}

fn stage_sys(sys: PathBuf, groups: Option<&Groups>) -> io::Result<PathBuf> {
    fs::create_dir(&sys)?;
    // The kernel refuses a new instance if parts of the node's are covered.
    if groups.is_none() || mounts::mount_sysfs(&sys).is_err() {
        mounts::bind_tree(Path::new("/sys"), &sys)?;
    }
    if let Some(groups) = groups {
        show_groups(groups, &sys.join("fs/cgroup"))?;
    }
    mounts::make_read_only(&sys)?;
    Ok(sys)
}

/// Mounts the cgroups where runtimes read their limits.
fn show_groups(groups: &Groups, top: &Path) -> io::Result<()> {
    if let Some(unified) = groups.unified().filter(|_| groups.dirs().count() == 1) {
        return mounts::bind(unified, top);
    }
    mounts::mount_new("tmpfs", top, "mode=0755,size=64k")?;
    for dir in groups.dirs() {
        let below =
            dir.strip_prefix("/sys/fs/cgroup").ok().and_then(|it| it.iter().next()?.to_str());
        for controller in below.into_iter().flat_map(|it| it.split(',')) {
            fs::create_dir_all(top.join(controller))?;
            mounts::bind(dir, &top.join(controller))?;
        }
    }
    Ok(())
}

impl Identity {
    /// Writes the files that every process expects. Call it after dropping privileges. The root
    /// is private to this process, so its home and `/tmp` are plain directories.
    pub fn install(self) -> Result<(), RootError> {
        for directory in ["/etc", "/tmp", "/run", view::ROOT, view::HOME] {
            step(directory, || create_directory(Path::new(directory)))?;
        }
        step(view::HOME, || create_directory(&Path::new(view::HOME).join("tmp")))?;
        for (path, content) in &self.network_files {
            step(path, || replace(path, content))?;
        }
        let Self { name, user: (uid, gid), .. } = self;
        let account = format!("{name}:x:{uid}:{gid}:An app of Rung:{}:/bin/sh", view::HOME);
        step("/etc/passwd", || add_account("/etc/passwd", uid, &account))?;
        step("/etc/group", || add_account("/etc/group", gid, &format!("{name}:x:{gid}:")))
    }
}

/// Replaces a file or a dangling link.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let _ = fs::remove_file(path);
    fs::create_dir(path)
}

/// Replaces a link instead of writing through it.
fn replace(path: &str, content: &[u8]) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::write(path, content),
    }
}

pub(crate) fn read_accounts(path: &str) -> io::Result<Vec<u8>> {
    let mut accounts = Vec::new();
    if Path::new(path).is_file() {
        File::open(path)?.take(MAX_ACCOUNTS_BYTES).read_to_end(&mut accounts)?;
    }
    Ok(accounts)
}

fn add_account(path: &str, id: u32, line: &str) -> io::Result<()> {
    let mut accounts = read_accounts(path)?;
    if view::name_of(&accounts, id).is_some() {
        return Ok(());
    }
    let separator = if accounts.last().is_none_or(|last| *last == b'\n') { "" } else { "\n" };
    accounts.extend(format!("{separator}{line}\n").bytes());
    replace(path, &accounts)
}
