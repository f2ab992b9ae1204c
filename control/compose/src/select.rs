//! Finds a repository's Compose files and its Dockerfile.

use rung_bundle::build::Source;

use crate::dockerfile::PRODUCTION;
use crate::error::Error;
use crate::load::Input;
use crate::text::{is, join};

/// The entries of the top directory, and two levels of the usual directories for deployment.
fn paths(source: &dyn Source) -> Vec<String> {
    let list = |it: &String| source.list(it).iter().map(|name| join(it, name)).collect::<Vec<_>>();
    let top = source.list("");
    let usual = r"^(\.?docker|(docker-)?compose|deploy(ments?)?|contrib|infra|ops)$";
    let second: Vec<_> = top.iter().filter(|it| is(usual, it)).flat_map(list).collect();
    let third = second.iter().take(64).flat_map(list).collect();
    [top, second, third].concat()
}

pub fn dockerfile(source: &dyn Source) -> Option<String> {
    let pattern = r"^((\.?docker|deploy\w*)/)?(prod(uction)?[./])?(Docker|Container)file([.-]prod(uction)?)?$";
    let found = paths(source).into_iter().filter(|it| is(pattern, it));
    found.min_by_key(|it| (!is(PRODUCTION, it), it.len()))
}

/// The files that `docker compose` reads without `-f`, and the repository's other Compose files.
///
/// # Errors
/// When `.env` sets `COMPOSE_FILE` and is malformed.
pub fn compose_files(input: &Input) -> Result<(Vec<String>, Vec<String>), Error> {
    let mut others = paths(input.source);
    others.retain(|it| is(r"(^|/)(docker-)?compose([/._-][^/]+)?\.ya?ml$", it));
    let first = |infix: &str| {
        let names =
            ["compose*.yaml", "compose*.yml", "docker-compose*.yml", "docker-compose*.yaml"];
        names.map(|it| it.replace('*', infix)).into_iter().find(|it| input.source.has(it))
    };
    let names_files =
        input.source.text(".env").ok().flatten().is_some_and(|it| it.contains("COMPOSE_FILE"));
    let variables = if names_files { input.variables("")? } else { input.shell.clone() };
    let files = match (variables.get("COMPOSE_FILE"), first("")) {
        (Some(list), _) => list.split(':').map(|it| join("", it)).collect(),
        (None, Some(main)) => [main].into_iter().chain(first(".override")).collect(),
        (None, None) => Vec::new(),
    };
    others.retain(|it| !files.contains(it));
    Ok((files, others))
}
