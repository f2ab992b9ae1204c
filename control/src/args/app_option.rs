//! `-a`/`--app`, and the app of `./rung.toml`.
//!
//! A command declares its app as its first positional argument, with a value name that
//! [`Slot::of`] knows. This module adds the option to all such commands. If the app comes from the
//! option or the manifest, it parses the line again with that argument bound to the app.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::Path;

use clap::builder::NonEmptyStringValueParser;
use clap::error::ErrorKind::{ArgumentConflict, MissingRequiredArgument};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, CommandFactory, Error};

use super::Arguments;

pub const OPTION: &str = "app_option";

/// The `--app` of a list.
#[derive(Args, Debug, Default)]
pub struct AppFilter {
    /// Show only what belongs to this app
    #[arg(short, long)]
    pub app: Option<String>,
}

impl AppFilter {
    pub fn includes(&self, app: &str) -> bool {
        self.app.as_ref().is_none_or(|wanted| wanted == app)
    }

    /// Whether the app's name is a word of `text`. For records that have no field for their app.
    pub fn is_named_in(&self, text: &str) -> bool {
        let mut words = text.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
        words.any(|word| self.includes(word))
    }
}

/// How a command's first positional argument names an app.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slot {
    /// The app's name, after this prefix.
    Name(&'static str),
    /// The app's name, this separator, and a queue or key.
    Within(char),
}

impl Slot {
    pub fn of(command: &Command) -> Option<Self> {
        match value_name(command.get_positionals().next()?) {
            "APP" | "DATABASE" | "DATABASE|DIR" | "SUBJECT" => Some(Self::Name("")),
            "APP|ROLE" => Some(Self::Name("app:")),
            "QUEUE" => Some(Self::Within('/')),
            "APP:KEY" | "APP[:PREFIX]" => Some(Self::Within(':')),
            _ => None,
        }
    }
}

pub fn value_name(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// The ID of a positional argument.
fn positional(command: &Command, index: usize) -> &str {
    command.get_positionals().nth(index).map_or("", |it| it.get_id().as_str())
}

/// Whether a list of names follows the app, so that only its position identifies the app.
fn takes_names(command: &Command) -> bool {
    let is_list = |it: &Arg| matches!(it.get_action(), ArgAction::Append) && !it.is_last_set();
    command.get_positionals().any(|it| is_list(it) && value_name(it) != "NAME=VALUE")
}

/// Whether the command may take its app from `./rung.toml`. Those that delete data may not.
pub fn may_infer(command: &Command) -> bool {
    let deletes = ["rm", "purge", "recover", "archive"].contains(&command.get_name())
        || command.get_arguments().any(|it| it.get_id() == "yes");
    !deletes && !takes_names(command)
}

/// The whole command tree. With `app`, commands no longer take their app as an argument.
pub fn tree(app: Option<&'static str>) -> Command {
    let root = extend(Arguments::command(), app);
    let template = super::help_template(&root);
    root.help_template(template)
}

fn extend(command: Command, app: Option<&'static str>) -> Command {
    let command = command.mut_subcommands(|sub| extend(sub, app));
    if command.get_name() == "scale" {
        return command.mut_arg("app", |it| it.default_value(app));
    }
    let Some(slot) = Slot::of(&command) else { return command };
    let is_required = command.get_positionals().any(Arg::is_required_set);
    let note = if is_required && may_infer(&command) { " [default: from ./rung.toml]" } else { "" };
    let help = format!("The app, instead of naming it in the first argument{note}");
    let option = Arg::new(OPTION).short('a').long("app").value_name("APP").help(help);
    let command = command.arg(option.value_parser(NonEmptyStringValueParser::new()));
    let Some(app) = app else { return command };
    let first = positional(&command, 0).to_owned();
    command.mut_args(|it| if *it.get_id() == first { bind(it, slot, app) } else { it })
}

fn bind(argument: Arg, slot: Slot, app: &'static str) -> Arg {
    let (prefix, argument) = match slot {
        // Only an option leaves its position to the next argument. No user can type this name.
        Slot::Name(prefix) => (format!("{prefix}{app}"), argument.long("\0").hide(true)),
        Slot::Within(separator) => (format!("{app}{separator}"), argument),
    };
    let is_optional = matches!(slot, Slot::Name(_)) || value_name(&argument) == "APP[:PREFIX]";
    let argument = if is_optional { argument.required(false).default_value("") } else { argument };
    argument.value_parser(move |rest: &str| Ok::<_, Infallible>(format!("{prefix}{rest}")))
}

/// The innermost subcommand of a line.
pub fn leaf<'a>(command: &'a Command, matches: &'a ArgMatches) -> (&'a Command, &'a ArgMatches) {
    let sub =
        matches.subcommand().and_then(|(name, it)| Some((command.find_subcommand(name)?, it)));
    sub.map_or((command, matches), |(command, matches)| leaf(command, matches))
}

