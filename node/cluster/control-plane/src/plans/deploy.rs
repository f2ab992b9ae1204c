//! The plan of a deploy: build, create the stores, run the release command, and roll out.

use rung_api::markers;
use rung_api::{Locale, ReleaseSource, RoleAccess};
use rung_bundle::Manifest;
use rung_bundle::manifest::Bucket;
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure};

use super::apps::{
    Order, drain_ms, make_current, refuse_covered_domains, refuse_without_hosts, removal_steps,
    roll_out, turnover_ms,
};
use super::{Planned, Prepared, STEP_MS, Verifiers, adoption, databases, runs};
use crate::decisions::scheduler::processes;
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{Effect, NewOperation, StepRecord, Work, app_subject};
use crate::state::rules::{Credential, rules};
use crate::state::{AppRecord, ReleaseRecord, State, StoreKind};

const MAX_SOURCE_CHARS: usize = 256;

pub(super) fn deploy(prepared: Prepared, state: &State, view: &View) -> Result<Planned, Failure> {
    let Prepared {
        release,
        env,
        verifiers,
        logins,
        databases: linked,
        executions,
        adopt,
        guard,
        ..
    } = prepared;
    let mut release =
        release.ok_or_else(|| Failure::new(Code::Internal, "the bundle was not prepared"))?;
    crate::queries::services::resolve_links(&mut release.manifest, state)?;
    crate::queries::containers::settle(&mut release.manifest, state, view);
    super::projects::locate_volumes(&mut release.manifest, state);
    let bucket = release.manifest.bucket.as_mut().filter(|it| it.external.is_none());
    if let Some(bucket) = bucket.filter(|_| state.format >= Bucket::ACL_FORMAT) {
        bucket.honor_private_acl.get_or_insert(true);
    }
    adoption::request(&mut release.manifest, adopt, &executions);
    let warnings = super::guard::check(&release.manifest, &executions, &guard, state, view)?;
    let inherited = super::volumes::inherit(&mut release.manifest, &guard, state)?;
    if state.format < 22 {
        release.manifest.workers.values_mut().for_each(|it| it.has_strategy_key = false);
        release.manifest.cron.values_mut().for_each(|it| it.has_timeout_key = false);
    }
    let (manifest, app) = (&release.manifest, release.manifest.name.clone());
    let existing = state.apps.get(&app);
    if existing.is_some_and(|app| app.removing) {
        return Err(Failure::new(Code::Precondition, format!("{app} is being removed"))
            .next("try again when the removal has finished"));
    }
    if existing.is_some_and(|app| app.restoring) {
        return Err(Failure::new(Code::Precondition, format!("{app} is stopped by a restore"))
            .because("a release would not start until the restore has finished")
            .next(format!("if it has failed, repeat it, or run `ctl backup resume {app}`")));
    }
    refuse_covered_domains(&app, manifest, state)?;
    crate::queries::services::check_callers(manifest, state)?;
    crate::plans::previews::check(manifest, state)?;
    super::projects::check(manifest, state, view)?;
    let is_unchanged = env.is_none() && linked.is_empty();
    if is_unchanged && existing.is_some_and(|app| is_deployed(app, &release, state, view)) {
        return Ok(None);
    }
    refuse_without_hosts(manifest, state, view)?;
    super::database_roles::check_deploy(manifest, env.as_ref().map(|it| &it.1[..]), state)?;
    let number = existing.map_or(1, AppRecord::next_release);
    let drain = existing.map_or(0, drain_ms).max(turnover_ms(manifest));

    let mut steps = build_steps(manifest, number, state, view)?;
    let Stores { create: mut initial, waits, new: mut new_stores } =
        stores(manifest, &verifiers, state, view)?;
    let (further, linked_steps) = super::attachments::deploy(manifest, &linked, state, view)?;
    initial.extend(further);
    new_stores.extend(linked.keys().filter(|it| state.database(it).is_none()).cloned());
    if !steps.is_empty() && !initial.is_empty() {
        // A failed build leaves no database behind.
        steps.push(apply("create the app's stores", std::mem::take(&mut initial)));
    }
    steps.extend(waits);
    steps.extend(super::database_roles::deploy_steps(&app, &logins, RoleAccess::Granted, state)?);
    steps.extend(linked_steps);
    let mut subjects = vec![app_subject(&app)];
    subjects.extend((!logins.is_empty()).then(|| databases::database_subject(&app)));
    subjects.extend(linked.keys().map(|it| databases::database_subject(it)));
    steps.extend(warnings.iter().map(|it| apply(format!("warning: {it}"), Vec::new())));
    if let Some((name, note)) = crate::queries::sandbox::check(manifest, state, view)? {
        steps.insert(0, apply(name, vec![note]));
    }
    steps.extend(inherited);
    steps.extend(super::volumes::deploy_steps(manifest, state, view)?);
    let adopting = existing.filter(|_| manifest.adopted_files().is_some());
    steps.extend(adopting.into_iter().flat_map(|app| adoption::stop(app, drain)));
    let fills_volume = adopting.is_some() && manifest.project.is_none();
    let is_checked = manifest.wants_release_check() || fills_volume;
    if manifest.release_command().is_some() {
        steps.push(runs::step(markers::RELEASE_STEP, &app, number, RunKind::Release));
    } else if is_checked {
        let name = if fills_volume { "fill the volume" } else { "check the release" };
        steps.push(runs::step(name, &app, number, RunKind::Release));
    }
    steps.extend(adopting.map(|app| adoption::resume(app, number, state)));
    let is_postgres =
        state.database(&app).map(|it| it.kind.engine()).or(manifest.db.and_then(|it| it.engine))
            == Some(rung_api::Engine::Postgres);
    if manifest.web.serve == Some(rung_bundle::Serve::Nearest)
        && (is_postgres || manifest.redis.is_some())
    {
        let warning = "warning: with serve = \"nearest\", each PostgreSQL or Redis command from a \
                       distant data center takes a round trip";
        steps.push(apply(warning, Vec::new()));
    }
    for message in processes::after_deploy(&release, number, state, view) {
        let (name, kind) = (format!("warning: {message}"), "shortage".to_owned());
        let note = Command::Note { kind, message, node: None, app: Some(app.clone()) };
        steps.push(apply(name, vec![note]));
    }
    steps.extend(super::projects::start(manifest, number, state));
    steps.extend(roll_out(&app, Some(number), ("start", Order::Forth), drain, state));
    steps.push(make_current(&app, number));
    if let Some(existing) = existing {
        crate::decisions::rollout::add_steps(&mut steps, existing, (number, manifest), state);
    }
    crate::decisions::rollout::probation::add_steps(&mut steps, (number, manifest), state, view);
    steps.extend(databases::vote_step(new_stores, state));
    let mut compensation = compensation(existing, manifest, number, drain, state);
    if let Some(app @ AppRecord { current: Some(current), .. }) = adopting {
        compensation.insert(0, adoption::resume(app, *current, state));
    }
    let has_runs = manifest.build.is_some() || manifest.release.is_some() || is_checked;

    let (orphaned, mut renewed) =
        (crate::queries::passwords::orphaned_roles(state, &app), verifiers.clone());
    renewed.retain(|role, _| orphaned.contains(role));
    initial.extend(put_release(release, number, existing, verifiers));
    if !renewed.is_empty() {
        initial.push(Command::ReplaceVerifiers { app: app.clone(), verifiers: renewed });
    }
    if let Some((sealed, names)) = env {
        initial.push(Command::StageEnv { app: app.clone(), release: number, sealed, names });
    }
    if has_runs {
        let work = Work::RunsEnded { app: app.clone(), release: number };
        compensation.insert(0, StepRecord::new("wait for its runs to stop", work, STEP_MS));
    }
    Ok(Some(NewOperation {
        kind: "deploy".to_owned(),
        summary: format!("{}release {number}", markers::deploy_of(&app)),
        result: format!("{app} runs release {number}"),
        subjects,
        initial,
        steps,
        compensation,
    }))
}

