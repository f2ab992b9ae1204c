//! The rules for naming an app, checked on every command.

use std::ffi::OsString;

use clap::{Command, FromArgMatches};

use super::super::app_option::{Slot, infer, leaf, parse, text, tree};
use super::super::{Arguments, Command as Parsed, DbCommand, GROUPS};

/// Commands and groups that are not about one app. Every other command must take `-a`.
const WITHOUT_APP: &str = "alert add, alert rm, alert rule, alert silence, alert test, \
    alert unsilence, audit, backup keep, backup now, backup setup, backup stop, backup verify, \
    cache limit, can-lose, capacity, cdn cold, cdn top, cert, chaos, completions, context, \
    dashboard, db top, dc, dns, doctor, failover, files cp, grow, log-drain ls, log-drain rm, \
    login, move, node, op cancel, \
    op show, op watch, operator ls, operator rm, rebalance, recover, redis cp, role, token, trace, \
    ui, upgrade";
/// Commands that never use `./rung.toml`, besides those whose description says that they delete.
const EXPLICIT: &str = "run, app block, app unblock, db archive, db import, db upgrade, domain add";
const DELETES: [&str; 6] = ["delete", "remove", "drop", "purge", "restore", "recover"];

/// Every command without subcommands, by its words. `db archive` has both arguments and one.
fn commands() -> Vec<(String, Command)> {
    fn walk(path: &str, command: &Command, all: &mut Vec<(String, Command)>) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name()).trim().to_owned();
            walk(&path, sub, all);
            if !sub.has_subcommands() || sub.get_positionals().next().is_some() {
                all.push((path, sub.clone()));
            }
        }
    }
    let mut all = Vec::new();
    walk("", &tree(None), &mut all);
    all
}

fn words(line: &str) -> Vec<OsString> {
    ["ctl"].into_iter().chain(line.split_whitespace()).map(Into::into).collect()
}

/// A directory with the manifest of an app.
struct Project(tempfile::TempDir);

impl Project {
    fn new(app: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("rung.toml"), format!("name = '{app}'")).unwrap();
        Self(folder)
    }

    /// The parsed arguments, and whether the app is the manifest's.
    fn parse(&self, line: &str) -> Result<(String, bool), String> {
        let parsed = parse(&words(line), &self.0.path().join("rung.toml"));
        let (matches, app) = parsed.map_err(|error| error.to_string())?;
        let mut arguments = Arguments::from_arg_matches(&matches).unwrap();
        if let Parsed::Db(DbCommand::Archive { look: Some(_), setting }) = &mut arguments.command {
            // `db archive ls` does not read the arguments of `db archive`.
            setting.database = None;
        }
        Ok((format!("{arguments:?}"), app.is_some()))
    }

    fn meaning(&self, line: &str) -> String {
        self.parse(line).unwrap_or_else(|error| panic!("{line}: {error}")).0
    }
}

/// The first example in a command's help that begins with an app: that argument, and the others.
fn example(path: &str, command: &Command) -> (String, String) {
    let help = command.get_after_help().unwrap().to_string().replace('\'', "");
    let help = help.replace("Back at noon", "closed").replace("no-quorum", "shop");
    let mut examples =
        help.lines().filter_map(|it| it.trim().strip_prefix(&format!("ctl {path} ")));
    let found = examples.find(|it| !it.starts_with('-')).unwrap_or_else(|| panic!("{path}"));
    let (first, rest) = found.split_once(' ').unwrap_or((found, ""));
    (first.to_owned(), rest.to_owned())
}

#[test]
fn every_command_about_an_app_takes_the_option() {
    let mut unused: Vec<&str> = WITHOUT_APP.split(", ").collect();
    for (path, command) in commands() {
        let covers = |entry: &str| format!("{path} ").starts_with(&format!("{entry} "));
        unused.retain(|entry| !covers(entry));
        let short = command.get_arguments().find(|it| it.get_short() == Some('a'));
        let long = command.get_arguments().find(|it| {
            it.get_long_and_visible_aliases().is_some_and(|names| names.contains(&"app"))
        });
        assert_eq!(short, long, "{path}: -a and --app are one option");
        assert_eq!(short.is_none(), WITHOUT_APP.split(", ").any(covers), "{path}");
    }
    assert_eq!(unused, [""; 0]);
}

#[test]
fn no_command_has_an_option_twice() {
    for (path, command) in commands() {
        let mut seen = std::collections::BTreeSet::new();
        for option in command.get_arguments().filter_map(clap::Arg::get_long) {
            assert!(seen.insert(option), "{path} --{option}");
        }
    }
}

