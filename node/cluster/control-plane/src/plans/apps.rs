//! Plans for apps: roll back, variables, scale, remove.

use rung_api::Purge;
use rung_bundle::Manifest;
use rung_proto::{Code, Failure, Role};

use super::{Planned, Prepared, STEP_MS, databases, find_app, no_candidate, runs};
use crate::queries::roles;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{Effect, NewOperation, StepRecord, Work, app_subject};
use crate::state::{AppRecord, State, StoreKind};

/// How long a data center may take to take over a release.
const ROLLOUT_MS: u64 = 120_000;

/// How long the old instances of an app may take to end, beside their own time:
/// the balancers let go and processes are ended.
const LET_GO_MS: u64 = 30_000;

/// How long instances may take to drain once others have started in their place.
pub(super) fn turnover_ms(manifest: &Manifest) -> u64 {
    let workers = manifest.workers.values().map(|worker| worker.drain_timeout_ms);
    let drain = workers.fold(manifest.web.drain_timeout_ms, u64::max);
    let start = u64::try_from(manifest.web.start_timeout().as_millis()).unwrap_or(u64::MAX);
    // Services may start one after the other.
    let services = manifest.project.iter().flat_map(|it| it.services.values());
    let in_order: u64 = services.map(|it| it.start_timeout_ms + it.stop_timeout_ms).sum();
    start.saturating_add(drain).saturating_add(in_order)
}

/// How long instances of an app may take to drain, replaced ones included.
pub(super) fn drain_ms(app: &AppRecord) -> u64 {
    let longest = app.releases.values().map(|release| turnover_ms(&release.manifest)).max();
    longest.unwrap_or(0).saturating_add(LET_GO_MS)
}

/// Refuses before anything is started when nothing could run a process of a kind.
pub(super) fn refuse_without_nodes(role: Role, state: &State, view: &View) -> Result<(), Failure> {
    if roles::candidates(role, state, view).is_empty() {
        return Err(no_candidate(role, state, view));
    }
    Ok(())
}

/// The same for all that a release has.
pub(super) fn refuse_without_hosts(
    manifest: &Manifest,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    match manifest.has_web() {
        true => refuse_without_nodes(Role::Web, state, view)?,
        false => runs::refuse_without_nodes(state, view)?,
    }
    if manifest.workers.is_empty() {
        return Ok(());
    }
    refuse_without_nodes(Role::Worker, state, view)
}

/// Refuses a domain that another app has. Each app also answers to its domain with `www.`
/// before it, so a domain that is new to an app must not be that name of another, nor the
/// other way round.
pub(super) fn refuse_covered_domains(
    app: &str,
    manifest: &Manifest,
    state: &State,
) -> Result<(), Failure> {
    let refuse_taken = |domain: &str| state.refuse_taken_domain(app, domain, manifest.paths());
    for domain in manifest.domains() {
        refuse_taken(domain)?;
        if state.apps.get(app).is_some_and(|app| app.claims(domain, manifest.paths())) {
            continue;
        }
        refuse_taken(domain.strip_prefix("www.").unwrap_or(domain))?;
        refuse_taken(&format!("www.{domain}"))?;
    }
    state.refuse_bucket_host_conflicts(app, manifest)
}

/// Which way through the data centers.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Forth,
    Back,
}

/// Takes one data center after the other to a release, or to the variables that
/// were set; `drain_ms` is how long the old instances may take to end.
pub(super) fn roll_out(
    app: &str,
    release: Option<u32>,
    (verb, order): (&str, Order),
    drain_ms: u64,
    state: &State,
) -> Vec<StepRecord> {
    let mut steps = Vec::new();
    let mut data_centers = state.data_centers();
    if order == Order::Back {
        // What failed last is put right first.
        data_centers.reverse();
    }
    for dc in data_centers {
        if let Some(release) = release {
            let target = Command::SetTarget { app: app.to_owned(), dc: dc.clone(), release };
            steps.push(StepRecord::new(
                format!("{verb} release {release} in {dc}"),
                Work::Apply(vec![target]),
                STEP_MS,
            ));
        }
        steps.push(StepRecord::new(
            format!("wait for {dc} to be healthy"),
            Work::Converged { app: app.to_owned(), dc },
            ROLLOUT_MS.saturating_add(drain_ms),
        ));
    }
    steps
}

/// Also purges the app's cached pages, which may link to assets that only another release has.
pub(super) fn make_current(app: &str, release: u32) -> StepRecord {
    let commands = vec![
        Command::SetCurrent { app: app.to_owned(), release },
        Command::Purge(Purge::pages(app)),
    ];
    let name = format!("make release {release} the current one");
    StepRecord::new(name, Work::Apply(commands), STEP_MS)
}