/// Whether the same bundle is current everywhere, and can run on every node.
fn is_deployed(app: &AppRecord, new: &ReleaseRecord, state: &State, view: &View) -> bool {
    let Some(current) = app.current else { return false };
    // Their values are part of the build result, and may have been changed or unset since.
    let is_public = |name: &String| rung_bundle::build::is_public_variable(name);
    let is_outdated = state.operations.values().any(|it| {
        it.has_effect(Effect::OutdatesBuild)
            && it.subjects.contains(&app_subject(&app.name))
            && app.releases.get(&current).is_some_and(|old| old.created_ms <= it.created_ms)
    });
    if new.manifest.build.is_some() && (is_outdated || app.env_names.keys().any(is_public)) {
        return false;
    }
    let is_same = |old: &ReleaseRecord| {
        let platforms = crate::decisions::runs::platforms(state, view);
        // Each deploy of a preview postpones its expiry.
        new.manifest.ttl_ms.is_none()
            && old.digest == new.digest
            && old.manifest.project == new.manifest.project
            && new_defaults(&old.manifest) == new_defaults(&new.manifest)
            && old.manifest.volume_dirs().iter().all(|it| new.manifest.is_on_volume(it))
            && platforms.iter().all(|it| !old.layers(it).is_empty())
    };
    app.releases.get(&current).is_some_and(is_same)
        && !super::volumes::is_missing(&new.manifest, state)
        && app.targets.values().all(|target| *target == current)
}

