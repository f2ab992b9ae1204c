//! The parts of plans that concern Compose projects.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::Manifest;
use rung_bundle::manifest::project::{NAMED_VOLUMES, Project, volume_key};
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure};

use super::STEP_MS;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{StepRecord, Work};
use crate::state::projects::upgraded_services;
use crate::state::{AppRecord, State};

/// Beyond this number, the identities of removed volumes are forgotten.
const MAX_VOLUME_IDENTITIES: usize = 512;

/// Points each named volume to the directory that has its data. That is named after the volume's
/// first key, which was its only identity before format 20.
pub(super) fn locate_volumes(manifest: &mut Manifest, state: &State) {
    let project = manifest.project.as_deref_mut();
    let Some(Project { services, declared: Some(declared), .. }) = project else { return };
    let current = state.apps.get(&manifest.name).and_then(AppRecord::current_manifest);
    let mounted = current.map_or(&[][..], Manifest::volume_dirs);
    // A restore brings back the releases, but not the volume's record.
    let stored = state.volumes.get(&manifest.name).map(|it| &it.directories);
    let released = current.and_then(Manifest::declared).map(|it| &it.directories);
    let mut known =
        stored.into_iter().chain(released).flat_map(Clone::clone).collect::<BTreeMap<_, _>>();
    let mut located = BTreeMap::new();
    for (key, identities) in &declared.volumes {
        let taken = BTreeSet::from_iter(known.values());
        let is_legacy =
            !taken.contains(key) && mounted.iter().any(|it| volume_key(it) == Some(key.as_str()));
        let found = identities.iter().find_map(|it| known.get(it)).filter(|_| !is_legacy);
        let mut directory = found.unwrap_or(key).clone();
        while found.is_none() && taken.contains(&directory) {
            directory.push('+');
        }
        known.extend(identities.iter().map(|it| (it.clone(), directory.clone())));
        located.insert(key.as_str(), directory);
    }
    for dir in services.values_mut().flat_map(|it| &mut it.volumes) {
        if let Some((key, directory)) = volume_key(dir).and_then(|it| located.get_key_value(it)) {
            dir.replace_range(NAMED_VOLUMES.len()..NAMED_VOLUMES.len() + key.len(), directory);
        }
    }
    if known.len() > MAX_VOLUME_IDENTITIES {
        known.retain(|identity, _| declared.volumes.values().any(|it| it.contains(identity)));
    }
    declared.directories = known;
    manifest.derive_volume();
}

/// Refuses a release that would get another version of PostgreSQL than it declares.
pub(super) fn check(manifest: &Manifest, state: &State, view: &View) -> Result<(), Failure> {
    let Some(new) = manifest.project.as_deref() else { return Ok(()) };
    let old =
        state.apps.get(&manifest.name).and_then(|it| it.current_manifest()?.project.as_deref());
    let declared =
        |it: &Project| it.stores.iter().find_map(|(name, it)| Some((name.clone(), it.major?)));
    let Some((name, major)) =
        declared(new).filter(|it| old.and_then(declared).as_ref() != Some(it))
    else {
        return Ok(());
    };
    match crate::queries::databases::postgres::major_of(&manifest.name, state, view) {
        Some(actual) if actual != major => {
            let what =
                format!("{name} is declared as PostgreSQL {major}, but would be version {actual}");
            let app = &manifest.name;
            let remedy = match state.databases.contains_key(app) && major > actual {
                true => format!("run `ctl db upgrade {app} --to {major}` first"),
                false => format!("remove [db] and add \"{name}\" to [compose] containers"),
            };
            Err(Failure::new(Code::Precondition, what).next(format!(
                "{remedy}; or add \"{name}.image\" to [compose] accept to use version {actual}"
            )))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_rollback(
    app: &AppRecord,
    manifest: &Manifest,
    accepts_loss: bool,
) -> Result<(), Failure> {
    let mut sealed = manifest.project.iter().flat_map(|it| it.sealed_names());
    if !sealed.all(|name| app.env_names.contains_key(name)) {
        return Err(Failure::new(
            Code::Precondition,
            "the variables of that release were not retained",
        )
        .next("deploy its Compose files again"));
    }
    let changed = app.current_manifest().map(|it| upgraded_services(it, manifest));
    let changed = Vec::from_iter(changed.unwrap_or_default().into_keys());
    if changed.is_empty() || accepts_loss {
        return Ok(());
    }
    Err(Failure::new(Code::DataLoss, format!("this changes the image of {}", changed.join(", ")))
        .because("an older image may damage what a newer one has written to its volume")
        .next("take a backup with `ctl backup now`, then add --accept-data-loss"))
}

/// Starts a project in all data centers at once, because a service can depend on one in another.
pub(super) fn start(manifest: &Manifest, release: u32, state: &State) -> Option<StepRecord> {
    manifest.project.as_ref()?;
    let target = |dc| Command::SetTarget { app: manifest.name.clone(), dc, release };
    let work = Work::Apply(state.data_centers().into_iter().map(target).collect());
    Some(StepRecord::new("start the changed services in order", work, STEP_MS))
}

/// The kind of run for `ctl run`. In a project, the default is the service with the main domain.
pub(super) fn console(app: &AppRecord, service: Option<&str>) -> Result<RunKind, Failure> {
    let project = app.current_manifest().and_then(|it| it.project.as_ref());
    let names =
        Vec::from_iter(project.iter().flat_map(|it| it.services.keys()).map(String::as_str));
    match service.or(project.and_then(|it| it.web.as_deref())) {
        None if project.is_none() => Ok(RunKind::Console),
        Some(name) if names.contains(&name) => {
            Ok(RunKind::ServiceConsole { name: name.to_owned() })
        }
        _ if project.is_none() => {
            Err(Failure::new(Code::Usage, format!("{} is not a Compose project", app.name)))
        }
        _ => Err(Failure::new(Code::NotFound, format!("name a service as {}/SERVICE", app.name))
            .because(format!("its containers are {}", names.join(", ")))),
    }
}