#[test]
fn the_argument_the_option_and_the_manifest_mean_the_same() {
    let (elsewhere, mut inferred) = (Project::new("elsewhere"), 0);
    for (path, command) in commands() {
        let Some(slot) = Slot::of(&command) else { continue };
        let (first, rest) = example(&path, &command);
        let (app, within, prefix) = match slot {
            Slot::Name(prefix) => (first.as_str(), "", prefix),
            Slot::Within(separator) => {
                let (app, within) = first.split_once(separator).unwrap_or((&first, ""));
                (app, within, "")
            }
        };
        let colon = if slot == Slot::Within(':') && !first.contains(':') { ":" } else { "" };
        let expected = elsewhere.parse(&format!("{path} {prefix}{first}{colon} {rest}")).unwrap();
        assert!(!expected.1, "{path}: a named app overrides the manifest");
        for option in ["-a ", "--app="] {
            let line = format!("{path} {option}{app} {within} {rest}");
            assert_eq!(elsewhere.parse(&line).as_ref(), Ok(&expected), "{line}");
        }

        let (here, line) = (Project::new(app), format!("{path} {within} {rest}"));
        let about = command.get_about().unwrap().to_string().to_lowercase();
        // A merge removes a shard, but keeps its rows.
        let deletes = about.split(' ').any(|word| DELETES.contains(&word)) && path != "shard merge";
        let fallback = infer(&words(&line), &here.0.path().join("rung.toml"));
        if deletes || EXPLICIT.split(", ").any(|it| it == path) {
            assert!(fallback.is_none() && !here.parse(&line).is_ok_and(|it| it.1), "{line}");
        } else if tree(None).try_get_matches_from(words(&line)).is_ok() {
            assert!(fallback.is_some(), "{line}");
            assert!(
                !here.parse(&line).unwrap().1 || path.ends_with(" set"),
                "{line} has a meaning"
            );
        } else {
            assert_eq!(here.parse(&line), Ok((expected.0, true)), "{line}");
            inferred += 1;
        }
    }
    assert!(inferred > 40, "{inferred}");
}

#[test]
fn the_first_argument_of_a_list_of_names_remains_the_app() {
    let here = Project::new("here");
    for (line, same) in [
        ("run shop ls -a", "run shop -- ls -a"),
        ("run -a shop ls -a", "run shop -- ls -a"),
        ("run -a shop grep -a x --json -h", "run shop -- grep -a x --json -h"),
        ("run -- shop ls", "run shop ls"),
        ("env rm -a shop A B", "env rm shop A B"),
        ("env set A=1 B=2", "env set here A=1 B=2"),
        ("env set A=1 B=2 -a shop", "env set shop A=1 B=2"),
        ("db set work_mem=1MB jit=off", "db set here work_mem=1MB jit=off"),
        ("logs -fa web", "logs -f app:web"),
    ] {
        assert_eq!(here.meaning(line), here.meaning(same));
    }
    for line in [
        "run bash",
        "run bash -a shop",
        "run shop -a other ls",
        "env rm LOG",
        "env rm shop LOG -a other",
        "app block 192.0.2.7 -a shop",
        "releases shop -a other",
        "cache get here",
        "rollback --accept-data-loss",
    ] {
        let error = here.parse(line).expect_err(line);
        assert!(error.contains("name the app once"), "{line}: {error}");
    }
    assert!(here.parse("releases --app=").is_err());
    let error = Project::new("").parse("env set KEY=secret B=2").unwrap_err();
    assert!(error.contains("name the app once") && !error.contains("secret"), "{error}");
}

#[test]
fn the_same_things_are_spelled_the_same() {
    let root = tree(None);
    for group in ["app", "db", "queue", "cache", "redis", "files", "volume", "cron", "env", "node"]
    {
        assert!(root.find_subcommand(group).unwrap().find_subcommand("ls").is_some(), "{group}");
    }
    for (path, command) in commands() {
        // `--json` and `-o` are global, so no command can lack them unless it redefines them.
        let mut options = command.get_arguments();
        assert!(!options.any(|it| it.get_long() == Some("json") || it.get_short() == Some('o')));
        for time in ["10m", "2026-11-29T12:00:00Z"] {
            if command.get_arguments().any(|it| it.get_long() == Some("since")) {
                let line = words(&format!("{path} --since {time}"));
                let all = root.clone().ignore_errors(true).get_matches_from(line);
                assert_eq!(text(leaf(&root, &all).1, "since"), Some(time), "{path}");
            }
        }
    }
    assert_eq!(GROUPS[0].1, "init deploy status logs env run db scale rollback doctor");
}