/// The settings that one bundle yields differently from format 22 on.
fn new_defaults(manifest: &Manifest) -> (Option<bool>, usize, usize) {
    (
        manifest.local_bucket().and_then(|it| it.honor_private_acl),
        manifest.workers.values().filter(|it| it.has_strategy_key).count(),
        manifest.cron.values().filter(|it| it.has_timeout_key).count(),
    )
}

fn apply(name: impl Into<String>, commands: Vec<Command>) -> StepRecord {
    StepRecord::new(name, Work::Apply(commands), STEP_MS)
}

fn build_steps(
    manifest: &Manifest,
    number: u32,
    state: &State,
    view: &View,
) -> Result<Vec<StepRecord>, Failure> {
    if manifest.build.is_none() {
        return Ok(Vec::new());
    }
    let platforms = crate::decisions::runs::platforms(state, view);
    if platforms.is_empty() {
        return Err(Failure::new(Code::NoCandidate, "no node has reported its platform yet")
            .next("try again when `ctl status` shows the nodes"));
    }
    let step = |platform: String| {
        runs::step(
            format!("build for {platform}"),
            &manifest.name,
            number,
            RunKind::Build { platform },
        )
    };
    Ok(platforms.into_iter().map(step).collect())
}

struct Stores {
    create: Vec<Command>,
    waits: Vec<StepRecord>,
    /// The stores that no finished deploy has used. A failed one may have created them.
    new: Vec<String>,
}

