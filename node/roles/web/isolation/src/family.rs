//! The processes that belong to one start of an instance: the first, what it started, and
//! what has left it and its session since.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal};
use serde::{Deserialize, Serialize};

use crate::cgroups::Groups;
use crate::command::{CommandTree, Follow};
use crate::container::Container;
use crate::procfs::{self, Stat};

/// A variable that all processes of one start were given and no others.
pub const MARK: &str = "RUNG_START";

/// How the processes of one start are told from all others. It is kept in a file, for the
/// next start of a node that was killed.
#[derive(Clone, Serialize, Deserialize, Default, Debug)]
pub struct Family {
    /// Id of the first process, and of the session that it begins.
    pub pid: u32,
    /// Of the first process. With the id it names a process for ever.
    start_time: u64,
    /// The control groups that they cannot leave.
    #[serde(flatten)]
    groups: Groups,
    /// The value of [`MARK`] in their environment, for where there are no control groups.
    #[serde(default)]
    mark: Option<String>,
    /// Whether it was started in the life of this node. Otherwise another session may have
    /// got the number once the first process had ended.
    #[serde(skip)]
    recent: bool,
    /// Set for a container, whose first process is its supervisor.
    #[serde(skip)]
    pub container: Option<Arc<Container>>,
}

impl Family {
    /// Of a process that was just started and not waited for.
    pub fn new(pid: u32, groups: Groups, env: &BTreeMap<String, String>) -> Self {
        let mark = env.get(MARK).filter(|mark| !mark.is_empty()).cloned();
        let start_time = procfs::stat(pid).map_or(0, |stat| stat.start_time);
        Self { pid, start_time, groups, mark, recent: true, container: None }
    }

    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Those that run.
    pub fn processes(&self) -> Vec<Stat> {
        let first = procfs::stat(self.pid);
        let is_first = |stat: &Stat| stat.pid == self.pid && stat.start_time == self.start_time;
        let mut found: Vec<Stat> = match self.groups.members() {
            Some(members) => members.into_iter().filter_map(procfs::stat).collect(),
            None => {
                let known = first.map_or(self.recent, |first| is_first(&first));
                let session = known.then_some(self.pid);
                let ours = |stat: &Stat| Some(stat.session) == session || self.is_marked(stat);
                procfs::all().filter(ours).collect()
            }
        };
        // In its first moment it is in no group and no session of its own.
        if let Some(first) = first.filter(is_first)
            && !found.iter().any(|stat| stat.pid == first.pid)
        {
            found.push(first);
        }
        found.retain(Stat::runs);
        found
    }

    /// Whether any does.
    pub fn runs(&self) -> bool {
        !self.processes().is_empty()
    }

    fn is_marked(&self, stat: &Stat) -> bool {
        let Some(mark) = self.mark.as_ref().filter(|_| stat.start_time >= self.start_time) else {
            return false;
        };
        environment_has(stat.pid, &format!("{MARK}={mark}"))
    }

    /// Sends a signal to each of them.
    pub fn signal(&self, signal: Signal) {
        if signal == Signal::KILL {
            self.groups.kill();
        }
        let direct = [Signal::KILL, Signal::STOP, Signal::CONT, Signal::WINCH];
        match &self.container {
            Some(it) if !direct.contains(&signal) => it.stop(self.pid, &self.processes(), signal),
            _ => send(&self.processes(), signal),
        }
    }

    /// Sends a signal to the command itself, which ends what it has started in its own order.
    pub fn signal_command(&self, signal: Signal) {
        if self.container.is_some() {
            return self.signal(signal);
        }
        let tree = CommandTree::read(self.pid, &self.processes(), signal, Follow::Shells);
        send(&tree.processes(), signal);
    }

    /// Sends SIGTERM to the command's programs, which stop their own children. The caller must
    /// call [`CommandTree::finish`] when they have exited. Blocks.
    pub fn terminate(&self) -> CommandTree {
        let processes = self.processes();
        if let Some(container) = &self.container {
            return container.terminate(self.pid, &processes);
        }
        let tree = CommandTree::read(self.pid, &processes, Signal::TERM, Follow::All);
        tree.stop(Signal::TERM);
        tree
    }

    /// Ends those that run, and says whether there were any. Removes what they were in
    /// once there are none.
    pub fn end(&self) -> bool {
        let left = !self.is_gone();
        if left {
            self.signal(Signal::KILL);
        }
        left
    }

    /// Whether none of them runs; then what they were in is removed.
    fn is_gone(&self) -> bool {
        let gone = self.processes().is_empty();
        if gone {
            self.groups.remove();
        }
        gone
    }

    /// Resolves when none of them runs.
    pub async fn gone(&self) {
        let mut pause = Duration::from_millis(5);
        loop {
            let family = self.clone();
            if matches!(tokio::task::spawn_blocking(move || family.is_gone()).await, Ok(true)) {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_millis(100));
        }
    }
}

/// Whether a process was started with this variable, as `NAME=value`.
pub fn environment_has(pid: u32, variable: &str) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
}

/// Sends a signal to processes. Each is held by a descriptor while it is looked at once
/// more, so that another one that got the same id meanwhile is never hit.
pub fn send(processes: &[Stat], signal: Signal) {
    for process in processes {
        let Some(pid) = i32::try_from(process.pid).ok().and_then(Pid::from_raw) else {
            continue;
        };
        let Ok(descriptor) = rustix::process::pidfd_open(pid, PidfdFlags::empty()) else {
            continue;
        };
        if procfs::stat(process.pid).is_some_and(|now| now.start_time == process.start_time) {
            // Fails only if it has ended in this moment.
            let _ = rustix::process::pidfd_send_signal(&descriptor, signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};

    use super::*;

    struct Ended(Child);

    impl Drop for Ended {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    fn sleeper(env: &BTreeMap<String, String>) -> Ended {
        Ended(Command::new("sleep").arg("1000").env_clear().envs(env).spawn().unwrap())
    }

    #[test]
    fn records_of_earlier_releases_load() {
        let load = |json| serde_json::from_str::<Family>(json).unwrap();
        assert_eq!(load(r#"{"pid":7,"start_time":9}"#).groups.unified(), None);
        let json = r#"{"pid":7,"start_time":9,"group":"/cg/rung-1-2","mark":"m"}"#;
        assert_eq!(load(json).groups.unified(), Some("/cg/rung-1-2".as_ref()));
        assert_eq!(serde_json::to_string(&load(json)).unwrap(), json);
    }

    #[test]
    fn without_groups_a_process_that_left_its_session_is_found_by_its_mark() {
        let env = |start: &str| BTreeMap::from([(MARK.to_owned(), start.to_owned())]);
        let (this, another) = (env(&procfs::unique_id()), env(&procfs::unique_id()));
        let first = sleeper(&this);
        let family = Family::new(first.0.id(), Groups::default(), &this);
        let (left, other) = (sleeper(&this), sleeper(&another));
        let found = || -> Vec<u32> { family.processes().iter().map(|stat| stat.pid).collect() };
        // It may still be on its way to become `sleep`.
        while !found().contains(&left.0.id()) {
            std::thread::yield_now();
        }
        assert!(found().contains(&first.0.id()));
        assert!(!found().contains(&other.0.id()));
        drop(first);
        assert_eq!(found(), [left.0.id()]);
        family.signal(Signal::KILL);
        while !found().is_empty() {
            std::thread::yield_now();
        }
    }
}
