//! Generates `docs/reference/commands.md`, and checks that it is current.

use std::fmt::Write;
use std::path::Path;

use clap::{Arg, ArgAction, Command};

use super::super::GROUPS;
use super::super::app_option::{Slot, may_infer, tree, value_name};

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from control/src/args. To update: UPDATE_DOCS=1 cargo test --workspace --bin ctl reference -->

All commands of [`ctl`](ctl.md). `ctl COMMAND --help` describes the options and has examples.

- Every command takes [`--data` or `--context`](ctl.md#select-a-node), and [`-o` or `--json`](ctl.md#output).
- `[CHANGE]` stands for [`--dry-run`, `--if-index` and `--timeout`](ctl.md#operations).
- `-a` is short for `--app`. Commands marked with † [read `./rung.toml`](ctl.md#name-an-app) if they need an app and get none.
";
const CHANGE: [&str; 3] = ["dry_run", "if_index", "timeout"];

fn synopsis(argument: &Arg) -> String {
    let value = value_name(argument);
    let name = match (argument.get_short(), argument.get_long()) {
        (Some('a'), _) => "-a APP".to_owned(),
        (_, Some(long)) if argument.get_action().takes_values() => format!("--{long} {value}"),
        (_, Some(long)) => format!("--{long}"),
        _ if argument.is_last_set() => format!("-- {value}"),
        _ => value.to_owned(),
    };
    let repeats = matches!(argument.get_action(), ArgAction::Append);
    let more = if repeats && !name.ends_with("...") { "..." } else { "" };
    if argument.is_required_set() { format!("{name}{more}") } else { format!("[{name}{more}]") }
}

fn add_rows(page: &mut String, path: &str, command: &Command) {
    let path = format!("{path} {}", command.get_name());
    if !command.is_subcommand_required_set() {
        let shown = || command.get_arguments().filter(|it| !it.is_hide_set());
        let is_change = CHANGE.iter().all(|id| shown().any(|it| it.get_id() == id));
        let positionals = shown().filter(|it| it.is_positional()).map(synopsis);
        let usage: Vec<String> = [path.clone()].into_iter().chain(positionals).collect();
        let options = shown()
            .filter(|it| {
                !(it.is_positional() || is_change && CHANGE.contains(&it.get_id().as_str()))
            })
            .map(synopsis);
        let options: Vec<String> =
            options.chain(is_change.then(|| "[CHANGE]".to_owned())).collect();
        let options =
            if options.is_empty() { String::new() } else { format!("`{}`", options.join(" ")) };
        let is_list = command.get_positionals().all(|it| !it.is_required_set())
            && !["url", "connect", "shell"].contains(&command.get_name());
        let infers = Slot::of(command).is_some() && may_infer(command) && !is_list;
        let mark = if infers || path == "ctl scale" { " †" } else { "" };
        let cells = [
            format!("`{}`{mark}", usage.join(" ")),
            command.get_about().unwrap().to_string(),
            options,
        ];
        writeln!(page, "| {} |", cells.map(|cell| cell.replace('|', "\\|")).join(" | ")).unwrap();
    }
    for sub in command.get_subcommands() {
        add_rows(page, &path, sub);
    }
}

/// The sections are those of `ctl --help`.
fn page() -> String {
    let (root, mut page) = (tree(None), INTRODUCTION.to_owned());
    for (heading, names) in GROUPS {
        writeln!(page, "\n## {heading}\n\n| command | action | options |\n| --- | --- | --- |")
            .unwrap();
        for name in names.split(' ') {
            add_rows(&mut page, "ctl", root.find_subcommand(name).unwrap());
        }
    }
    page
}

#[test]
fn the_reference_of_commands_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "run `UPDATE_DOCS=1 cargo test --workspace --bin ctl reference`"
    );
}