/// The commands that create the app's stores, and the steps that wait for them.
fn stores(
    manifest: &Manifest,
    verifiers: &Verifiers,
    state: &State,
    view: &View,
) -> Result<Stores, Failure> {
    let (name, mut commands, mut steps) = (&manifest.name, Vec::new(), Vec::new());
    let database = manifest.db.map(|db| {
        databases::kind_of_database(name, db.engine, state, view).map(|kind| (kind, db.replicas))
    });
    let queues = manifest.queues().map(|queue| (StoreKind::Queue, queue.replicas));
    let bucket = manifest.local_bucket().map(|bucket| (StoreKind::Files, bucket.replicas));
    let redis = manifest.redis.map(|redis| (StoreKind::Redis, redis.replicas));
    let is_first = state.apps.get(name).is_none_or(|app| app.current.is_none());
    let mut new = Vec::new();
    for (kind, replicas) in [database.transpose()?, queues, bucket, redis].into_iter().flatten() {
        let verifier = verifiers.get(&kind.role()).cloned();
        let (create, wait) = databases::creation(name, kind, replicas + 1, verifier, state)?;
        new.extend((is_first || wait.is_some()).then(|| kind.name_for(name)));
        commands.extend(create);
        steps.extend(wait);
    }
    // `ctl init` writes en-US without knowing of an imported or restored database, which retains its
    // locale. A running app that changes the key to en-US is refused like any other change.
    let locale = manifest.db.and_then(|db| db.locale);
    let running = state.apps.get(name).and_then(|app| app.current_manifest()?.db);
    let is_from_init =
        locale == Some(Locale::EN_US) && running.is_none_or(|db| db.locale == locale);
    if !is_from_init || !state.databases.contains_key(name) {
        commands.extend(databases::with_locale(name, locale, state)?);
    }
    Ok(Stores { create: commands, waits: steps, new })
}

fn put_release(
    release: ReleaseRecord,
    number: u32,
    existing: Option<&AppRecord>,
    verifiers: Verifiers,
) -> Vec<Command> {
    let (app, ReleaseRecord { digest, size, manifest, .. }) =
        (release.manifest.name.clone(), release);
    let manifest = Box::new(manifest);
    let mut commands =
        vec![Command::PutRelease { app: app.clone(), release: number, digest, size, manifest }];
    for (role, verifier) in verifiers {
        let is_new = existing.is_none_or(|app| !app.verifiers.contains_key(&role));
        if is_new && rules(role).credential == Some(Credential::App) {
            commands.push(Command::SetVerifier { app: app.clone(), role, verifier });
        }
    }
    commands
}

/// The steps that restore what was there before release `number`.
fn compensation(
    existing: Option<&AppRecord>,
    manifest: &Manifest,
    number: u32,
    drain: u64,
    state: &State,
) -> Vec<StepRecord> {
    let app = manifest.name.as_str();
    let forget = |command| apply(format!("discard release {number}"), vec![command]);
    let Some(current) = existing.and_then(|app| app.current) else {
        let mut steps = removal_steps(app, drain);
        if manifest.ttl_ms.is_some() || existing.is_some_and(|app| app.releases.is_empty()) {
            // The variables that were set before the first deploy stay, and so does an expiry.
            steps.pop();
            steps.push(forget(Command::ResetApp { app: app.to_owned() }));
        }
        return steps;
    };
    let mut steps = roll_out(app, Some(current), ("restore", Order::Back), drain, state);
    steps.push(make_current(app, current));
    steps.push(forget(Command::DropRelease { app: app.to_owned(), release: number }));
    steps
}

/// Makes a deploy record its source. Other operations are unchanged.
pub fn record_source(operation: &mut NewOperation, source: &ReleaseSource) {
    let bounded = |text: &Option<String>| {
        Some(text.as_ref()?.chars().filter(|it| !it.is_control()).take(MAX_SOURCE_CHARS).collect())
    };
    let command = operation.initial.iter().find_map(|command| {
        let Command::PutRelease { app, release, .. } = command else { return None };
        let source =
            ReleaseSource { commit: bounded(&source.commit), image: bounded(&source.image) };
        Some(Command::SetReleaseSource { app: app.clone(), release: *release, source })
    });
    if let Some(Command::SetReleaseSource { app, release, source }) = &command
        && let Some(image) = &source.image
    {
        let message = format!("{app} release {release} is the image {image}");
        let (kind, app) = ("image".to_owned(), Some(app.clone()));
        operation.initial.push(Command::Note { kind, message, node: None, app });
    }
    operation.initial.extend(command);
}
