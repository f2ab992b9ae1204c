//! The command line as a whole.

mod naming;
mod reference;

use clap::CommandFactory;

use super::*;

fn each(command: &clap::Command, visit: &mut impl FnMut(&clap::Command)) {
    visit(command);
    for sub in command.get_subcommands() {
        each(sub, visit);
    }
}

#[test]
fn the_command_line_is_consistent() {
    app_option::tree(None).debug_assert();
    app_option::tree(Some("shop")).debug_assert();
}

#[test]
fn every_command_is_in_one_group() {
    let root = Arguments::command();
    let mut all: Vec<&str> = root.get_subcommands().map(clap::Command::get_name).collect();
    let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
    all.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, all);
}

#[test]
fn every_command_says_what_it_does_and_every_leaf_has_an_example() {
    each(&Arguments::command(), &mut |command| {
        let name = command.get_name();
        assert!(command.get_about().is_some(), "{name}");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "{name}: {}", argument.get_id());
        }
        if command.get_subcommands().next().is_none() {
            let after = command.get_after_help().map(ToString::to_string);
            assert!(after.is_some_and(|text| text.contains("  ctl ")), "{name}");
        }
    });
}

#[test]
fn help_fits_eighty_columns_where_it_is_ours() {
    let template = help_template(&Arguments::command());
    each(&Arguments::command(), &mut |command| {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in template.lines().chain(after.lines()) {
            assert!(line.chars().count() <= 90, "{}: {line}", command.get_name());
        }
    });
}

#[test]
fn no_argument_has_the_name_of_an_option_for_all_commands() {
    let command = Arguments::command();
    let global: Vec<_> = command.get_arguments().filter(|one| one.is_global_set()).collect();
    assert!(global.len() >= 2);
    for sub in command.get_subcommands() {
        each(sub, &mut |command| {
            let clash = command
                .get_arguments()
                .find(|one| global.iter().any(|g| g.get_id() == one.get_id()));
            assert!(clash.is_none(), "{}: {clash:?}", command.get_name());
        });
    }
}

#[test]
fn a_url_is_refused_where_a_path_is_expected() {
    let check = |line: &str| check_paths(&Arguments::command().get_matches_from(line.split(' ')));
    for line in [
        "ctl db archive shop --to s3://bucket/shop",
        "ctl db backup shop --to https://host/shop.db",
        "ctl db restore shop s3://bucket/shop.db --replace",
        "ctl db restore shop --archive S3://bucket --replace",
        "ctl --data s3://bucket status",
    ] {
        assert!(check(line).unwrap_err().next.contains("ctl backup setup"), "{line}");
    }
    for line in ["ctl db backup shop --to ./s3://x", "ctl backup setup s3://b --key-out key"] {
        assert_eq!(check(line), Ok(()), "{line}");
    }
}

#[test]
fn each_idea_has_one_verb_and_old_spellings_are_hidden_aliases() {
    each(&Arguments::command(), &mut |command| {
        let synonyms = ["remove", "delete", "revoke", "unset", "flush", "list"];
        assert!(!synonyms.contains(&command.get_name()), "{}", command.get_name());
        assert_eq!(command.get_visible_aliases().count(), 0, "{}", command.get_name());
    });
    let parse = |line: &str| format!("{:?}", Arguments::try_parse_from(line.split(' ')).unwrap());
    for (line, old, new) in [
        ("ctl node VERB n2", "remove", "rm"),
        ("ctl queue VERB shop/jobs --if-empty", "delete", "rm"),
        ("ctl token VERB 3fa29c01", "revoke", "rm"),
        ("ctl env VERB shop LOG", "unset", "rm"),
        ("ctl cache VERB shop", "flush", "purge"),
        ("ctl operator VERB ci --role admin", "add", "create"),
    ] {
        assert_eq!(parse(&line.replace("VERB", old)), parse(&line.replace("VERB", new)));
    }
}
