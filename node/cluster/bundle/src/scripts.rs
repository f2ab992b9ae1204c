//! Start scripts with the line ends of Windows. The system looks for an interpreter whose
//! name ends with a carriage return and says "not found", of a file that is there.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// More of a script than anybody starts an app with.
const MAX_BYTES: u64 = 1024 * 1024;
const SHELLS: [&str; 7] = ["sh", "bash", "dash", "ash", "zsh", "ksh", "."];

/// The script in `folder` that `command` runs and that has such line ends.
pub(crate) fn with_windows_line_ends(folder: &Path, command: &str) -> Option<String> {
    command.split([';', '&', '|', '(', ')']).find_map(|command| {
        let mut words = command
            .split_whitespace()
            .map(|word| word.trim_matches(['"', '\'']))
            .skip_while(|word| *word == "exec" || *word == "env" || word.contains('='));
        let program = words.next()?;
        let shell = SHELLS.contains(&program.rsplit('/').next().unwrap_or(program));
        let script = if shell { words.find(|word| !word.starts_with('-'))? } else { program };
        is_broken(folder, script, shell).then(|| script.to_owned())
    })
}

fn is_broken(folder: &Path, script: &str, by_shell: bool) -> bool {
    // A program of the system is found by its name, one of the folder by a path.
    if script.starts_with('/') || !(by_shell || script.contains('/')) {
        return false;
    }
    let mut start = Vec::new();
    let read = File::open(folder.join(script))
        .and_then(|file| file.take(MAX_BYTES).read_to_end(&mut start));
    if read.is_err() || !(by_shell || start.starts_with(b"#!")) {
        return false;
    }
    let first = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let runs_by_shell = by_shell || first.strip_suffix(b"\r").unwrap_or(first).ends_with(b"sh");
    first.ends_with(b"\r") || runs_by_shell && start.windows(2).any(|pair| pair == b"\r\n")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_script_is_found_wherever_the_command_runs_it() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("start.sh", "#!/bin/sh\r\nexec ./app\r\n");
        write("later.sh", "#!/bin/sh\nexec ./app\r\n");
        write("good.sh", "#!/bin/sh\nexec ./app\n");
        write("app.py", "#!/usr/bin/env python3\r\nprint(1)\r\n");
        let found = |command: &str| with_windows_line_ends(dir.path(), command);
        for command in [
            "./start.sh",
            "sh start.sh",
            "exec ./start.sh --port $PORT",
            "A=1 ./start.sh",
            "./good.sh && \"./start.sh\"",
            "bash -e ./start.sh",
        ] {
            assert!(found(command).is_some_and(|name| name.ends_with("start.sh")), "{command}");
        }
        assert_eq!(found("./later.sh").as_deref(), Some("./later.sh"));
        assert_eq!(found("./app.py").as_deref(), Some("./app.py"));
        // Python does not mind.
        for command in ["python3 app.py", "./good.sh", "./missing.sh", "start.sh", "sh -c", ""] {
            assert_eq!(found(command), None, "{command}");
        }
    }
}
