//! Programs of PostgreSQL as children of this process: as the right user, without its
//! environment, and dead when it is.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rung_cgroups::{Groups, OOM_SCORE};
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::sync::oneshot;

use crate::Problem;
use crate::server::account::Account;

/// The longest line of a log that is kept, in bytes.
const MAX_LINE: u64 = 4096;
/// A program that writes more bytes to a captured standard output fails with a broken pipe.
const MAX_OUTPUT: u64 = 256 << 20;
/// How long what a program said last may take to be heard after its end.
const LAST_WORDS: Duration = Duration::from_millis(100);
/// Gives up the node's OOM protection and cgroups before the program can fork or allocate. A
/// failure is logged, and the program starts anyway.
const LEAVE_NODE: &str = r#"echo "$1" >/proc/self/oom_score_adj
while shift; [ "$1" != setpriv ]; do echo 0 >"$1"; done; exec "$@""#;

/// A program that runs as `account` in `dir`, and gets SIGQUIT when the thread ends that
/// started it.
pub fn command(program: &Path, account: Option<Account>, dir: &Path) -> Command {
    command_in(&Groups::default(), program, account, dir)
}

/// Like [`command`], in the given cgroups.
pub fn command_in(
    groups: &Groups,
    program: &Path,
    account: Option<Account>,
    dir: &Path,
) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "sh", "-c", LEAVE_NODE, "sh", OOM_SCORE]);
    command.args(groups.entry_files());
    // A change of user clears the signal of the parent's death, so both are set by one program
    // after the fork; between fork and exec this process could only do it in unsafe code.
    command.args(["setpriv", "--pdeathsig", "QUIT", "--no-new-privs"]);
    if let Some(Account { uid, gid }) = account {
        command.args([format!("--reuid={uid}"), format!("--regid={gid}")]).arg("--clear-groups");
    }
    command
        .arg("--")
        .arg(program)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        // What is typed at the node's terminal is for the node.
        .process_group(0);
    command
}

/// The program that a command of [`command`] runs.
pub fn described(command: &Command) -> String {
    let mut words = command.get_args().skip_while(|word| *word != "--");
    words.nth(1).map(|program| program.to_string_lossy().into_owned()).unwrap_or_default()
}

/// A program that runs.
#[derive(Debug)]
pub struct Child {
    process: OwnedFd,
    pub pid: Pid,
    pub exited: oneshot::Receiver<ExitStatus>,
}

impl Child {
    /// Fails only if it has ended.
    pub fn signal(&self, signal: Signal) {
        let _ = rustix::process::pidfd_send_signal(&self.process, signal);
    }
}

/// A program that ends when nobody waits for it any more.
pub struct Ends(pub Child);

impl Drop for Ends {
    fn drop(&mut self) {
        self.0.signal(Signal::KILL);
    }
}

/// The last lines that a program has written to its log.
#[derive(Clone, Default, Debug)]
pub struct Tail(Arc<Mutex<VecDeque<String>>>);

impl Tail {
    pub fn push(&self, line: &str) {
        let mut lines = self.0.lock();
        if !line.trim().is_empty() {
            lines.push_back(line.to_owned());
        }
        while lines.len() > 3 {
            lines.pop_front();
        }
    }

    pub fn text(&self) -> String {
        self.0.lock().iter().map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}

/// Runs a program to its end. It ends as well when this is given up.
pub async fn run(command: Command) -> Result<(), Problem> {
    run_with(command, |_| false).await
}

/// Runs a program and returns the lines of its standard output.
pub async fn output(mut command: Command) -> Result<Vec<String>, Problem> {
    let name = described(&command);
    let (reader, writer) = io::pipe().map_err(|error| Problem::io(name, error))?;
    command.stdout(writer);
    let lines = tokio::task::spawn_blocking(move || {
        let mut lines = Vec::new();
        read(reader.take(MAX_OUTPUT), |line| lines.push(line.to_owned()));
        lines
    });
    run(command).await?;
    lines.await.map_err(Problem::interrupted)
}

/// Like [`run`]. Lines of the log for which `consume` returns true stay out of the error.
pub async fn run_with(
    command: Command,
    mut consume: impl FnMut(&str) -> bool + Send + 'static,
) -> Result<(), Problem> {
    let (name, said) = (described(&command), Tail::default());
    let heard = said.clone();
    let child = spawn(command, move |line| {
        if !consume(line) {
            heard.push(line);
        }
    });
    let mut child = Ends(child.map_err(|error| Problem::io(&name, error))?);
    match (&mut child.0.exited).await {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Problem::Program { program: name, status, log: said.text() }),
        Err(error) => Err(Problem::interrupted(error).context(name)),
    }
}

