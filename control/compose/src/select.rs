//! Finds the files that describe production.

use rung_bundle::build::Source;

use crate::service::Service;
use crate::text::{entries, is, join, split};
use crate::{Error, Options, Translation, load};

pub const DEVELOPMENT: &str = r"(^|[/._-])(dev|devel|develop|development|local|debug)($|[/._-])";
pub const PRODUCTION: &str = r"(^|[/._-])(prod|production)($|[/._-])|[._-]deploy\.";
const OTHER_PURPOSE: &str = r"(^|[/._-])(tests?|testing|ci|e2e|docs|staging|override)[/._-]";

/// The entries of the top directory, and two levels of the usual directories for deployment.
pub fn paths(source: &dyn Source) -> Vec<String> {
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

pub fn compose_files(source: &dyn Source, options: &Options) -> Result<Vec<String>, Error> {
    if !options.files.is_empty() {
        return Ok(options.files.clone());
    }
    let mut all = paths(source);
    all.retain(|it| is(r"(^|/)(docker-)?compose([/._-][^/]+)?\.ya?ml$", it));
    let is_default = |path: &str| is(r"(^|/)(docker-)?compose\.ya?ml$", path);
    let rank =
        |it: &str| (is(DEVELOPMENT, it), !is(PRODUCTION, it), it.contains('/'), !is_default(it));
    let mut fitting: Vec<_> = all.iter().filter(|it| !is(OTHER_PURPOSE, it)).cloned().collect();
    let best = fitting.iter().map(|it| rank(it)).min();
    fitting.retain(|it| Some(rank(it)) == best);
    let file = match &fitting[..] {
        [] => return Ok(fitting),
        [file] => file.clone(),
        _ => return Err(Error::Ambiguous(fitting)),
    };
    let read = |files: &[String]| {
        load(source, options, &mut Translation { files: files.to_vec(), ..Translation::default() })
    };
    let mut siblings = all.into_iter().filter(|it| split(it).0 == split(&file).0);
    if !is_default(&file) {
        let services = read(&fitting)?;
        let is_overlay = services.values().any(|it| {
            it["image"].is_null() && it["build"].is_null()
                || entries(&it["depends_on"]).any(|(name, _)| !services.contains_key(name))
        });
        fitting.splice(..0, siblings.find(|it| is_overlay && is_default(it)));
    } else if let Some(other) = siblings.find(|it| is(r"compose\.override\.ya?ml$", it)) {
        fitting.push(other);
        for (name, keys) in read(&fitting)? {
            if Service::new(source, name, keys)?.development_sign(source).is_some() {
                fitting.truncate(1);
            }
        }
    }
    Ok(fitting)
}
