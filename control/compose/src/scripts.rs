//! What a repository declares beside its Compose file: start scripts, timers and one-time commands.

use std::collections::BTreeSet;

use rung_bundle::build::Source;

use crate::select::paths;
use crate::service::Service;
use crate::text::{groups, is, join, split};

const MAX_FILES: usize = 16;
const MAX_COMMANDS: usize = 5;

/// An unreadable file declares nothing, because it is not needed to run the app.
fn read(source: &dyn Source, path: &str) -> String {
    source.text(path).ok().flatten().unwrap_or_default()
}

/// The variables that the service's start script expands, if the repository has that script.
pub fn start_variables(source: &dyn Source, service: &Service) -> BTreeSet<String> {
    let Some(stage) = &service.stage else { return BTreeSet::new() };
    let entrypoint = service.entrypoint().or(stage.entrypoint.clone()).unwrap_or_default();
    let all = paths(source);
    let script = |word: &String| {
        let path = join(&stage.workdir, word);
        let copied = stage.source_directory.as_deref().and_then(|it| path.strip_prefix(it));
        let copied = copied.map(|it| join(service.origin("context"), it.trim_start_matches('/')));
        let named = || all.iter().find(|it| split(it).1 == split(word).1).cloned();
        copied.filter(|it| source.has(it)).or_else(named)
    };
    let words = entrypoint.into_iter().chain(service.command()).take(MAX_FILES);
    let texts = words.filter_map(|it| script(&it)).map(|it| read(source, &it));
    let text: String = texts.filter(|it| is(r"^#!.*sh\b", it)).collect();
    let names = text.split('$').skip(1).filter_map(|it| groups(r"^\{?(\w+)", it));
    names.map(|[name]| name.to_owned()).collect()
}

/// The files that schedule jobs outside Compose: systemd timers and crontabs.
pub fn schedules(source: &dyn Source) -> Vec<String> {
    let found = paths(source).into_iter().filter(|it| is(r"\.(timer|cron)$|(^|/)crontab$", it));
    found.take(MAX_FILES).collect()
}

/// The commands that the repository's deployment guide runs in a service's container.
pub fn documented_commands(source: &dyn Source, service: &str) -> Vec<String> {
    let guides = paths(source).into_iter().filter(|it| is(r"(readme|deploy|install).*\.md$", it));
    let text: String = guides.take(MAX_FILES).map(|it| read(source, &it) + "\n").collect();
    let invocation = r"^[$ ]*docker[ -]compose .*?\b(?:run|exec) (?:-\S+ )*(\S+) (\S+ [ -~]+)";
    let mut commands = Vec::new();
    for [name, command] in text.lines().filter_map(|line| groups(invocation, line)) {
        let command = format!("{:?}", command.trim_end());
        if name == service && !is(r"test|lint", &command) && !commands.contains(&command) {
            commands.push(command);
        }
    }
    commands.truncate(MAX_COMMANDS);
    commands
}
