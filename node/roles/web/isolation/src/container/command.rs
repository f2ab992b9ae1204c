//! Passes a command of the manifest to an image's entry point.

use std::process::{Command, Stdio};

use crate::exec::ExecSpec;
use crate::program::Program;
use crate::shell_words;

/// The process to start, with its environment.
pub(crate) fn of(spec: &ExecSpec, entrypoint: &[String]) -> Command {
    let ((assignments, argv), stdin) = match &spec.program {
        Some(Program::Console(argv)) => {
            ((Vec::new(), [entrypoint, &argv[..]].concat()), Stdio::inherit())
        }
        Some(Program::Arguments(argv)) => {
            let is_open = spec.container.as_ref().is_some_and(|it| it.options.stdin_open);
            (
                (Vec::new(), [entrypoint, &argv[..]].concat()),
                if is_open { Stdio::piped() } else { Stdio::null() },
            )
        }
        _ => (arguments(entrypoint, &spec.command), Stdio::null()),
    };
    let mut command = from_argv(spec, &argv);
    command.envs(assignments.iter().filter_map(|it| it.split_once('='))).stdin(stdin);
    command
}

pub(super) fn from_argv(spec: &ExecSpec, argv: &[String]) -> Command {
    let mut command = Command::new(argv.first().map_or("", String::as_str));
    command.args(argv.iter().skip(1)).env_clear().envs(&spec.env);
    command
}

/// The assignments and the arguments. Entry points inspect their arguments, so only a compound
/// command reaches them as `sh -c`.
fn arguments(entrypoint: &[String], line: &str) -> (Vec<String>, Vec<String>) {
    let shell = |script: &str| ["/bin/sh", "-c", script].map(String::from).to_vec();
    let Some(words) = simple_words(line) else {
        return (Vec::new(), [entrypoint.to_vec(), shell(line)].concat());
    };
    let is_name = |name: &str| name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_');
    let count = words.iter().take_while(|it| it.split_once('=').is_some_and(|it| is_name(it.0)));
    let (assignments, rest) = words.split_at(count.count());
    let (assignments, rest) =
        (assignments.join(" "), rest.strip_prefix(&["exec"]).unwrap_or(rest).join(" "));
    let literal = |text: &str| Some(shell_words::split(&format!(": {text}"))?.split_off(1));
    if let Some((assignments, rest)) = literal(&assignments).zip(literal(&rest)) {
        return (assignments, [entrypoint.to_vec(), rest].concat());
    }
    let expand = shell(&format!("{assignments} exec \"$@\" {rest}"));
    (Vec::new(), [expand, vec!["sh".to_owned()], entrypoint.to_vec()].concat())
}

/// The words with their quotes, or `None` if the line has an operator.
fn simple_words(line: &str) -> Option<Vec<&str>> {
    let (mut quote, mut is_escaped, mut is_simple) = (None, false, true);
    let words = line.split(|character: char| {
        match (quote, character) {
            _ if is_escaped => is_escaped = false,
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => is_escaped = true,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(character),
            (None, ' ') => return true,
            (None, _) => is_simple &= !"|&;<>()`".contains(character),
        }
        false
    });
    let words = words.filter(|word| !word.is_empty()).collect();
    is_simple.then_some(words)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_entry_point_receives_the_words_of_a_simple_command() {
        for (line, expected) in [
            ("exec", "entry"),
            ("A='x; y' exec serve --a=b ''", "A=x; y|entry|serve|--a=b|"),
            ("A=1 serve $PORT", "/bin/sh|-c|A=1 exec \"$@\" serve $PORT|sh|entry"),
            ("a && b", "entry|/bin/sh|-c|a && b"),
        ] {
            let (assignments, argv) = super::arguments(&["entry".to_owned()], line);
            assert_eq!([assignments, argv].concat().join("|"), expected);
        }
    }
}