/// Starts a program, whose parent is a thread that lives exactly as long as it. Each line
/// that it writes to its log is given to `log`.
pub fn spawn(mut command: Command, log: impl FnMut(&str) + Send + 'static) -> io::Result<Child> {
    command.stderr(Stdio::piped());
    let (started, start) = mpsc::channel();
    let (exit, exited) = oneshot::channel();
    std::thread::Builder::new().name("postgres".into()).spawn(move || {
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };
        let lines = child.stderr.take().map(|lines| {
            std::thread::Builder::new().name("postgres-log".into()).spawn(|| read(lines, log))
        });
        // It is there until it is waited for, so this descriptor is of no other.
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("the process has no valid PID"));
        let process =
            pid.and_then(|pid| Ok((rustix::process::pidfd_open(pid, PidfdFlags::empty())?, pid)));
        let _ = started.send(process);
        let status = child.wait();
        // Its last words come first, but for those of processes that it left behind.
        if let Some(Ok(lines)) = lines {
            let until = Instant::now() + LAST_WORDS;
            while !lines.is_finished() && Instant::now() < until {
                std::thread::sleep(LAST_WORDS / 20);
            }
        }
        if let Ok(status) = status {
            let _ = exit.send(status);
        }
    })?;
    let (process, pid) = start.recv().map_err(|_| io::Error::other("the thread has exited"))??;
    Ok(Child { process, pid, exited })
}

/// Reads lines until nobody can write any more.
fn read(lines: impl Read, mut log: impl FnMut(&str)) {
    let mut lines = BufReader::new(lines);
    let mut line = Vec::new();
    loop {
        line.clear();
        match lines.by_ref().take(MAX_LINE).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => log(String::from_utf8_lossy(&line).trim_end()),
        }
        // A client can choose the rest of a long line, which must not pass for the server's own.
        if !line.ends_with(b"\n") && lines.skip_until(b'\n').is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> Command {
        let mut command = command(Path::new("/bin/sh"), None, Path::new("/"));
        command.args(["-c", line]);
        command
    }

    #[tokio::test]
    async fn what_fails_says_why() {
        assert_eq!(run(shell("exit 0")).await, Ok(()));
        let why = run(shell("echo a >&2; echo full >&2; exit 3")).await.unwrap_err().to_string();
        assert!(why.starts_with("/bin/sh failed") && why.ends_with("a; full"), "{why}");
    }

    #[test]
    fn the_rest_of_a_long_line_is_no_line() {
        let long = "x".repeat(usize::try_from(MAX_LINE).unwrap());
        let mut heard = Vec::new();
        read(format!("{long}FATAL\nnext\nlast").as_bytes(), |line| heard.push(line.to_owned()));
        assert_eq!(heard, [&long, "next", "last"]);
    }

    #[test]
    fn a_child_is_heard_signalled_and_waited_for() {
        let heard = Arc::new(Mutex::new(Vec::new()));
        let lines = Arc::clone(&heard);
        let (said, ready) = mpsc::channel();
        let log = move |line: &str| {
            lines.lock().push(line.to_owned());
            let _ = said.send(());
        };
        let child =
            spawn(shell("trap 'exit 7' TERM; echo up >&2; while :; do sleep 0.05; done"), log);
        let child = child.unwrap();
        ready.recv().unwrap();
        assert_eq!(*heard.lock(), ["up"]);
        child.signal(Signal::TERM);
        assert_eq!(child.exited.blocking_recv().unwrap().code(), Some(7));
        assert!(spawn(Command::new("/does/not/exist"), |_| {}).is_err());
    }
}