pub(super) fn rollback(
    name: &str,
    release: Option<u32>,
    accepts_loss: bool,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let app = find_app(name, state)?;
    let current = app.current.ok_or_else(|| {
        Failure::new(Code::Precondition, format!("{name} has no finished release yet"))
    })?;
    let release = match release {
        Some(release) => release,
        None => app.rollback_target().ok_or_else(|| {
            Failure::new(Code::Precondition, format!("{name} has no release before {current}"))
        })?,
    };
    let Some(record) = app.releases.get(&release) else {
        let kept: Vec<String> = app.releases.keys().map(u32::to_string).collect();
        return Err(Failure::new(Code::NotFound, format!("{name} has no release {release}"))
            .because(format!("retained releases: {}", kept.join(", "))));
    };
    if release == current && app.targets.values().all(|target| *target == current) {
        return Ok(None);
    }
    if record.manifest.build.is_some() && record.builds.is_empty() {
        return Err(Failure::new(Code::Precondition, format!("release {release} was never built"))
            .next("choose another release with --to"));
    }
    let (manifest, inherit) = super::volumes::roll_back(app, (release, &record.manifest), state);
    if super::volumes::is_missing(&manifest, state) {
        return Err(Failure::new(Code::Precondition, format!("release {release} needs a volume"))
            .next("restore the volume from a backup, or deploy to create an empty one"));
    }
    if record.manifest.db.is_some() && state.database(name).is_none() {
        return Err(Failure::new(
            Code::Precondition,
            format!("release {release} needs a database"),
        )
        .because(format!("it has [db], and the database {name} was removed"))
        .next("restore it with `ctl db restore`, or deploy to create an empty one"));
    }
    if let Some(login) = &record.manifest.db_login {
        crate::queries::passwords::current_login_name(state, name, login)?;
    }
    super::projects::check(&record.manifest, state, view)?;
    super::projects::check_rollback(app, &record.manifest, accepts_loss)?;
    refuse_covered_domains(name, &record.manifest, state)?;
    crate::queries::services::check_callers(&record.manifest, state)?;
    crate::queries::attachments::check_callers(&record.manifest, state)?;
    super::attachments::check_available(&record.manifest, state)?;
    refuse_without_hosts(&record.manifest, state, view)?;
    let drain = drain_ms(app);
    let mut steps = super::volumes::unmount_warnings(&manifest, state);
    steps.extend(inherit);
    if let Some((name, note)) = crate::queries::sandbox::check(&record.manifest, state, view)? {
        steps.push(StepRecord::new(name, Work::Apply(vec![note]), STEP_MS));
    }
    steps.extend(super::projects::start(&record.manifest, release, state));
    steps.extend(roll_out(name, Some(release), ("start", Order::Forth), drain, state));
    steps.push(make_current(name, release));
    let mut compensation = roll_out(name, Some(current), ("restore", Order::Back), drain, state);
    compensation.push(make_current(name, current));
    Ok(Some(NewOperation {
        kind: "rollback".to_owned(),
        summary: format!("roll back {name} to release {release}"),
        result: format!("{name} runs release {release}"),
        subjects: vec![app_subject(name)],
        initial: Vec::new(),
        steps,
        compensation,
    }))
}

