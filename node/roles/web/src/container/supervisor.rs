//! The exec helper as the parent of a container's PID 1.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rung_bundle::manifest::Healthcheck;
use rustix::process::{DumpableBehavior, Pid, Signal};

use super::account::{self, Account};
use super::network::{self, Network};
use super::{HEALTH_FILE, HEALTHY, Spec, command, namespaces};
use crate::exec::{self, ExecSpec};
use crate::image_root::{self, RootError, step};
use crate::program::{self, Program};
use crate::view::{self, View};
use crate::{mounts, user_namespace};

const POLL: Duration = Duration::from_millis(100);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A report overwrites the previous one in place, which works on a full disk.
const REPORT_BYTES: usize = 512;

/// Returns the exit status of PID 1. Call it as root, in a process with one thread.
pub(crate) fn run(
    spec: &ExecSpec,
    container: &Spec,
    view: &View,
    user: (u32, u32),
) -> Result<i32, RootError> {
    let (volumes, directories) =
        step("the mounts", || exec::mount_all(spec, view, user).map_err(io::Error::other))?;
    let report = step("the health check", || File::create(view.private.join(HEALTH_FILE)))?;
    let namespace = step("the user namespace", || become_root(spec, user))?;
    let mut network = step("the network", || Network::prepare(container, namespace))?;
    enter_root(container)?;
    for directory in directories {
        step("a shared directory", || directory.seed().map_err(io::Error::other))?;
    }
    if matches!(spec.program, Some(Program::Check(_))) {
        step("the check", || user_namespace::drop_capabilities().map_err(io::Error::other))?;
        return Ok(program::execute(spec));
    }
    let account = step("the user", || find_account(&container.settings.user))?;
    for (dir, shipped) in volumes {
        let owner = if account.uid == 0 { shipped } else { (account.uid, account.gid) };
        step("the volume", || account::claim(Path::new(&dir), owner))?;
    }
    step("the network", || network.enter())?;
    step("the PID namespace", namespaces::confine_children)?;
    exec::give_streams(account.uid, account.gid);
    let mut command = command::of(spec, &container.settings.entrypoint);
    let init = match namespaces::spawn(&mut command, spec, &account, true) {
        Ok(init) => init,
        Err(error) => return Ok(program::not_started(spec, &command, &error)),
    };
    let health =
        Health { spec, container, account, due: Instant::now(), failures: None, problem: None };
    Ok(supervise(init, &mut network, health, &report).unwrap_or_else(|error| program::fail(&error)))
}

/// Gives up all privileges on the node. Returns the network namespace.
fn become_root(spec: &ExecSpec, (uid, gid): (u32, u32)) -> io::Result<File> {
    let (users, network) = namespaces::create(uid)?;
    mounts::provide_tun()?;
    chown(view::ROOT, Some(uid), Some(gid))?;
    fs::set_permissions(view::APP, Permissions::from_mode(0o755))?;
    exec::give_streams(uid, gid);
    if spec.terminal.is_none() {
        // An entry point may switch to any user, which then opens /dev/stdout.
        for pipe in [rustix::stdio::stdout(), rustix::stdio::stderr()] {
            rustix::fs::fchmod(pipe, rustix::fs::Mode::from_raw_mode(0o666))?;
        }
    }
    exec::limit_tasks(spec)?;
    namespaces::join(&users)?;
    exec::change_user(0, 0, &[])?;
    // Until they execute the image's code, children hold descriptors of the node.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    exec::seal(spec).map_err(io::Error::other)?;
    Ok(network)
}

fn enter_root(container: &Spec) -> Result<(), RootError> {
    // An inherited mount is locked, and cannot become the root.
    let app = Path::new(view::APP);
    step("/", || mounts::leave_shared_view().and_then(|()| mounts::bind_tree(app, app)))?;
    let mut identity = image_root::enter("root", (0, 0))?;
    for (path, content) in &mut identity.network_files {
        *content = container.routes.adapt(path, &String::from_utf8_lossy(content)).into_bytes();
    }
    if fs::create_dir("/tmp").is_ok() {
        step("/tmp", || fs::set_permissions("/tmp", Permissions::from_mode(0o1777)))?;
    }
    identity.install()
}

