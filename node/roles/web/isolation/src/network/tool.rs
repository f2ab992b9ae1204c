//! Runs `ip`, `nft` and `iptables` in the calling thread's network namespace.

use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::NetworkError;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(2);

/// `arguments` are separated by spaces. Neither they nor `input` may contain a user's text.
pub(super) fn run(program: &'static str, arguments: &str, input: &str) -> Result<(), NetworkError> {
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin".to_owned()) + ":/usr/sbin:/sbin";
    let path = std::env::split_paths(&path).map(|it| it.join(program)).find(|it| it.is_file());
    let mut command = Command::new(path.ok_or(NetworkError::Missing(program))?);
    command.args(arguments.split(' ')).env("LC_ALL", "C");
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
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
