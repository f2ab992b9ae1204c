//! The messages about resource limits in an instance's `problem` and in its app's log.

use rung_cgroups::{Limit, NOT_ENFORCED};
use rung_proto::run::RunResult;

const OUT_OF_MEMORY: &str = "out of memory: ";
const PROCESS_LIMIT: &str = "process limit reached: ";
/// Between a warning and the description of the exit that the limit has caused.
pub(crate) const BEFORE_EXIT: &str = "; ";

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
/// app's own output is indented there, so it never matches. Each comes with the description of the
/// exit that followed, which is empty while the instance runs, and may quote its output.
pub fn limit_warnings(problem: &str) -> impl Iterator<Item = (&str, &str)> {
    let prefixes = [NOT_ENFORCED, OUT_OF_MEMORY, PROCESS_LIMIT];
    let lines = problem.lines().filter(move |line| prefixes.iter().any(|it| line.starts_with(it)));
    lines.map(|line| line.split_once(BEFORE_EXIT).unwrap_or((line, "")))
}
