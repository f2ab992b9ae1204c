//! `ctl completions`: clap's scripts, extended to request the names of apps and nodes from `ctl`.

use std::ffi::OsString;
use std::time::Duration;

use clap_complete::Shell;
use rung_api::Status;

use crate::args::app_option::{OPTION, leaf, probe, text, tree, value_name};
use crate::target::Selection;

/// The shell is blocked meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Stands for the word that is being completed.
const CURSOR: &str = "\u{1}";

const BASH: &str = r#"_ctl() {
    COMPREPLY=($("$1" completions bash -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
    ((${#COMPREPLY[@]})) && return"#;
const ZSH: &str = r#"_ctl() {
    compadd -- $($words[1] completions zsh -- "${(@Q)words[2,CURRENT]}" 2>/dev/null) && return"#;
const FISH: &str = r#"function __fish_ctl_names
    set -l words (commandline -opc)
    $words[1] completions fish -- $words[2..] (commandline -ct | string split -m1 =) 2>/dev/null
end
complete -c ctl -a '(__fish_ctl_names)'
"#;

pub fn script(shell: Shell) -> String {
    // Into memory first: clap_complete panics when its writer fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut tree(None), "ctl", &mut script);
    let script = String::from_utf8_lossy(&script);
    match shell {
        Shell::Bash => script.replacen("_ctl() {", BASH, 1),
        Shell::Zsh => script.replacen("_ctl() {", ZSH, 1),
        Shell::Fish => script.replace(" -r\n", " -r -a '(__fish_ctl_names)'\n") + FISH,
        _ => script.into_owned(),
    }
}

/// The names that complete `partial`, which follows `words`.
pub async fn names(words: &[String], partial: &str) -> Option<Vec<String>> {
    // Bash splits `--data=DIR` into three words.
    let words = words.iter().map(String::as_str).filter(|word| *word != "=");
    let words: Vec<OsString> =
        ["ctl"].into_iter().chain(words).chain([CURSOR]).map(Into::into).collect();
    let (root, mut all) = (tree(None), probe(&words));
    if text(leaf(&root, &all).1, OPTION).is_none() {
        all = root.clone().ignore_errors(true).try_get_matches_from(&words).ok()?;
    }
    let (command, matches) = leaf(&root, &all);
    let has_cursor =
        |id| matches.try_get_raw(id).ok().flatten().is_some_and(|mut it| it.any(|it| it == CURSOR));
    let kind = value_name(command.get_arguments().find(|it| has_cursor(it.get_id().as_str()))?);
    let select: fn(Status) -> Vec<String> = match kind.split(['|', '[']).next()? {
        "APP" => |status| status.apps.into_iter().map(|it| it.name).collect(),
        "DATABASE" => |status| super::databases::names(&status.db),
        "NODE" => |status| status.nodes.into_iter().map(|it| it.name).collect(),
        _ => return None,
    };
    let context = text(&all, "context").map(str::to_owned);
    let client = Selection::new(crate::args::data_option(&all), context).client().ok()?;
    let mut names = select(tokio::time::timeout(TIMEOUT, client.status()).await.ok()?.ok()?);
    // The shell splits and expands them.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    names.retain(|name| name.starts_with(partial) && name.chars().all(is_plain));
    Some(names)
}
