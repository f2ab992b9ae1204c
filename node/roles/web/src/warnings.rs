//! The messages about resource limits in an instance's `problem` and in its app's log.

use rung_cgroups::{Limit, NOT_ENFORCED};
use rung_proto::run::RunResult;

const OUT_OF_MEMORY: &str = "out of memory: ";
const PROCESS_LIMIT: &str = "process limit reached: ";

/// `limit` is `None` if the node ran out of memory.
pub(crate) fn out_of_memory(limit: Option<Limit>, kills: u64) -> String {
    let killed = if kills == 1 { "a process".to_owned() } else { format!("{kills} processes") };
    match limit {
        Some(limit) => format!("{OUT_OF_MEMORY}the kernel killed {killed} (limit: {limit})"),
        None => format!("{} for apps, and killed {killed}", RunResult::NODE_OUT_OF_MEMORY),
    }
}

pub(crate) fn process_limit(limit: Limit) -> String {
    format!("{PROCESS_LIMIT}a process or thread could not be started (limit: {limit})")
}

/// The lines of an instance's `problem` that report a limit as reached or not enforced. The
/// app's own output is indented there, so it never matches.
pub fn limit_warnings(problem: &str) -> impl Iterator<Item = &str> {
    let prefixes = [NOT_ENFORCED, OUT_OF_MEMORY, PROCESS_LIMIT];
    problem.lines().filter(move |line| prefixes.iter().any(|prefix| line.starts_with(prefix)))
}
