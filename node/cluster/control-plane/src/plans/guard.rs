//! Stops a deploy after which a service would miss its data or its variables.

mod storage;
#[cfg(test)]
mod tests;

use rung_api::DataGuard;
use rung_bundle::Manifest;
use rung_bundle::manifest::project::{Execution, MountSource};
use rung_proto::{Code, Failure, Role};

use self::storage::Backing;
use super::Executions;
use crate::queries::view::View;
use crate::queries::volumes::outage;
use crate::state::projects::runs_alike;
use crate::state::{AppRecord, State};

pub(super) fn check(
    new: &Manifest,
    executions: &Executions,
    guard: &DataGuard,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let old = state.apps.get(&new.name).and_then(AppRecord::current_manifest);
    check_writable_files(old, new, executions)?;
    let Some(old) = old.filter(|_| !guard.accept_data_loss) else { return Ok(()) };
    let mut hidden = storage::hidden(old, new, executions);
    hidden.retain(|it| it.backing != Backing::Volume || !is_volume_lost(new, state, view));
    let mut problems =
        Vec::from_iter(hidden.into_iter().map(|it| (it.reason, remedy(&new.name, it.store))));
    for (service, files) in guard.unsaved.iter().filter(|it| restarts(it.0, old, new)) {
        let remedy = "mount a new volume at their directory, which adopts all but mounted files";
        problems.push((format!("{service} wrote outside a volume: {files}"), remedy.to_owned()));
    }
    for name in missing_inputs(old, new, executions) {
        let remedy = "restore .env, pass --env-file, or set the variables in the shell";
        problems.push((
            format!("the last deploy had {name}, and this one does not"),
            remedy.to_owned(),
        ));
    }
    if problems.is_empty() {
        return Ok(());
    }
    // One flag accepts them all, so the refusal lists them all.
    let (reasons, mut remedies): (Vec<_>, Vec<_>) = problems.into_iter().unzip();
    remedies.dedup();
    Err(Failure::new(
        Code::DataLoss,
        format!("this deploy would hide data or variables from {}", new.name),
    )
    .because(reasons.join("\n"))
    .next(format!("{}; --accept-data-loss deploys it as it is", remedies.join("; "))))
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

fn missing_inputs<'a>(old: &Manifest, new: &'a Manifest, all: &Executions) -> Vec<&'a String> {
    let was_supplied = |name: &&String| match old.declared() {
        Some(declared) => declared.inputs.get(*name) == Some(&true),
        // A release from before format 20 shows only the variables of its containers.
        None => new.project.iter().flat_map(|it| it.services.keys()).any(|service| {
            let [before, after] = [old, new].map(|it| execution(it, service, all)?.env.get(*name));
            before.is_some_and(|it| !it.is_empty()) && before != after
        }),
    };
    let inputs = new.declared().into_iter().flat_map(|it| &it.inputs);
    inputs.filter(|it| !*it.1).map(|it| it.0).filter(was_supplied).collect()
}

/// A writable file may hold data, so it is a copy only if it already is one.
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
    let files = files.filter(|(service, target)| !is_copy(service, target));
    let files = Vec::from_iter(files.map(|(service, target)| format!("{target} in {service}")));
    if files.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Code::InvalidManifest,
        "a mounted file would lose its changes at each restart",
    )
    .because(format!("a single file cannot be a volume: {}", files.join(", ")))
    .next(
        "for data, mount its directory; for configuration, add :ro or set its source to \
             \"copy\" in [compose.paths]",
    ))
}
