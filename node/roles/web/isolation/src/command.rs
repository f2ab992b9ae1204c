//! Stops the programs of a command, which may be behind shells and launchers such as npm.
//!
//! A program must get exactly one signal, because a second one aborts jobs, and its children none,
//! because it stops them itself. Launchers differ in what they forward, and most exit with their
//! shell, which closes pipes and ends a container. So the programs are signaled directly, and
//! their wrappers only after they have exited. Until then shells are suspended, so that a script
//! starts nothing new.
//!
//! In a pipeline, only the first program is signaled. The others must pass on its last output, and
//! usually exit at the end of their input.

use std::fs::{self, File};
use std::io::Read;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::family::{Family, send};
use crate::procfs::{self, Stat};

const SHELLS: [&str; 7] = ["sh", "dash", "bash", "ash", "busybox", "ksh", "zsh"];
/// Launchers that an interpreter may run. Those that replace themselves, such as `bundle exec` and
/// `poetry run`, need no entry.
const SCRIPTS: &str = "npm npm-cli npx npx-cli yarn yarnpkg pnpm pnpx corepack cross-env dotenv \
    dotenvx env-cmd nodemon concurrently npm-run-all run-p run-s composer pdm";
const BINARIES: &str = "uv uvx make flock time timeout";
/// They forward the signal to their child, or with an option to its whole group.
const INITS: &str = "tini tini-static";
const INTERPRETERS: &str = "node nodejs php python python3";
const MAX_COMMAND_LINE_BYTES: u64 = 4096;
/// How long a shell's trap may take to forward a signal.
const FORWARD_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the next member of a pipeline may run after its input has ended, before it is signaled.
const END_OF_INPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The processes of a command, without those that its programs have started.
#[derive(Default, Debug)]
pub struct CommandTree {
    programs: Vec<Stat>,
    shells: Vec<Stat>,
    /// Shells with a trap for the signal.
    traps: Vec<Stat>,
    launchers: Vec<Stat>,
    /// The members of pipelines after the first, which have not been signaled.
    readers: Vec<Stat>,
    /// When the last program was seen to have exited.
    input_ended: Option<Instant>,
    /// The arguments of [`Self::read`], for the readers.
    rules: Option<(Signal, Follow)>,
}

/// The wrappers whose children are part of the command. Any other counts as a program.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Follow {
    Shells,
    AllButTraps,
    All,
}

impl CommandTree {
    pub(crate) fn read(first: u32, all: &[Stat], signal: Signal, follow: Follow) -> Self {
        let mut tree = Self { rules: Some((signal, follow)), ..Self::default() };
        let mut next = Vec::from_iter(all.iter().filter(|it| it.pid == first));
        // The list was read while processes exited and started, so it may have a cycle.
        for _ in all {
            let Some(process) = next.pop() else { break };
            if follow != Follow::Shells && process.pid != first && reads_from(process, all) {
                tree.readers.push(*process);
                continue;
            }
            let children = Vec::from_iter(all.iter().filter(|it| it.parent == process.pid));
            let wrappers = match is_shell(process.pid) {
                _ if children.is_empty() => None,
                true if !has_signal(process.pid, "SigCgt:", signal) => Some(&mut tree.shells),
                true => (follow != Follow::AllButTraps).then_some(&mut tree.traps),
                false if follow == Follow::Shells => None,
                false => is_launcher(&command_line(process.pid)).then_some(&mut tree.launchers),
            };
            if wrappers.is_some() {
                next.extend(children);
            }
            wrappers.unwrap_or(&mut tree.programs).push(*process);
        }
        tree
    }

    /// Whether it has a pipeline, or a launcher other than an init.
    pub(crate) fn has_pipeline_or_launcher(&self) -> bool {
        let is_init =
            |it: &Stat| is_in(INITS, command_line(it.pid).split('\0').next().unwrap_or_default());
        !self.readers.is_empty() || !self.launchers.iter().all(is_init)
    }

    pub(crate) fn processes(&self) -> Vec<Stat> {
        [&self.shells[..], &self.traps, &self.launchers, &self.programs].concat()
    }

    /// Signals the programs. Blocks.
    pub(crate) fn stop(&self, signal: Signal) {
        send(&self.shells, Signal::STOP);
        if self.traps.is_empty() {
            return send(&self.programs, signal);
        }
        // A trap may forward the signal or not. The kernel merges two for a suspended process.
        send(&self.programs, Signal::STOP);
        self.await_programs(|it| it.state == b'T');
        send(&self.traps, signal);
        self.await_programs(|it| has_signal(it.pid, "ShdPnd:", signal));
        send(&self.programs, signal);
        send(&self.programs, Signal::CONT);
    }

