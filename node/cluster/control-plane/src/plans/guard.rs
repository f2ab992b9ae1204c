//! Stops a deploy after which a service would miss its data or a secret, and warns of lesser losses.

mod storage;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeSet;

use rung_api::DataGuard;
use rung_bundle::Manifest;
use rung_bundle::manifest::project::{Execution, MountSource, is_data_file, is_secret_name};
use rung_proto::{Code, Failure, Role};

use self::storage::Backing;
use super::Executions;
use crate::queries::view::View;
use crate::queries::volumes::outage;
use crate::state::projects::runs_alike;
use crate::state::{AppRecord, State};

const MAX_LISTED: usize = 20;

/// Returns warnings, which include the problems that the client has accepted.
pub(super) fn check(
    new: &Manifest,
    executions: &Executions,
    guard: &DataGuard,
    state: &State,
    view: &View,
) -> Result<Vec<String>, Failure> {
    let old = state.apps.get(&new.name).and_then(AppRecord::current_manifest);
    check_writable_files(old, new, executions)?;
    let Some(old) = old else { return Ok(Vec::new()) };
    let mut hidden = storage::hidden(old, new, executions);
    hidden.retain(|it| it.backing != Backing::Volume || !is_volume_lost(new, state, view));
    let mut problems =
        Vec::from_iter(hidden.into_iter().map(|it| (it.reason, remedy(&new.name, it.store))));
    for (service, files) in guard.unsaved.iter().filter(|it| restarts(it.0, old, new)) {
        let remedy = "mount a new volume at their directory, which adopts all but mounted files";
        problems.push((format!("{service} wrote outside a volume: {files}"), remedy.to_owned()));
    }
    let flag = if problems.is_empty() { "--accept-missing-secrets" } else { "--accept-data-loss" };
    let mut lost = variables::losses(old, new, executions, guard);
    if guard.accept_missing_secrets {
        lost.others.append(&mut lost.secrets);
    }
    let missing = |names: &str| format!("the last deploy had {names}, and this one does not");
    for name in lost.secrets {
        let remedy = "restore .env, pass --env-file, or set the variables in the shell";
        problems.push((missing(name), remedy.to_owned()));
    }
    if problems.is_empty() || guard.accept_data_loss {
        let mut warnings = Vec::from_iter(problems.into_iter().take(MAX_LISTED).map(|it| it.0));
        let uncertain = |names| format!("values change that depend on unset variables: {names}");
        let variables =
            [list(lost.others).map(|it| missing(&it)), list(lost.uncertain).map(uncertain)];
        let undo = format!("; `ctl rollback {}` restores the values", new.name);
        warnings.extend(variables.into_iter().flatten().map(|it| it + &undo));
        return Ok(warnings);
    }
    // One flag accepts them all, so the refusal lists them all.
    let (reasons, mut remedies): (Vec<_>, Vec<_>) = problems.into_iter().unzip();
    remedies.dedup();
    Err(Failure::new(
        Code::DataLoss,
        format!("this deploy would hide data or variables from {}", new.name),
    )
    .because(reasons.join("\n"))
    .next(format!("{}; {flag} deploys it as it is", remedies.join("; "))))
}

/// Secrets come first, because a long list is truncated.
fn list(names: BTreeSet<&str>) -> Option<String> {
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|it| !is_secret_name(it));
    let rest = if names.len() > MAX_LISTED { " and others" } else { "" };
    names.truncate(MAX_LISTED);
    (!names.is_empty()).then(|| names.join(", ") + rest)
}

fn remedy(app: &str, store: Option<Role>) -> String {
    let how = match store {
        None => format!("`ctl run {app} -- tar -c DIR` before the deploy and `tar -x` after it"),
        Some(Role::Db) => {
            format!("a dump, which `ctl db backup {app}` writes and `ctl db restore {app}` loads")
        }
        Some(_) => {
            format!("a client in `ctl run {app}`, after adding the new store beside the old one")
        }
    };
    format!("undo the change, or move the data with {how}")
}

/// A node that is only down may return, which matters as long as the app has a volume.
fn is_volume_lost(new: &Manifest, state: &State, view: &View) -> bool {
    state.volumes.get(&new.name).is_none_or(|volume| {
        let is_down =
            volume.node().is_some_and(|it| state.nodes.contains_key(&it) && !view.is_up(it));
        outage(volume, state, view).is_some() && !(is_down && new.volume.is_some())
    })
}

/// Whether a deploy replaces the containers of a service, under its name or a new one.
fn restarts(name: &str, old: &Manifest, new: &Manifest) -> bool {
    let (Some(before), Some(after)) = (&old.project, &new.project) else { return true };
    if after.services.contains_key(name) {
        return !runs_alike(old, new, before.process_of(name));
    }
    let mut added = after.services.iter().filter(|it| !before.services.contains_key(it.0));
    added.any(|(_, added)| before.services.get(name).is_some_and(|it| it.layers == added.layers))
}

fn execution<'a>(manifest: &Manifest, name: &str, all: &'a Executions) -> Option<&'a Execution> {
    all.get(&manifest.project.as_ref()?.services.get(name)?.sealed)
}

/// A writable file that looks like data is a copy only if it already is one. `ctl` warns of others.
fn check_writable_files(
    old: Option<&Manifest>,
    new: &Manifest,
    all: &Executions,
) -> Result<(), Failure> {
    let is_copy = |service: &str, target: &str| {
        let before = old.and_then(|old| execution(old, service, all));
        before.into_iter().flat_map(|it| &it.options.mounts).any(|it| {
            it.target == target && !it.is_read_only && matches!(it.source, MountSource::Image(_))
        })
    };
    let files = new.declared().into_iter().flat_map(|it| &it.writable_files);
    let files = files.filter(|(service, target)| is_data_file(target) && !is_copy(service, target));
    let files = Vec::from_iter(files.map(|(service, target)| format!("{target} in {service}")));
    if files.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Code::InvalidManifest, "a mounted file would lose its changes in a failover")
        .because(format!("a single file cannot be a volume: {}", files.join(", ")))
        .next(
            "for data, mount its directory; for configuration, add :ro or set its source to \
             \"copy\" in [compose.paths]",
        ))
}