pub fn text<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a str> {
    matches.try_get_raw(id).ok()??.next()?.to_str()
}

/// Parses what it can of a line, as if its app were known.
pub fn probe(words: &[OsString]) -> ArgMatches {
    tree(Some("")).ignore_errors(true).try_get_matches_from(words).unwrap_or_default()
}

/// Parses a line. Also returns the app if it is that of `manifest`.
pub fn parse(words: &[OsString], manifest: &Path) -> Result<(ArgMatches, Option<String>), Error> {
    let mut root = tree(None);
    let mut error = match root.try_get_matches_from_mut(words) {
        Ok(all) => {
            let (command, matches) = leaf(&root, &all);
            let is_variable = command.get_name() == "set"
                && Slot::of(command).is_some()
                && text(matches, positional(command, 0)).is_some_and(|it| it.contains('='));
            if text(matches, OPTION).is_none() && !is_variable {
                return Ok((all, None));
            }
            let kind = if is_variable { MissingRequiredArgument } else { ArgumentConflict };
            Error::new(kind).with_cmd(command)
        }
        Err(error) => error,
    };
    let all = probe(words);
    let (command, matches) = leaf(&root, &all);
    let next = || matches.index_of(positional(command, 1)).unwrap_or(usize::MAX);
    let is_misplaced = || takes_names(command) && Some(next()) < matches.index_of(OPTION);
    if let Some(app) = text(matches, OPTION).filter(|_| !is_misplaced()) {
        return Ok((tree(Some(String::leak(app.to_owned()))).try_get_matches_from(words)?, None));
    }
    // Errors about options have nothing to do with the app.
    let is_positional = |name: &str| name.starts_with('<') && !name.starts_with("<-");
    let invalid =
        error.get(ContextKind::InvalidArg).map_or("<APP>".to_owned(), ToString::to_string);
    let is_missing = error.kind() == MissingRequiredArgument;
    let may_be_app = is_missing || error.kind() == ArgumentConflict;
    if Slot::of(command).is_some() && may_be_app && invalid.split(", ").any(is_positional) {
        if let Some((all, app)) = infer(words, manifest).filter(|_| is_missing) {
            return Ok((all, Some(app)));
        }
        let tip = if is_safe(command, matches) {
            "name the app once, first or with `-a APP`, or run this beside its rung.toml"
        } else {
            "name the app once, first or with a leading `-a APP`; rung.toml does not apply here"
        };
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    Err(error)
}

fn is_safe(command: &Command, matches: &ArgMatches) -> bool {
    may_infer(command) && text(matches, "accept_data_loss") != Some("true")
}

/// Parses a line with the app of `manifest`, unless the line names an app or may delete data.
pub fn infer(words: &[OsString], manifest: &Path) -> Option<(ArgMatches, String)> {
    let app = manifest_name(manifest)?;
    let all = tree(Some(String::leak(app.clone()))).try_get_matches_from(words).ok()?;
    let root = Arguments::command();
    let (command, matches) = leaf(&root, &all);
    let next = text(matches, positional(command, 1));
    let is_named = text(matches, OPTION).is_some() || next == Some(app.as_str());
    let has_app = Slot::of(command).is_some() || command.get_name() == "scale";
    (has_app && !is_named && is_safe(command, matches)).then_some((all, app))
}

/// The `name` in a manifest. The rest is not validated, since another version may have written it.
pub fn manifest_name(path: &Path) -> Option<String> {
    let text = rung_bundle::text::decode(&std::fs::read(path).ok()?).ok()?;
    let name = text.parse::<toml::Table>().ok()?.get("name")?.as_str()?.to_owned();
    (!name.is_empty()).then_some(name)
}