    fn await_programs(&self, condition: impl Fn(Stat) -> bool) {
        let deadline = Instant::now() + FORWARD_TIMEOUT;
        while !self.running_programs().all(&condition) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn running_programs(&self) -> impl Iterator<Item = Stat> {
        self.programs.iter().filter_map(still_running)
    }

    /// Returns whether a program or a pipeline has not exited yet. Signals the next members of
    /// pipelines if they outlive their input, as the server in `yes | server` does. Blocks.
    pub fn poll(&mut self, family: &Family) -> bool {
        if self.running_programs().next().is_some() {
            return true;
        }
        let readers = Vec::from_iter(self.readers.iter().filter_map(still_running));
        let Some((signal, follow)) = self.rules.filter(|_| !readers.is_empty()) else {
            return false;
        };
        if self.input_ended.get_or_insert_with(Instant::now).elapsed() >= END_OF_INPUT_TIMEOUT {
            let (later, next): (Vec<Stat>, _) =
                readers.iter().partition(|it| reads_from(it, &readers));
            (self.readers, self.input_ended) = (later, None);
            for reader in next {
                let stage = Self::read(reader.pid, &family.processes(), signal, follow);
                stage.stop(signal);
                self.programs.extend(stage.programs);
                self.shells.extend(stage.shells);
                self.traps.extend(stage.traps);
                self.launchers.extend(stage.launchers);
                self.readers.extend(stage.readers);
            }
        }
        true
    }

    /// Stops the wrappers, and those `others` that are not part of the command.
    pub fn finish(&self, mut others: Vec<Stat>) {
        let own = self.processes();
        others.retain(|other| own.iter().all(|it| it.pid != other.pid));
        send(&[&self.shells[..], &self.launchers, &others].concat(), Signal::TERM);
        send(&self.shells, Signal::CONT);
    }
}

fn still_running(before: &Stat) -> Option<Stat> {
    procfs::stat(before.pid).filter(|it| it.start_time == before.start_time && it.runs())
}

/// Whether a process's standard input is a pipe from the output of one of the `others`.
fn reads_from(reader: &Stat, others: &[Stat]) -> bool {
    let target = |pid: u32, fd: u8| fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok();
    let pipe = target(reader.pid, 0).filter(|it| it.to_string_lossy().starts_with("pipe:"));
    let writes =
        |it: &Stat| it.pid != reader.pid && [1, 2].iter().any(|fd| target(it.pid, *fd) == pipe);
    pipe.is_some() && others.iter().any(writes)
}

/// Whether a signal is in one of the masks of `/proc/<pid>/status`.
fn has_signal(pid: u32, mask: &str, signal: Signal) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let bits = status.lines().find_map(|line| line.strip_prefix(mask)).unwrap_or_default();
    u128::from_str_radix(bits.trim(), 16).is_ok_and(|it| (it >> (signal.as_raw() - 1)) & 1 == 1)
}

fn is_shell(pid: u32) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    program.file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
}

fn command_line(pid: u32) -> String {
    let mut bytes = Vec::new();
    // It is empty for a process that has exited.
    let _ = File::open(format!("/proc/{pid}/cmdline"))
        .and_then(|file| file.take(MAX_COMMAND_LINE_BYTES).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Whether a file has one of the names, without its version and extension.
fn is_in(names: &str, path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or(path);
    let stem = file.split('.').next().unwrap_or(file);
    let versioned = stem.rsplit_once('-').filter(|it| it.1.parse::<u32>().is_ok());
    names.split(' ').any(|name| name == versioned.map_or(stem, |it| it.0))
}

/// npm replaces its arguments with a title that has spaces.
fn is_launcher(command_line: &str) -> bool {
    let mut words = command_line.split(['\0', ' ']);
    let program = words.next().unwrap_or_default();
    let script = words.find(|it| !it.starts_with('-') || *it == "--run").unwrap_or_default();
    [SCRIPTS, BINARIES, INITS].iter().any(|names| is_in(names, program))
        || is_in(INTERPRETERS, program) && (script == "--run" || is_in(SCRIPTS, script))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launchers_are_recognized_by_their_program_or_script() {
        for line in [
            "npm run worker\0\0",
            "/usr/bin/node\0/app/.yarn/releases/yarn-4.9.1.cjs\0work\0",
            "node\0--no-warnings\0/lib/pnpm/bin/pnpm.cjs\0",
            "node\0--run\0work\0",
            "php\0composer.phar\0work\0",
            "/bin/uv\0run\0celery\0",
        ] {
            assert!(is_launcher(line), "{line}");
        }
        for line in ["", "node\0", "node\0make.js\0", "node\0a.js\0--run\0", "celery\0npm\0"] {
            assert!(!is_launcher(line), "{line}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_command_line_is_read(line in "(node|[-./\\x00 4]|\\PC){0,20}") {
            is_launcher(&line);
        }
    }
}
