//! Which processes of an instance are its command, and which the command has started.

use std::fs;

use crate::procfs::Stat;

/// What reads scripts and waits for what they start.
const SHELLS: [&str; 7] = ["sh", "dash", "bash", "ash", "busybox", "ksh", "zsh"];

/// Of all processes of an instance, the first one and, where that is a shell, what it runs.
pub(crate) fn own(first: u32, all: &[Stat]) -> Vec<Stat> {
    own_if(first, all, is_shell)
}

fn is_shell(pid: u32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    program.file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
}

fn own_if(first: u32, all: &[Stat], is_shell: impl Fn(u32) -> bool) -> Vec<Stat> {
    let mut own: Vec<Stat> = Vec::new();
    let mut next: Vec<Stat> = all.iter().filter(|one| one.pid == first).copied().collect();
    // No process is its own ancestor, but this was read while some ended and others began.
    while let Some(process) = next.pop()
        && own.len() < all.len()
    {
        own.push(process);
        if is_shell(process.pid) {
            next.extend(all.iter().filter(|child| child.parent == process.pid));
        }
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_shell_runs_is_the_command_and_what_that_starts_is_not() {
        let process = |pid, parent| Stat { pid, parent, ..Stat::default() };
        let pids = |all: Vec<Stat>| all.iter().map(|process| process.pid).collect::<Vec<_>>();
        let all = [process(7, 11), process(8, 11), process(10, 1), process(11, 10)];
        assert_eq!(pids(own_if(10, &all, |pid| pid == 10)), [10, 11]);
        assert_eq!(pids(own_if(10, &all, |_| false)), [10]);
        assert!(own_if(12, &all, |_| true).is_empty());
    }
}