fn find_account(user: &str) -> io::Result<Account> {
    let read =
        |path| image_root::read_accounts(path).map(|it| String::from_utf8_lossy(&it).into_owned());
    Account::find(user, &read("/etc/passwd")?, &read("/etc/group")?).ok_or_else(|| {
        io::Error::other(format!("{user:?} is unknown, or has an ID above 65535; set [image] user"))
    })
}

fn supervise(
    mut init: Child,
    network: &mut Network,
    mut health: Health<'_>,
    report: &File,
) -> io::Result<i32> {
    let mut reported = String::new();
    loop {
        let current = health.check().unwrap_or_else(|| HEALTHY.to_owned());
        if current != reported {
            let padded = format!("{current:REPORT_BYTES$}");
            report.write_all_at(&padded.as_bytes()[..REPORT_BYTES], 0)?;
            reported = current;
        }
        if let Some(status) =
            wait(&mut init, if reported == HEALTHY { CHECK_INTERVAL } else { POLL }, || ())?
        {
            return Ok(status.code().unwrap_or(128 + status.signal().unwrap_or_default()));
        }
        network.check()?;
    }
}

fn wait(
    child: &mut Child,
    timeout: Duration,
    mut meanwhile: impl FnMut(),
) -> io::Result<Option<ExitStatus>> {
    let started = Instant::now();
    loop {
        let status = child.try_wait()?;
        meanwhile();
        if status.is_some() || started.elapsed() >= timeout {
            return Ok(status);
        }
        std::thread::sleep(POLL);
    }
}

struct Health<'a> {
    spec: &'a ExecSpec,
    container: &'a Spec,
    account: Account,
    due: Instant,
    /// Consecutive failures, or `None` before the first success.
    failures: Option<u32>,
    problem: Option<String>,
}

impl Health<'_> {
    /// The problem of a web process. The node cannot see a closed port through the relay.
    fn check(&mut self) -> Option<String> {
        let (_, port) = self.container.published?;
        let is_open = |address| match TcpStream::connect_timeout(&address, CHECK_INTERVAL) {
            Ok(_) => true,
            Err(error) => error.kind() == io::ErrorKind::TimedOut,
        };
        if !network::localhost(port).into_iter().any(is_open) {
            return Some(format!(
                "nothing listens on port {port} in the container; if the app uses another, set `[web] port`"
            ));
        }
        let check = self.container.settings.healthcheck.as_ref()?;
        if Instant::now() >= self.due {
            let error = self.execute(check).err();
            self.failures = if error.is_some() { self.failures.map(|it| it + 1) } else { Some(0) };
            let error = error.filter(|_| self.failures.is_none_or(|it| it >= check.retries));
            self.problem = error.map(|error| format!("the image's HEALTHCHECK failed: {error}"));
            let interval = Duration::from_millis(check.interval_ms);
            self.due =
                Instant::now() + if self.problem.is_some() { CHECK_INTERVAL } else { interval };
        }
        self.problem.clone()
    }

    fn execute(&self, check: &Healthcheck) -> io::Result<()> {
        let ((reader, writer), mut output) = (io::pipe()?, String::new());
        rustix::io::ioctl_fionbio(&reader, true)?;
        rustix::fs::fchmod(&writer, rustix::fs::Mode::from_raw_mode(0o666))?;
        let mut command = command::from_argv(self.spec, &check.command);
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        let mut child = namespaces::spawn(&mut command, self.spec, &self.account, false)?;
        let collect = || {
            let space = REPORT_BYTES.saturating_sub(output.len());
            output.extend(network::pending_output(&reader).chars().take(space));
        };
        match wait(&mut child, Duration::from_millis(check.timeout_ms), collect)? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(io::Error::other(format!("{status} {output}"))),
            None => {
                rustix::process::kill_process_group(Pid::from_child(&child), Signal::KILL)?;
                child.wait().and(Err(io::ErrorKind::TimedOut.into()))
            }
        }
    }
}
