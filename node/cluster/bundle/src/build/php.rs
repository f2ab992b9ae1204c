//! PHP: Composer's packages in `vendor`.

use serde_json::Value;

use super::source::{broken_lock, resolve};
use super::version::{Dialect, Wanted, version_file};
use super::{Phase, PlanError, Source, Step};

const LIBRARY: &str = include_str!("php.sh");

pub(super) fn steps(source: &dyn Source) -> Result<Vec<Step>, PlanError> {
    let Some(composer) = source.json("composer.json")? else { return Ok(Vec::new()) };
    check_lock(source).map_err(broken_lock("composer update"))?;
    let mut inputs = vec!["composer.json".to_owned(), "composer.lock".to_owned()];
    inputs.extend(local_repositories(&composer["repositories"]));
    Ok(vec![
        check(source, &composer)?,
        Step::call(Phase::Install, "install PHP packages with Composer", LIBRARY, ["php_install"])
            .installing("vendor", &inputs),
    ])
}

pub(super) fn check(source: &dyn Source, composer: &Value) -> Result<Step, PlanError> {
    let mut wanted = Wanted::any("PHP");
    match version_file(source, ".php-version")? {
        Some(text) => wanted.pin(".php-version", &text, 2)?,
        None => wanted.pin_from_tool_versions(source, "php", 2)?,
    }
    wanted.constrain("composer.json", composer["require"]["php"].as_str(), Dialect::Other)?;
    Ok(wanted.check(LIBRARY, "php_check"))
}

fn check_lock(source: &dyn Source) -> Result<(), PlanError> {
    match source.json("composer.lock")? {
        Some(lock) if !lock["packages"].is_array() => {
            Err(PlanError::invalid("composer.lock", "it has no list of packages"))
        }
        _ => Ok(()),
    }
}

/// The directories of repositories inside the source, up to the first wildcard.
fn local_repositories(repositories: &Value) -> impl Iterator<Item = String> {
    let named = repositories.as_object().into_iter().flat_map(|map| map.values());
    named
        .chain(repositories.as_array().into_iter().flatten())
        .filter(|repository| repository["type"] == "path" || repository["type"] == "artifact")
        .filter_map(|repository| repository["url"].as_str())
        .filter_map(|url| match url.split_once(['*', '?', '{']) {
            Some((fixed, _)) => {
                resolve("", fixed.rsplit_once('/').map_or("", |(parent, _)| parent))
            }
            None => resolve("", url),
        })
}
