//! The exec helper as the parent of a container's PID 1.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rung_bundle::manifest::Healthcheck;
use rung_bundle::manifest::project::Completion;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{DumpableBehavior, Pid, PidfdFlags, Signal};

use super::account::{self, Account};
use super::{HEALTH_FILE, HEALTHY, Spec, command, files, namespaces};
use crate::exec::{self, ExecSpec};
use crate::image_root::{self, RootError, step};
use crate::program::{self, Builtin, Program};
use crate::view::{self, View};
use crate::{mounts, network, user_namespace};

const POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A report overwrites the previous one in place, which works on a full disk.
const REPORT_BYTES: usize = 512;

/// Returns the exit status of PID 1. Call it as root, in a process with one thread.
pub(crate) fn run(
    spec: &ExecSpec,
    container: &Spec,
    view: &View,
    user: (u32, u32),
    builtin: Builtin,
) -> Result<i32, RootError> {
    let (volumes, directories) =
        step("the mounts", || exec::mount_all(spec, view, user).map_err(io::Error::other))?;
    let report = step("the health check", || File::create(view.private.join(HEALTH_FILE)))?;
    step("the namespaces", || become_root(spec, container, user))?;
    let options = &container.options;
    for (name, value) in &options.network_sysctls {
        let path = format!("/proc/sys/net/{}", name.replace('.', "/"));
        step("sysctls", || {
            fs::write(&path, value).map_err(|it| io::Error::other(format!("{path}: {it}")))
        })?;
    }
    enter_root(spec, container)?;
    for directory in directories {
        step("a shared directory", || directory.seed().map_err(io::Error::other))?;
    }
    if matches!(spec.program, Some(Program::Builtin(_))) {
        step("the check", || user_namespace::drop_capabilities().map_err(io::Error::other))?;
        return Ok(program::execute(spec, builtin));
    }
    let account = step("the user", || find_account(&container.settings.user))?;
    for (dir, shipped) in volumes.into_iter().filter(|_| options.mounts.is_empty()) {
        let owner = if account.uid == 0 { shipped } else { (account.uid, account.gid) };
        step("the volume", || account::claim(Path::new(&dir), owner))?;
    }
    step("a mount", || files::mount_all(options, &account, &spec.dir))?;
    step("the PID namespace", || namespaces::confine_children(&options.dropped_capabilities))?;
    exec::give_streams(account.uid, account.gid);
    let mut command = command::of(spec, &container.settings.entrypoint);
    let init = match namespaces::spawn(&mut command, spec, &account, true) {
        Ok(init) => init,
        Err(error) => return Ok(program::not_started(spec, &command, &error)),
    };
    let health =
        Health { spec, container, account, due: Instant::now(), failures: None, problem: None };
    Ok(supervise(init, health, &report).unwrap_or_else(|error| program::fail(&error)))
}

/// Gives up all privileges on the node.
fn become_root(spec: &ExecSpec, container: &Spec, (uid, gid): (u32, u32)) -> io::Result<()> {
    let [users, network] = container.namespaces.each_ref().map(File::open);
    namespaces::join(&network?)?;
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
    namespaces::join(&users?)?;
    exec::change_user(0, 0, &[])?;
    // Until they execute the image's code, children hold descriptors of the node.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    exec::seal(spec).map_err(io::Error::other)
}

fn enter_root(spec: &ExecSpec, container: &Spec) -> Result<(), RootError> {
    // An inherited mount is locked, and cannot become the root.
    let app = Path::new(view::APP);
    step("/", || mounts::leave_shared_view().and_then(|()| mounts::bind_tree(app, app)))?;
    let [hosts, resolvers] =
        ["/etc/hosts", "/etc/resolv.conf"].map(|it| fs::read_to_string(it).unwrap_or_default());
    let mut identity = image_root::enter("root", (0, 0), Some(&spec.groups))?;
    let names = container.options.hosts.iter().map(|(name, ip)| format!("{ip} {name}\n"));
    let hostname = spec.hostname.as_ref().map_or("", |it| &it.name);
    identity.network_files = vec![
        ("/etc/hosts", (String::from_iter(names) + &hosts).into()),
        ("/etc/resolv.conf", network::resolver_config(&resolvers, container.has_peers).into()),
        ("/etc/hostname", format!("{hostname}\n").into()),
    ];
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

fn supervise(mut init: Child, mut health: Health<'_>, report: &File) -> io::Result<i32> {
    let write = |text: &str| {
        report.write_all_at(&format!("{text:REPORT_BYTES$}").as_bytes()[..REPORT_BYTES], 0)
    };
    let (mut reported, completion) = (String::new(), health.container.options.completion);
    let status = loop {
        let unfinished =
            (completion == Completion::Expected).then(|| "it has not finished".to_owned());
        let current = unfinished.or_else(|| health.check()).unwrap_or_else(|| HEALTHY.to_owned());
        if current != reported {
            write(&current)?;
            reported = current;
        }
        if let Some(status) = wait(&mut init, CHECK_INTERVAL, || ())? {
            break status;
        }
    };
    let is_wanted = || report.metadata().is_ok_and(|it| it.nlink() > 0);
    if status.success() && completion != Completion::Restart && is_wanted() {
        eprintln!("rung: the service has completed");
        write(HEALTHY)?;
        // The node would restart an instance without a process.
        while is_wanted() {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
    Ok(status.code().unwrap_or(128 + status.signal().unwrap_or_default()))
}

/// What a non-blocking pipe holds, as one line.
fn pending_output(pipe: impl Read) -> String {
    let mut bytes = Vec::new();
    let _ = pipe.take(64 << 10).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).replace(char::is_control, " ")
}

pub(super) fn wait(
    child: &mut Child,
    timeout: Duration,
    mut meanwhile: impl FnMut(),
) -> io::Result<Option<ExitStatus>> {
    let process = rustix::process::pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let started = Instant::now();
    loop {
        let status = child.try_wait()?;
        meanwhile();
        if status.is_some() || started.elapsed() >= timeout {
            return Ok(status);
        }
        // A signal only shortens the wait.
        let _ = rustix::event::poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&POLL));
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
    fn check(&mut self) -> Option<String> {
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
            output.extend(pending_output(&reader).chars().take(space));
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
