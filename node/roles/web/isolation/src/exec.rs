//! The step between a node and an app's process.
//!
//! A node starts its own binary as `rungd exec-app`, which reads an [`ExecSpec`]
//! from standard input, gives up what the app must not have, and becomes the
//! app. So the node itself needs no closures between fork and exec, and the
//! app's variables (`LD_PRELOAD` among them) never reach a program that runs
//! with the node's rights: they are set only by the last exec.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::exit;

use rustix::fs::{Mode, OFlags};
use rustix::process::{Resource, Rlimit, Signal};
use rustix::thread::{Gid, Uid};
use serde::{Deserialize, Serialize};

use crate::cgroups::Groups;
use crate::directories::{self, MountSpec, Mounted};
use crate::hostname::Hostname;
use crate::image_root::{self, Identity};
use crate::program::{self, Builtin, Program};
use crate::sandbox::Isolation;
use crate::view::{self, View};
use crate::volume::ShippedOwners;
use crate::{container, descriptors, user_namespace};

/// The argument that stands for this step.
pub const EXEC_ARGUMENT: &str = "exec-app";

/// Longest spec, in bytes.
const MAX_SPEC: usize = 8 * 1024 * 1024;

/// What the process is to become.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct ExecSpec {
    /// The node's process. If another is the parent, the node has died.
    pub parent: u32,
    /// User and group to become; the node's own if absent.
    pub user: Option<(u32, u32)>,
    /// The app's folder, as the app sees it.
    pub dir: PathBuf,
    /// What it sees of the machine's files; what this process does, if absent.
    #[serde(default)]
    pub view: Option<View>,
    /// Its shared directories; only with a view.
    #[serde(default)]
    pub mounts: Option<MountSpec>,
    /// Its volume; only with a view.
    #[serde(default)]
    pub volume: Option<crate::volume::Binds>,
    /// A host name of its own; only with a view.
    #[serde(default)]
    pub hostname: Option<Hostname>,
    /// Applies only with a view.
    #[serde(default)]
    pub isolation: Isolation,
    /// The control groups to move into.
    #[serde(default)]
    pub groups: Groups,
    /// Processes and threads that the user of the app may have.
    #[serde(default)]
    pub max_tasks: Option<u32>,
    /// Whether the node runs at a raised priority, which the app must not share.
    #[serde(default)]
    pub below_node: bool,
    /// A line for `/bin/sh -c`, unless there is a `program`.
    pub command: String,
    #[serde(default)]
    pub program: Option<Program>,
    /// The pseudo-terminal that replaces the standard streams.
    #[serde(default)]
    pub terminal: Option<PathBuf>,
    /// The whole environment.
    pub env: BTreeMap<String, String>,
    /// Soft and hard limit of open files, if the hard limit allows it.
    pub open_files: u64,
    /// Set for `[image] container`, even on a node that cannot run containers.
    #[serde(default)]
    pub entrypoint: Option<Vec<String>>,
    #[serde(default)]
    pub container: Option<container::Spec>,
}

impl ExecSpec {
    pub fn is_write_blocked(&self) -> bool {
        self.volume.as_ref().is_some_and(|volume| volume.is_write_blocked)
    }
}

/// Becomes the app that standard input describes. To be called before anything
/// else in `main`, while the process has one thread. If it fails, it says why on
/// standard error, which is the app's log, and ends with status 126.
pub fn exec_app(builtin: Builtin) -> ! {
    let spec = read_spec();
    let spec = spec.map_err(|error| format!("cannot read the description of the app: {error}"));
    match spec.and_then(|spec| run(&spec, builtin)) {
        Ok(status) => exit(status),
        Err(error) => {
            eprintln!("rung: {error}");
            exit(program::CANNOT_EXECUTE)
        }
    }
}

/// Reads one line, byte by byte: what follows it is the standard input of a console.
fn read_spec() -> io::Result<ExecSpec> {
    let (mut bytes, mut byte) = (Vec::new(), [0]);
    while bytes.len() < MAX_SPEC && rustix::io::read(io::stdin(), &mut byte)? == 1 {
        match byte {
            [b'\n'] => break,
            [byte] => bytes.push(byte),
        }
    }
    Ok(serde_json::from_slice(&bytes)?)
}

fn failed(what: &'static str) -> impl Fn(rustix::io::Errno) -> String {
    move |error| format!("cannot {what}: {error}")
}

fn run(spec: &ExecSpec, builtin: Builtin) -> Result<i32, String> {
    rustix::process::setsid().map_err(failed("start a session"))?;
    if let Some(path) = &spec.terminal {
        adopt_terminal(path, spec.container.is_none())
            .map_err(|e| format!("cannot use the terminal: {e}"))?;
    }
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    if spec.below_node {
        rung_sched::enter_app_class(spec.parent, spec.groups.unified().is_some());
    }
    spec.groups.enter().map_err(|e| format!("cannot join the cgroup: {e}"))?;
    // Where it cannot be written, the kernel chooses by size alone.
    let _ = fs::write("/proc/self/oom_score_adj", rung_cgroups::OOM_SCORE);
    limit(Resource::Core, 0).map_err(failed("disable core dumps"))?;
    limit(Resource::Nofile, spec.open_files).map_err(failed("limit open files"))?;
    descriptors::close_on_exec_from(3).map_err(|e| format!("cannot close descriptors: {e}"))?;
    if spec.is_write_blocked() {
        eprintln!("rung: the disk is nearly full, so writes to files fail; see `ctl doctor`");
        crate::volume::ignore_size_signal();
    }
    if let (Some(it), Some(view), Some(user)) = (&spec.container, &spec.view, spec.user) {
        return container::run(spec, it, view, user, builtin).map_err(|error| error.to_string());
    }
    enter_surroundings(spec)?;
    if spec.is_write_blocked() {
        limit(Resource::Fsize, 0).map_err(failed("block writes"))?;
    }
    seal(spec).map(|()| program::execute(spec, builtin))
}

