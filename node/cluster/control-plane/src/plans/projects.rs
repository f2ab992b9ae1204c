//! The parts of plans that concern Compose projects.

use rung_bundle::Manifest;
use rung_bundle::manifest::project::Project;
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure};

use super::STEP_MS;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{StepRecord, Work};
use crate::state::projects::changed_stateful;
use crate::state::{AppRecord, State};

/// Refuses a release that would hide a store's data, or give it another version of PostgreSQL.
pub(super) fn check(manifest: &Manifest, state: &State, view: &View) -> Result<(), Failure> {
    let Some(new) = manifest.project.as_deref() else { return Ok(()) };
    let old =
        state.apps.get(&manifest.name).and_then(|it| it.current_manifest()?.project.as_deref());
    let changed = |from: &Project, to: &Project| {
        from.stores.keys().find(|it| to.services.contains_key(*it)).cloned()
    };
    if let Some(name) = old.and_then(|old| changed(old, new).or_else(|| changed(new, old))) {
        let what = format!("{name} cannot change between a container and a store of the cluster");
        return Err(Failure::new(Code::DataLoss, what)
            .because("the other form does not have its data")
            .next(
                "add the other form as a service with a new name, and copy the data with a dump",
            ));
    }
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
            Err(Failure::new(Code::Precondition, what).next(format!(
                "add \"{name}.image\" to [compose] accept; or, before the first deploy, remove [db] \
                 and add \"{name}\" to [compose] containers"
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
    let changed =
        app.current_manifest().map(|it| changed_stateful(it, manifest)).unwrap_or_default();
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
