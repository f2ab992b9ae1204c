//! Finding, configuring, starting and stopping php-fpm.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tempfile::TempDir;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::{Env, Error, cannot, variable};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// One second more than `process_control_timeout` below.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
const WORKER_EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// Leaves room for the socket's name within the 108 bytes of a Unix socket address.
const MAX_TMPDIR_BYTES: usize = 80;
/// The launcher of php-cgi in a release that brings its own PHP, which has no php-fpm.
const CGI: &str = "rung-php-cgi";

/// A running php-fpm master process.
pub(crate) struct Fpm {
    pub child: Child,
    /// Holds the configuration, the socket, sessions and request bodies. Mode 0700.
    pub dir: TempDir,
    pub socket: PathBuf,
    pub upload_limit: u64,
}

/// The folders of `PATH`, each `bin` followed by its `sbin`.
pub(crate) fn search_path(env: &Env) -> Vec<PathBuf> {
    let path = env.get("PATH").map_or("", String::as_str);
    let with_sbin = |dir: PathBuf| {
        let sbin = dir.ends_with("bin").then(|| dir.with_file_name("sbin"));
        [Some(dir), sbin].into_iter().flatten()
    };
    std::env::split_paths(path).flat_map(with_sbin).collect()
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// The first php-fpm on the search path. Among several versions in one folder, it prefers that
/// of the `php` command, which runs the app's build and migrations, and then the newest.
pub(crate) fn find(env: &Env) -> Option<PathBuf> {
    let dirs = search_path(env);
    let php = dirs.iter().find_map(|dir| dir.join("php").canonicalize().ok());
    let preferred = php.and_then(|php| version(&php, "php"));
    dirs.iter().find_map(|dir| {
        if is_executable(&dir.join(CGI)) {
            return Some(dir.join(CGI));
        }
        let programs = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
        let versions = programs.filter_map(|path| Some((version(&path, "php-fpm")?, path)));
        let ranked = versions
            .filter(|(_, path)| is_executable(path))
            .map(|(version, path)| (Some(&version) == preferred.as_ref(), version, path));
        ranked.max().map(|(.., path)| path)
    })
}

/// `[8, 2]` for `php-fpm8.2`, and empty for `php-fpm`.
fn version(program: &Path, name: &str) -> Option<Vec<u32>> {
    let suffix = program.file_name()?.to_str()?.strip_prefix(name)?;
    suffix.split_terminator('.').map(|number| number.parse().ok()).collect()
}

impl Fpm {
    /// Returns once php-fpm accepts connections.
    pub async fn start(program: &Path, env: &Env) -> Result<Fpm, Error> {
        let workers = variable(env, "WEB_CONCURRENCY", "8", "a number from 1 to 1000", |count| {
            count.parse().ok().filter(|count| (1..=1000).contains(count))
        })?;
        let upload_limit = variable(env, "PHP_UPLOAD_LIMIT", "64M", "a size such as 512M", size)?;
        let dir = private_dir(env).map_err(cannot("create a folder for php-fpm in TMPDIR"))?;
        create_session_dir(dir.path(), env)?;
        let mut command = bound_to_parent(Command::new(program));
        command.env_clear().envs(env);
        if program.ends_with(CGI) {
            configure_cgi(&mut command, dir.path(), workers, upload_limit);
        } else {
            let config = dir.path().join("fpm.conf");
            fs::write(&config, configuration(dir.path(), workers, upload_limit))
                .map_err(cannot("write the configuration of php-fpm"))?;
            command.args(["--nodaemonize", "--force-stderr", "--allow-to-run-as-root"]);
            command.arg("--fpm-config").arg(config);
        }
        let child = command
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(cannot("start php-fpm"))?;
        let mut fpm = Fpm { child, socket: dir.path().join("fpm.sock"), dir, upload_limit };
        let ready = timeout(START_TIMEOUT, fpm.ready()).await;
        ready.unwrap_or(Err(Error::FpmNotReady(START_TIMEOUT.as_secs())))?;
        Ok(fpm)
    }

    async fn ready(&mut self) -> Result<(), Error> {
        while UnixStream::connect(&self.socket).await.is_err() {
            if let Some(status) = self.child.try_wait().map_err(cannot("wait for php-fpm"))? {
                return Err(Error::FpmExited(status));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Lets scripts finish, including their work after `fastcgi_finish_request()`.
    pub async fn stop(mut self) {
        for signal in [Signal::QUIT, Signal::TERM] {
            let pid = self.child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
            let Some(pid) = pid else { return };
            let _ = rustix::process::kill_process(pid, signal);
            let _ = timeout(STOP_TIMEOUT, self.child.wait()).await;
            // php-cgi signals the workers in its process group, but does not wait for them.
            let workers_exit = async {
                while rustix::process::test_kill_process_group(pid).is_ok() {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            let _ = timeout(WORKER_EXIT_TIMEOUT, workers_exit).await;
        }
    }
}

/// A size in php.ini's notation.
fn size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let shift = match text[digits.len()..].to_ascii_uppercase().as_str() {
        "" => 0,
        "K" | "KB" => 10,
        "M" | "MB" => 20,
        "G" | "GB" => 30,
        _ => return None,
    };
    digits.parse::<u32>().ok().filter(|count| *count > 0).map(|count| u64::from(count) << shift)
}

/// Uses `/tmp` if `TMPDIR` is too long for a socket or has a meaning in php.ini syntax.
fn private_dir(env: &Env) -> io::Result<TempDir> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    let usable = |dir: &&String| {
        dir.starts_with('/') && dir.len() <= MAX_TMPDIR_BYTES && dir.bytes().all(plain)
    };
    let parent = env.get("TMPDIR").filter(usable).map_or("/tmp", String::as_str);
    let private = Permissions::from_mode(0o700);
    tempfile::Builder::new().prefix("php-").permissions(private).tempdir_in(parent)
}

/// Links to the app's own directory, because php.ini syntax cannot hold every path.
fn create_session_dir(dir: &Path, env: &Env) -> Result<(), Error> {
    let own = variable(env, "PHP_SESSION_DIR", "", "a directory in [files] dirs", |name| {
        let path = fs::canonicalize(name).ok().filter(|path| path.is_dir());
        (path.is_some() || name.is_empty()).then_some(path)
    });
    let sessions = dir.join("sessions");
    // An app may use a variable of this name for a purpose of its own.
    match own.inspect_err(|error| eprintln!("rung: sessions will not survive a restart: {error}")) {
        Ok(Some(path)) => std::os::unix::fs::symlink(path, sessions),
        _ => fs::create_dir(sessions),
    }
    .map_err(cannot("create the directory for PHP's sessions"))
}

/// Makes a program stop when this process dies, as it does with a killed node.
#[allow(unsafe_code)]
fn bound_to_parent(mut command: Command) -> Command {
    let bind = || Ok(rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?);
    // SAFETY: between fork and exec, the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(bind) };
    command
}

/// Makes php-cgi a FastCGI server with a fixed pool, and the PHP settings of [`configuration`].
fn configure_cgi(command: &mut Command, dir: &Path, workers: u32, upload_limit: u64) {
    command.arg("-b").arg(dir.join("fpm.sock")).args(["-d", "fastcgi.logging=0"]);
    for line in configuration(dir, workers, upload_limit).lines() {
        if let Some(setting) = line.strip_prefix("php_value[") {
            command.arg("-d").arg(setting.replacen("] = ", "=", 1));
        }
    }
    command.env("PHP_FCGI_CHILDREN", workers.to_string());
    command.env("PHP_FCGI_MAX_REQUESTS", "10000");
}

/// `php_value` sets defaults, which `.user.ini` and `ini_set()` override.
///
/// The pool grows and shrinks with the load. It is `dynamic` because `ondemand` starts only one
/// worker for connections that arrive together, and leaves the others waiting.
fn configuration(dir: &Path, workers: u32, upload_limit: u64) -> String {
    let dir = dir.display();
    let (start, spare) = (workers.min(2), workers.div_ceil(2).max(2).min(workers));
    format!(
        r#"[global]
error_log = /dev/null
log_limit = 16384
process_control_timeout = 3s
[app]
listen = "{dir}/fpm.sock"
listen.mode = 0600
listen.backlog = 1024
pm = dynamic
pm.max_children = {workers}
pm.start_servers = {start}
pm.min_spare_servers = {start}
pm.max_spare_servers = {spare}
pm.max_requests = 10000
request_terminate_timeout = 1h
clear_env = no
catch_workers_output = yes
decorate_workers_output = no
php_value[variables_order] = EGPCS
php_value[display_errors] = 0
php_value[log_errors] = 1
php_value[upload_max_filesize] = {upload_limit}
php_value[post_max_size] = {upload_limit}
php_value[session.save_path] = "{dir}/sessions"
php_value[session.gc_probability] = 1
"#
    )
}
