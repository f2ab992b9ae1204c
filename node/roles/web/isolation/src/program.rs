//! The program that the exec helper becomes once it has given up the node's privileges.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use crate::exec::ExecSpec;
use crate::shell_words;

/// The statuses of a shell for a program that cannot be executed, and for a missing one.
pub const CANNOT_EXECUTE: i32 = 126;
pub(crate) const NOT_FOUND: i32 = 127;

/// What a process runs instead of a shell command.
#[derive(Serialize, Deserialize, Debug)]
pub enum Program {
    /// The arguments of `ctl run`. It keeps standard input.
    Console(Vec<String>),
    /// The arguments for an image's entry point.
    Arguments(Vec<String>),
    /// The input of the helper's [`Builtin`].
    Builtin(String),
}

/// A program that is part of the helper's binary. It returns the exit status.
pub type Builtin = fn(&str, &ExecSpec) -> i32;

/// Returns the exit status, unless the program has replaced this process.
pub(crate) fn execute(spec: &ExecSpec, builtin: Builtin) -> i32 {
    if let (Some(entrypoint), None | Some(Program::Console(_))) = (&spec.entrypoint, &spec.program)
    {
        let mut command = crate::container::command::of(spec, entrypoint);
        let error = command.exec();
        return not_started(spec, &command, &error);
    }
    match &spec.program {
        None if is_image(spec) && !Path::new("/bin/sh").exists() => exec_without_shell(spec),
        None => exec(spec, &["/bin/sh", "-c", &shell_line(&spec.command)], Stdio::null()),
        Some(Program::Console(argv) | Program::Arguments(argv)) => {
            exec(spec, &argv.iter().map(String::as_str).collect::<Vec<_>>(), Stdio::inherit())
        }
        Some(Program::Builtin(input)) => builtin(input, spec),
    }
}

fn is_image(spec: &ExecSpec) -> bool {
    spec.view.as_ref().is_some_and(|view| view.image)
}

fn missing_shell() -> i32 {
    eprintln!(
        "rung: the command uses shell syntax, but the image has no /bin/sh; use a program \
         with plain arguments, or add a shell to the image"
    );
    NOT_FOUND
}

fn exec_without_shell(spec: &ExecSpec) -> i32 {
    let Some(argv) = shell_words::split(&spec.command) else { return missing_shell() };
    exec(spec, &argv.iter().map(String::as_str).collect::<Vec<_>>(), Stdio::null())
}

pub fn fail(error: &dyn std::error::Error) -> i32 {
    eprintln!("rung: error: {error}");
    1
}

pub fn exec(spec: &ExecSpec, argv: &[&str], stdin: Stdio) -> i32 {
    let (program, arguments) = argv.split_first().unwrap_or((&"", &[]));
    let mut command = Command::new(program);
    let error = command.args(arguments).env_clear().envs(&spec.env).stdin(stdin).exec();
    not_started(spec, &command, &error)
}

/// Logs the error, and returns the exit status for it.
pub(crate) fn not_started(spec: &ExecSpec, command: &Command, error: &io::Error) -> i32 {
    if spec.program.is_none()
        && command.get_program() == "/bin/sh"
        && !Path::new("/bin/sh").exists()
    {
        return missing_shell();
    }
    let program = &*command.get_program().to_string_lossy();
    // A directory of PATH that the user may not read turns "not found" into "denied".
    let is_missing = match error.kind() {
        io::ErrorKind::PermissionDenied if !program.contains('/') => {
            let path = spec.env.get("PATH").map_or("", String::as_str);
            !path.split(':').any(|directory| Path::new(directory).join(program).exists())
        }
        kind => kind == io::ErrorKind::NotFound,
    };
    if is_missing {
        eprintln!("rung: cannot start {program}: not found");
        return NOT_FOUND;
    }
    eprintln!("rung: cannot start {program}: {error}");
    CANNOT_EXECUTE
}

/// A plain command replaces the shell, so that the process which dies with the
/// node is the app itself. Anything with syntax is left to the shell.
fn shell_line(command: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || " -_./=:,@%+$\"'{}".contains(c);
    let first = command.split_whitespace().next().unwrap_or_default();
    let is_path = first.contains('/') && !first.contains('=');
    let words = "python3 python node ruby java php deno bun npm pnpm yarn uv poetry pipenv bundle \
                 gunicorn uvicorn celery";
    if command.chars().all(plain) && (is_path || words.split(' ').any(|word| word == first)) {
        format!("exec {command}")
    } else {
        command.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_command_replaces_the_shell_and_syntax_does_not() {
        assert_eq!(shell_line("./photos web --port $PORT"), "exec ./photos web --port $PORT");
        assert_eq!(shell_line("python3 app.py"), "exec python3 app.py");
        for left in
            ["cd x && ./y", "A=b ./x", "A=/b x", "./a; ./b", "while true", "./a | ./b", "./a $(b)"]
        {
            assert_eq!(shell_line(left), left);
        }
    }
}
