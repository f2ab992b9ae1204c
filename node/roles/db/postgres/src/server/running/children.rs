//! The processes of a server, read from `/proc`. They show the progress of a server that accepts
//! no connections.

use std::fs;

use rustix::process::Pid;

use crate::server::place::place;

/// The children of a process. Blocks.
pub fn of(parent: Pid) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    all.filter(|process| parent_of(*process) == Some(parent)).collect()
}

fn parent_of(process: Pid) -> Option<Pid> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;
    // The name in parentheses may contain spaces; the state and the parent follow it.
    Pid::from_raw(stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?)
}

/// The position of the WAL segment that a server is replaying. Blocks.
pub fn replaying(server: Pid) -> Option<u64> {
    of(server).into_iter().find_map(|child| {
        let title = fs::read_to_string(format!("/proc/{}/cmdline", child.as_raw_nonzero())).ok()?;
        place(title.strip_prefix("postgres: startup recovering ")?)
    })
}
