//! Runs `ip`, `nft` and the firewalls' programs in the calling thread's network namespace.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, memfd_create};

use super::NetworkError;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(2);

/// `arguments` are separated by spaces. Neither they nor `input` may contain a user's text.
pub(super) fn run(program: &'static str, arguments: &str, input: &str) -> Result<(), NetworkError> {
    execute(program, arguments, input, Stdio::null())
}

/// Like [`run`], and returns the output.
pub(super) fn read(program: &'static str, arguments: &str) -> Result<String, NetworkError> {
    // A pipe would fill while this thread waits for the exit.
    let mut file = File::from(memfd_create(program, MemfdFlags::CLOEXEC).map_err(io::Error::from)?);
    execute(program, arguments, "", file.try_clone()?.into())?;
    let mut output = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut output))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// The word after `key` in a line of output.
pub(super) fn value<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split_whitespace().skip_while(|it| *it != key).nth(1)
}

/// Excludes the other nodes of this machine until the result is dropped.
pub(super) fn lock_machine() -> io::Result<File> {
    // Each network namespace has its own, and only root can open it.
    let file = File::options().write(true).open("/proc/sys/net/ipv4/route/flush")?;
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(POLL),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other("another node on this machine is still changing the network"))
}

fn execute(
    program: &'static str,
    arguments: &str,
    input: &str,
    output: Stdio,
) -> Result<(), NetworkError> {
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin".to_owned()) + ":/usr/sbin:/sbin";
    let path = std::env::split_paths(&path).map(|it| it.join(program)).find(|it| it.is_file());
    let mut command = Command::new(path.ok_or(NetworkError::Missing(program))?);
    command.args(arguments.split(' ')).env("LC_ALL", "C");
    let mut child = command.stdin(Stdio::piped()).stdout(output).stderr(Stdio::piped()).spawn()?;
    // If it exits without reading, its status has the cause.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                let mut text = String::new();
                child.stderr.take().map(|it| it.take(400).read_to_string(&mut text)).transpose()?;
                let first = text.lines().next().map_or_else(|| status.to_string(), str::to_owned);
                return Err(NetworkError::Tool(program, first));
            }
            None => std::thread::sleep(POLL),
        }
    }
    child.kill().and_then(|()| child.wait())?;
    Err(NetworkError::Tool(program, io::ErrorKind::TimedOut.to_string()))
}