pub(super) fn set_env(
    name: &str,
    may_roll_back: bool,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let Some((sealed, names)) = prepared.env else { return find_app(name, state).map(|_| None) };
    if state.apps.get(name).is_none_or(|app| app.releases.is_empty()) {
        rung_bundle::check_name(name).map_err(|why| Failure::new(Code::Usage, why))?;
        let app = name.to_owned();
        return Ok(Some(NewOperation {
            kind: "env".to_owned(),
            summary: format!("store variables for the first deploy of {name}"),
            result: format!("the variables are stored for the first deploy of {name}"),
            subjects: vec![app_subject(name)],
            initial: vec![
                Command::CreateApp { app: app.clone() },
                Command::SetEnv { app, sealed, names },
            ],
            steps: Vec::new(),
            compensation: Vec::new(),
        }));
    }
    let app = find_app(name, state)?;
    if app.manifest().is_some_and(Manifest::has_web) {
        refuse_without_nodes(Role::Web, state, view)?;
    }
    let mut all_names = names.iter().chain(app.env_names.keys());
    let needs_build = app.manifest().is_some_and(|it| it.build.is_some())
        && all_names.any(|it| rung_bundle::build::is_public_variable(it));
    let mut operation = NewOperation {
        kind: "env".to_owned(),
        summary: format!("change the variables of {name}"),
        result: format!("the variables of {name} were updated"),
        subjects: vec![app_subject(name)],
        initial: vec![Command::SetEnv { app: name.to_owned(), sealed, names }],
        steps: roll_out(name, None, ("", Order::Forth), drain_ms(app), state),
        compensation: Vec::new(),
    };
    if let Some(current) = app.current.zip(app.current_manifest()) {
        crate::decisions::rollout::add_steps(&mut operation.steps, app, current, state);
        crate::decisions::rollout::probation::add_steps(&mut operation.steps, current, state, view);
    }
    let save = Command::SaveEnv { app: name.to_owned() };
    if may_roll_back {
        let step = |what: &str, command| StepRecord::new(what, Work::Apply(vec![command]), STEP_MS);
        let discard = Command::DiscardSavedEnv { app: name.to_owned() };
        let restore = Command::RestoreEnv { app: name.to_owned() };
        operation.initial.insert(0, save);
        operation.steps.push(step("discard the previous variables", discard));
        operation.compensation = roll_out(name, None, ("", Order::Back), drain_ms(app), state);
        operation.compensation.insert(0, step("restore the previous variables", restore));
    }
    if needs_build {
        operation.set_effect(Effect::OutdatesBuild);
    }
    Ok(Some(operation))
}

pub(super) fn removal_steps(app: &str, drain_ms: u64) -> Vec<StepRecord> {
    vec![
        StepRecord::new(
            format!("drain {app}"),
            Work::Apply(vec![Command::StartRemoval { app: app.to_owned() }]),
            STEP_MS,
        ),
        StepRecord::new(
            format!("wait for {app} to stop"),
            Work::AppGone { app: app.to_owned() },
            STEP_MS.saturating_add(drain_ms),
        ),
        StepRecord::new(
            format!("remove {app} from the cluster state"),
            Work::Apply(vec![Command::RemoveApp { app: app.to_owned() }]),
            STEP_MS,
        ),
    ]
}

pub(super) fn remove_app(name: &str, state: &State) -> Result<Planned, Failure> {
    // One whose removal failed half way is removed by asking again.
    let app = match state.apps.get(name) {
        Some(app) => app,
        None => find_app(name, state)?,
    };
    let orphan = Command::OrphanStores { app: name.to_owned() };
    let mut steps = removal_steps(name, drain_ms(app));
    let callers = Vec::from_iter(state.callers_of(name));
    if !callers.is_empty() {
        let warning = format!("warning: calls to {name} will fail from {}", callers.join(", "));
        steps.insert(0, StepRecord::new(warning, Work::Apply(Vec::new()), STEP_MS));
    }
    Ok(Some(NewOperation {
        kind: "app-remove".to_owned(),
        summary: format!("remove {name}"),
        result: match state.volumes.contains_key(name) {
            true => format!("{name} was removed; only --with-data deletes its volume"),
            false => format!("{name} was removed"),
        },
        subjects: vec![app_subject(name)],
        initial: vec![orphan],
        steps,
        compensation: Vec::new(),
    }))
}

/// The same, and then what it keeps: its database, its jobs and its bucket.
pub(super) fn remove_app_and_data(
    name: &str,
    backup: Option<&str>,
    state: &State,
) -> Result<Planned, Failure> {
    let mut stores = Vec::from_iter(state.app_stores(name).map(|it| it.name.clone()));
    stores.sort_by_key(|it| state.databases[it].kind.role() != Role::Db);
    let has_volume = state.volumes.contains_key(name);
    let planned = match state.apps.contains_key(name) || (stores.is_empty() && !has_volume) {
        true => remove_app(name, state)?,
        false => Some(NewOperation {
            kind: "app-remove".to_owned(),
            summary: String::new(),
            result: String::new(),
            subjects: vec![app_subject(name)],
            initial: Vec::new(),
            steps: Vec::new(),
            compensation: Vec::new(),
        }),
    };
    let Some(mut removal) = planned else { return Ok(None) };
    for store in &stores {
        removal.steps.extend(databases::removal_steps(store));
        removal.subjects.push(databases::database_subject(store));
    }
    removal.steps.extend(has_volume.then(|| super::volumes::removal_step(name)));
    let has_bucket = stores.contains(&StoreKind::Files.name_for(name));
    let bucket = if has_bucket { ", including all files in its bucket" } else { "" };
    removal.summary =
        format!("remove {name} and its data{bucket}{}", databases::last_backup(backup));
    removal.result = format!("{name} and its data were removed");
    Ok(Some(removal))
}