/// Forbids new privileges outside a container, and ties the process to the node.
pub(crate) fn seal(spec: &ExecSpec) -> Result<(), String> {
    // A node that is not root may have been given some. Old kernels have none.
    let _ = rustix::thread::clear_ambient_capability_set();
    if spec.container.as_ref().is_none_or(|it| it.options.no_new_privileges) {
        rustix::thread::set_no_new_privs(true).map_err(failed("set no_new_privs"))?;
    }
    // A change of user clears this, so it comes after.
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(failed("set the parent-death signal"))?;
    let parent = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get());
    if parent.and_then(|pid| u32::try_from(pid).ok()) != Some(spec.parent) {
        return Err("the node has exited".into());
    }
    Ok(())
}

/// Enters the app's view and folder, and becomes its user.
fn enter_surroundings(spec: &ExecSpec) -> Result<(), String> {
    let enter_folder = || {
        let entered = rustix::process::chdir(&spec.dir);
        entered.map_err(|error| format!("cannot enter {}: {error}", spec.dir.display()))
    };
    let Some(view) = &spec.view else {
        // Before the change of user, who may lack the right to walk to it.
        enter_folder()?;
        return become_user(spec);
    };
    let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let user = spec.user.unwrap_or(own);
    if view.user_namespace {
        // The namespace maps a single user, so it allows no later change.
        become_user(spec)?;
        user_namespace::enter().map_err(|error| error.to_string())?;
    }
    let (_, mounted) = mount_all(spec, view, user)?;
    let identity = view.image.then(|| image_root::enter(&view.user_name, user, None));
    let identity = identity.transpose().map_err(|error| error.to_string())?;
    if view.user_namespace {
        user_namespace::drop_capabilities().map_err(|error| error.to_string())?;
    } else {
        become_user(spec)?;
    }
    // Only without privileges: an image's links may lead to another process's root in /proc.
    identity.map_or(Ok(()), Identity::install).map_err(|error| error.to_string())?;
    enter_folder()?;
    let seeded = mounted.into_iter().try_for_each(|directory| directory.seed());
    seeded.map_err(|error| error.to_string())
}

pub(crate) fn mount_all(
    spec: &ExecSpec,
    view: &View,
    user: (u32, u32),
) -> Result<(ShippedOwners, Vec<Mounted>), String> {
    view::enter(view, user)?;
    if spec.container.is_some() {
        // The files belong to the app's own IDs, and only this namespace has the mount.
        crate::mounts::allow_set_user_id(Path::new(view::APP))
            .map_err(|error| format!("cannot allow set-user-ID programs: {error}"))?;
    }
    let volumes = spec.volume.as_ref().map(|it| it.bind(user));
    let volumes =
        volumes.transpose().map_err(|error| format!("cannot mount its volume: {error}"))?;
    let mounted = spec
        .mounts
        .as_ref()
        .map(|it| directories::mount(it, user, spec.parent, spec.container.is_some()));
    let mounted = mounted.transpose().map_err(|error| error.to_string())?;
    // Most workers run well without it.
    if let Some(Err(error)) = spec.hostname.as_ref().map(Hostname::apply) {
        eprintln!("rung: this worker keeps the machine's host name: {error}");
    }
    spec.isolation.enter(view).map_err(|error| error.to_string())?;
    Ok((volumes.unwrap_or_default(), mounted.unwrap_or_default()))
}

fn become_user(spec: &ExecSpec) -> Result<(), String> {
    let Some((uid, gid)) = spec.user else { return Ok(()) };
    // Counted for the whole user, so it is no limit to set on our own.
    limit_tasks(spec).map_err(|e| format!("cannot limit processes: {e}"))?;
    give_streams(uid, gid);
    change_user(uid, gid, &[]).map_err(failed("change the user"))
}

pub(crate) fn limit_tasks(spec: &ExecSpec) -> Result<(), rustix::io::Errno> {
    limit(Resource::Nproc, spec.max_tasks.unwrap_or(rung_cgroups::MAX_APP_TASKS).into())
}

/// Programs that log to /dev/stdout open the pipe again, which only its owner may.
pub(crate) fn give_streams(uid: u32, gid: u32) {
    for stream in [rustix::stdio::stdin(), rustix::stdio::stdout(), rustix::stdio::stderr()] {
        let _ = std::os::unix::fs::fchown(stream, Some(uid), Some(gid));
    }
}

/// Never raises a limit above the hard one that is in force.
pub(crate) fn limit(resource: Resource, wanted: u64) -> Result<(), rustix::io::Errno> {
    let hard = rustix::process::getrlimit(resource).maximum.unwrap_or(u64::MAX);
    let value = Some(wanted.min(hard));
    rustix::process::setrlimit(resource, Rlimit { current: value, maximum: value })
}

/// Real, effective and saved ids, and the supplementary groups. The calls act on
/// the calling thread, which is the only one.
pub(crate) fn change_user(uid: u32, gid: u32, groups: &[Gid]) -> Result<(), rustix::io::Errno> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    rustix::thread::set_thread_groups(groups)?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)
}

/// Makes a terminal the standard streams of this process. To control it too, the process must lead
/// a session.
fn adopt_terminal(path: &Path, controls: bool) -> io::Result<()> {
    let terminal =
        rustix::fs::open(path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())?;
    if controls {
        rustix::process::ioctl_tiocsctty(&terminal)?;
    }
    rustix::stdio::dup2_stdin(&terminal)?;
    rustix::stdio::dup2_stdout(&terminal)?;
    Ok(rustix::stdio::dup2_stderr(&terminal)?)
}
