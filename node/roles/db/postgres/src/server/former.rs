//! Servers that a former life of the node left running.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, Signal};

use crate::Problem;
use crate::server::home::Home;

/// How long one may take to end.
const PATIENCE: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(5);

/// Ends the former server of a copy, if it is still there. Gives the number of another process
/// that has the one that it had. Blocks.
pub fn end_former(home: &Home) -> Result<Option<u32>, Problem> {
    let file = fs::read_to_string(home.data().join("postmaster.pid")).unwrap_or_default();
    let Some(number) = file.lines().next().and_then(|line| line.trim().parse::<u32>().ok()) else {
        return Ok(None);
    };
    let directory = PathBuf::from(format!("/proc/{number}/cwd"));
    let is_former = |directory: &Path| fs::read_link(directory).is_ok_and(|it| it == home.data());
    let Some(pid) = i32::try_from(number).ok().and_then(Pid::from_raw) else { return Ok(None) };
    let Ok(process) = rustix::process::pidfd_open(pid, PidfdFlags::empty()) else {
        return Ok(None);
    };
    if !is_former(&directory) {
        return Ok(Some(number));
    }
    let _ = rustix::process::pidfd_send_signal(&process, Signal::QUIT);
    let until = Instant::now() + PATIENCE;
    while is_former(&directory) {
        if Instant::now() > until {
            return Err(Problem::Machine(format!("process {number} is still using the database")));
        }
        std::thread::sleep(ASK_AGAIN);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_with_the_number_of_the_former_server_is_left_alone() {
        let top = tempfile::tempdir().unwrap();
        let home = Home::new(top.path().canonicalize().unwrap());
        assert_eq!(end_former(&home), Ok(None));
        fs::create_dir(home.data()).unwrap();
        let me = std::process::id();
        fs::write(home.data().join("postmaster.pid"), format!("{me}\n/elsewhere\n")).unwrap();
        assert_eq!(end_former(&home), Ok(Some(me)));
    }
}
