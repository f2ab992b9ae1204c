//! The plan of a restore: verify what replaces data, restore the stores, then start the app.

mod safeguards;

use std::collections::BTreeSet;

use rung_api::Purge;
use rung_bundle::Manifest;
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure};

use super::apps::{self, Order};
use super::databases::{self, DEFAULT_COPIES, database_subject};
use super::{Prepared, STEP_MS, runs, volumes};
use crate::decisions::formats::waited_for;
use crate::queries::databases::postgres;
use crate::queries::databases::recovery::needs_operator;
use crate::queries::lifecycle::lost_nodes;
use crate::queries::restore::paused_processes;
use crate::queries::view::View;
use crate::state::command::{BackupCommand, Command, DatabaseCommand};
use crate::state::database_upgrades::UpgradeCommand;
use crate::state::operation::{Effect, NewOperation, StepRecord, Work, app_subject};
use crate::state::restore::{
    self, BackedUpStore, ForeignTarget, Restore, RestoreJob, RestoreTask, RestoredApp, StorePoint,
};
use crate::state::rules::{Credential, rules};
use crate::state::staging::StagingCommand;
use crate::state::{
    AppRecord, DatabaseRecord, State, StoreKind, VolumeCommand, VolumePhase, formats, words,
};

/// Plans a restore. `prepared` has the app's variables and the verifiers of its passwords.
///
/// # Errors
/// When it would replace data without consent, a domain belongs to another app, no node can run
/// the app or hold a store, or another operation is changing them.
pub fn restore(
    request: &Restore,
    source: Option<ForeignTarget>,
    prepared: Prepared,
    state: &State,
    view: &View,
) -> Result<NewOperation, Failure> {
    let narrowed = request.only_lost.then(|| only_lost(request, state, view)).transpose()?;
    let request = narrowed.as_ref().unwrap_or(request);
    let prepared = Prepared { env: prepared.env.filter(|_| !request.only_lost), ..prepared };
    let planner = Planner { request, source, prepared, state, view };
    let mut operation = planner.empty_operation();
    super::refuse_if_busy(&operation, state)?;
    state.database(&request.name).map_or(Ok(()), |it| it.refuse_if_importing())?;
    match planner.check()? {
        true => planner.replace(&mut operation)?,
        false => planner.create(&mut operation)?,
    }

    if let Some(app) = &request.app {
        operation.steps.extend(planner.start(app));
    } else if let Some((sealed, names)) = planner.prepared.env.filter(|it| !it.1.is_empty()) {
        let app = request.name.clone();
        let commands =
            vec![Command::CreateApp { app: app.clone() }, Command::SetEnv { app, sealed, names }];
        operation.steps.push(apply("restore the generated secrets of its data", commands));
    }
    let work = Work::RestoreComplete { missing: request.missing.clone() };
    operation.steps.push(StepRecord::new("check that nothing is missing", work, STEP_MS));
    safeguards::empty_cache(&mut operation, &request.name, state);
    safeguards::keep_copy_apart(
        &mut operation,
        request,
        planner.prepared.shared_stores.as_deref(),
        state,
    );
    operation.result.extend(request.notes.iter().map(|note| format!("; {note}")));
    if operation.format() > state.format {
        return Err(formats::not_yet("a restore", &waited_for(state, view)));
    }
    Ok(operation)
}

/// The request for those stores that are lost, with the app as it is now.
fn only_lost(request: &Restore, state: &State, view: &View) -> Result<Restore, Failure> {
    let name = &request.name;
    let is_lost = |store: &BackedUpStore| {
        let store = store.kind.name_for(&store.owner(name));
        state.backup_folder(&store).is_none() || lost_nodes(&store, state, view).is_some()
    };
    let mut narrowed = Restore { accept_data_loss: true, ..request.clone() };
    narrowed.stores.retain(is_lost);
    if narrowed.stores.is_empty() || !state.has_app_or_store(name) {
        return Err(Failure::new(Code::Precondition, format!("{name} has no lost store"))
            .next("omit --only-lost to restore everything"));
    }
    (narrowed.app, narrowed.bundles) = (state.apps.get(name).cloned(), Default::default());
    if narrowed.stores.len() < request.stores.len() {
        let warning =
            "warning: its other stores were kept, and may refer to data that the backup lacks";
        narrowed.notes.push(warning.to_owned());
    }
    Ok(narrowed)
}

/// How a store is restored. Those that a failure can undo come first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Method {
    Create,
    /// Builds a new store, which one log entry switches to together with the others.
    Stage,
    Overwrite,
    /// Removes the store, and fills an empty one.
    Recreate,
}

struct Planner<'a> {
    request: &'a Restore,
    source: Option<ForeignTarget>,
    prepared: Prepared,
    state: &'a State,
    view: &'a View,
}

fn apply(name: impl Into<String>, commands: Vec<Command>) -> StepRecord {
    StepRecord::new(name, Work::Apply(commands), STEP_MS)
}

impl Planner<'_> {
    fn existing(&self) -> Option<&AppRecord> {
        self.state.apps.get(&self.request.name)
    }

    fn manifest(&self) -> Option<&Manifest> {
        self.request.app.as_ref()?.current_manifest()
    }

    fn store_name(&self, store: &BackedUpStore) -> String {
        store.kind.name_for(&store.owner(&self.request.name))
    }

    fn describe(&self, store: &BackedUpStore) -> String {
        store.kind.describe(&store.owner(&self.request.name))
    }

    /// Returns whether the restore replaces something.
    fn check(&self) -> Result<bool, Failure> {
        let Self { request: Restore { name, accept_data_loss, .. }, state, view, .. } = self;
        let usage = |why| Failure::new(Code::Usage, why);
        // Under its own name, a further database can be restored without its app.
        if *name != self.request.original {
            rung_bundle::check_name(name).map_err(usage)?;
        }
        for store in &self.request.stores {
            rung_bundle::manifest::check_database_name(&store.owner(name)).map_err(usage)?;
        }
        if self.existing().is_some_and(|app| app.removing) {
            return Err(Failure::new(Code::Precondition, format!("{name} is being removed"))
                .next("try again when the removal has finished"));
        }
        let is_replacing = state.has_app_or_store(name);
        if is_replacing && !accept_data_loss {
            return Err(Failure::new(Code::DataLoss, format!("{name} exists"))
                .because("a restore replaces its data and current release")
                .next("add --accept-data-loss, or restore under an unused name with --as NAME"));
        }
        if self.request.app.is_none() && self.existing().is_some_and(|it| !it.releases.is_empty()) {
            return Err(Failure::new(Code::Precondition, format!("{name} is an app"))
                .because("the backup has only a database of that name")
                .next("restore the database under an unused name with --as NAME"));
        }
        if let Some(manifest) = self.manifest() {
            apps::refuse_covered_domains(name, manifest, state)?;
            crate::queries::attachments::check_callers(manifest, state)?;
            apps::refuse_without_hosts(manifest, state, view)?;
            if crate::decisions::runs::platforms(state, view).is_empty() && manifest.build.is_some()
            {
                return Err(Failure::new(Code::NoCandidate, "no node has reported its platform"));
            }
        }
        if self.request.stores.iter().any(|store| store.kind == StoreKind::Postgres) {
            databases::refuse_reserved_name(name)?;
            postgres::refuse_without_nodes(state, view)?;
        }
        let able = postgres::able(state, view);
        let is_missing = |major: &u32| {
            !able.iter().any(|node| postgres::versions(node.id, view).contains(major))
        };
        let mut majors = self.request.stores.iter().filter_map(|store| store.postgres.major);
        if let Some(major) = majors.find(is_missing) {
            return Err(Failure::new(Code::NoCandidate, format!("no node has PostgreSQL {major}"))
                .because("the backup needs that version")
                .next(format!("as root on a node: {}-{major}", postgres::INSTALL)));
        }
        for citus in self.request.stores.iter().filter_map(|it| it.postgres.citus.as_ref()) {
            let has_major =
                |node: &rung_proto::NodeId| postgres::versions(*node, view).contains(&citus.major);
            let nodes = able.iter().map(|node| node.id).filter(has_major);
            postgres::citus::require(citus, nodes, state, view)?;
        }
        Ok(is_replacing)
    }

    fn empty_operation(&self) -> NewOperation {
        let Restore { original, name, at_ms, stores, bundles, .. } = self.request;
        let copy = if name == original { String::new() } else { format!(" as {name}") };
        let time = at_ms.map(|ms| format!(" to {}", words::utc(ms))).unwrap_or_default();
        let stores = stores.iter().map(|store| database_subject(&self.store_name(store)));
        let fetch = (!bundles.is_empty())
            .then(|| self.step("fetch its releases", RestoreTask::Bundles(bundles.clone())));
        NewOperation {
            kind: restore::OPERATION.to_owned(),
            summary: format!("restore {original}{copy}{time}"),
            result: format!("{original} was restored{copy}{time}"),
            subjects: std::iter::once(app_subject(name)).chain(stores).collect(),
            initial: Vec::new(),
            steps: fetch.into_iter().collect(),
            compensation: Vec::new(),
        }
    }

    /// It has no time limit: it depends on the amount of data, and can be canceled.
    fn step(&self, name: impl Into<String>, task: RestoreTask) -> StepRecord {
        let job = RestoreJob { source: self.source.clone(), task };
        StepRecord::new(name, Work::Restore(Box::new(job)), u64::MAX)
    }

    fn job(
        &self,
        name: String,
        task: fn(StorePoint) -> RestoreTask,
        store: &BackedUpStore,
    ) -> StepRecord {
        let point = StorePoint {
            store: self.store_name(store),
            kind: store.kind,
            folder: store.folder.clone(),
            at_ms: self.request.at_ms.or(self.request.points.get(&store.folder).copied()),
            defers_switch: self.method(store) == Method::Stage,
        };
        self.step(name, task(point))
    }

    fn fill(&self, store: &BackedUpStore) -> StepRecord {
        self.job(format!("restore {}", self.describe(store)), RestoreTask::Store, store)
    }

    fn method(&self, store: &BackedUpStore) -> Method {
        let (name, state) = (self.store_name(store), self.state);
        let Some(existing) = state.databases.get(&name) else {
            return state.volume_of_store(&name).map_or(Method::Create, |_| Method::Stage);
        };
        // A database that has been upgraded since the backup loads a dump.
        let is_same_version =
            existing.postgres.major.is_none() || existing.postgres.major == store.postgres.major;
        match can_hold(existing, store) {
            true if store.kind.is_staged() && is_same_version => Method::Stage,
            true if lost_nodes(&name, state, self.view).is_none() => Method::Overwrite,
            _ => Method::Recreate,
        }
    }

    /// Under an unused name. A failure removes the stores, so that no later deploy starts on
    /// partial data.
    fn create(&self, operation: &mut NewOperation) -> Result<(), Failure> {
        for store in &self.request.stores {
            if store.kind == StoreKind::Volume {
                operation.steps.push(self.new_volume()?);
                operation.compensation.push(volumes::removal_step(&self.request.name));
                continue;
            }
            operation.initial.extend(self.creation(store)?);
            operation.steps.push(self.wait_for(store));
            operation.compensation.extend(databases::removal_steps(&self.store_name(store)));
        }
        operation.steps.extend(self.request.stores.iter().map(|store| self.fill(store)));
        Ok(())
    }

    /// Nothing changes before every backup is verified, and no data before every new store is built.
    fn replace(&self, operation: &mut NewOperation) -> Result<(), Failure> {
        let mut stores = Vec::from_iter(self.request.stores.iter().map(|it| (self.method(it), it)));
        stores.sort_by_key(|(method, _)| *method);
        for (_, store) in &stores {
            self.require_fence(store)?;
            let what = format!("verify the backup of {}", self.describe(store));
            operation.steps.push(self.job(what, RestoreTask::Verify, store));
        }
        self.stop(operation)?;
        let (mut switch, mut waits, mut irreversible) = (Vec::new(), Vec::new(), Vec::new());
        for (method, store) in stores {
            let steps =
                if method <= Method::Stage { &mut operation.steps } else { &mut irreversible };
            let (name, what) = (self.store_name(store), self.describe(store));
            let existing = self.state.databases.get(&name);
            let is_changed =
                existing.is_some_and(|it| it.postgres.settings != store.postgres.settings);
            let settings = is_changed.then(|| self.settings(store));
            match method {
                _ if store.kind == StoreKind::Volume => {
                    steps.push(self.new_volume()?);
                    let (app, change) = (self.request.name.clone(), VolumeCommand::Activate);
                    switch.extend(
                        (method == Method::Stage).then_some(Command::Volume { app, change }),
                    );
                }
                Method::Stage => {
                    switch.push(
                        self.change(store, DatabaseCommand::Staging(StagingCommand::Activate)),
                    );
                    switch.extend(settings.into_iter().flatten());
                    let work = Work::StoreSwitched { store: name };
                    waits.push(StepRecord::new(format!("wait for {what}"), work, STEP_MS));
                }
                Method::Create | Method::Overwrite => {
                    steps.extend(settings.map(|it| apply(format!("configure {what}"), it)));
                    steps.push(self.wait_for(store));
                }
                Method::Recreate => {
                    let remove = vec![self.change(store, DatabaseCommand::Remove)];
                    steps.push(apply(
                        format!("recreate {what}"),
                        [remove, self.creation(store)?].concat(),
                    ));
                    steps.extend(databases::removal_steps(&name).pop());
                    if existing.is_some_and(|it| it.archive.is_some()) {
                        let warning = format!(
                            "warning: {what} has no archive until `ctl db archive` sets one"
                        );
                        steps.push(apply(warning, Vec::new()));
                    }
                    steps.push(self.wait_for(store));
                }
            }
            steps.push(self.fill(store));
        }
        irreversible
            .extend((!switch.is_empty()).then(|| apply("switch to the restored data", switch)));
        let first =
            irreversible.iter_mut().find(|it| !matches!(it.work, Work::DatabaseServes { .. }));
        if let Some(step) = first {
            step.effect = Some(Effect::ReplacesData);
        }
        operation.steps.extend(irreversible.into_iter().chain(waits));
        Ok(())
    }

    /// Stops the app and creates the stores that it lacks. The rollback reverses both.
    fn stop(&self, operation: &mut NewOperation) -> Result<(), Failure> {
        let (name, mut commands, undo) =
            (&self.request.name, Vec::new(), &mut operation.compensation);
        for store in self.request.stores.iter().filter(|it| self.method(it) == Method::Create) {
            if store.kind == StoreKind::Volume {
                undo.push(volumes::removal_step(name));
            } else {
                commands.extend(self.creation(store)?);
                undo.extend(databases::removal_steps(&self.store_name(store)));
            }
        }
        let Some(app) = self.existing().filter(|_| self.request.app.is_some()) else {
            operation
                .steps
                .extend((!commands.is_empty()).then(|| apply("create stores", commands)));
            return Ok(());
        };
        commands.push(Command::Backup(BackupCommand::StopApp { app: name.clone() }));
        operation.steps.push(apply(format!("stop {name}"), commands));
        let (gone, budget_ms) =
            (Work::AppGone { app: name.clone() }, STEP_MS.saturating_add(apps::drain_ms(app)));
        operation.steps.push(StepRecord::new(format!("wait for {name} to stop"), gone, budget_ms));
        if !app.restoring {
            let pause =
                |paused| Command::Backup(BackupCommand::SetPaused { app: name.clone(), paused });
            undo.push(apply(
                format!("start {name} unchanged"),
                vec![pause(false), pause(app.paused)],
            ));
        }
        Ok(())
    }

    /// Refuses to replace a store whose replicas may still be serving behind a partition.
    fn require_fence(&self, store: &BackedUpStore) -> Result<(), Failure> {
        let (name, what) = (self.store_name(store), self.describe(store));
        let nodes = lost_nodes(&name, self.state, self.view).unwrap_or_default();
        let known = nodes.iter().filter_map(|node| self.state.nodes.get(node));
        let down: BTreeSet<&str> =
            known.filter(|it| !self.view.is_up(it.id)).map(|it| &*it.name).collect();
        if down.is_empty() || self.request.confirm_fenced {
            return Ok(());
        }
        let down = Vec::from_iter(down).join(", ");
        let mut next = "start those nodes; if they are lost, shut them down or isolate them, and add --confirm-fenced".to_owned();
        let mut shards =
            self.state.databases.get(&name).into_iter().flat_map(|it| it.shards.values());
        if shards.any(|shard| needs_operator(shard, self.state, self.view)) {
            next += "; `ctl recover --all` instead keeps the surviving replica, which may be newer";
        }
        Err(Failure::new(Code::DataLoss, format!("{what} is on unreachable nodes: {down}"))
            .because("they may have writes that no backup has, and the restore discards them")
            .next(next))
    }

    fn new_volume(&self) -> Result<StepRecord, Failure> {
        let (name, is_fenced) = (&self.request.name, self.request.confirm_fenced);

        let phase = VolumePhase::Restore { is_fenced };
        volumes::begin(name, self.manifest(), phase, self.state, self.view)
    }

    fn wait_for(&self, store: &BackedUpStore) -> StepRecord {
        databases::wait_step(&store.owner(&self.request.name), store.kind)
    }

    fn change(&self, store: &BackedUpStore, change: DatabaseCommand) -> Command {
        Command::Database { database: self.store_name(store), change }
    }

    fn settings(&self, store: &BackedUpStore) -> Vec<Command> {
        let settings = store.postgres.settings.clone();
        vec![self.change(store, DatabaseCommand::Configure { settings })]
    }

    /// A store that a restore creates gets the URL that it had in the backup.
    fn url(&self, role: rung_proto::Role, on: bool) -> Option<Command> {
        let command = Command::SetBareUrl { app: self.request.name.clone(), role, on };
        (self.state.format >= command.format()).then_some(command)
    }

    fn logins(&self, database: &str) -> Vec<Command> {
        let logins =
            self.prepared.databases.get(database).map_or(&self.prepared.logins, |it| &it.logins);
        logins
            .iter()
            .map(|(name, it)| super::database_roles::set_login(database, name, Some(it)))
            .collect()
    }

    fn creation(&self, store: &BackedUpStore) -> Result<Vec<Command>, Failure> {
        let (kind, role, owner) = (store.kind, store.kind.role(), store.owner(&self.request.name));
        let further = self.prepared.databases.get(&owner).and_then(|it| it.verifier.as_ref());
        let verifier = further.or(self.prepared.verifiers.get(&role)).cloned();
        let replicas = self.manifest().and_then(|manifest| match kind {
            _ if further.is_some() => {
                Some(manifest.linked_stores().find(|it| it.owner == owner)?.replicas())
            }
            StoreKind::Database | StoreKind::Postgres => manifest.db.map(|db| db.replicas),
            StoreKind::Queue => manifest.queues().map(|queue| queue.replicas),
            StoreKind::Files => manifest.local_bucket().map(|bucket| bucket.replicas),
            StoreKind::Redis => manifest.redis.map(|redis| redis.replicas),
            StoreKind::Volume => None,
        });
        let want = replicas.map_or(DEFAULT_COPIES, |replicas| replicas + 1);
        let mut commands = databases::create_commands(&owner, kind, want, verifier, self.state)?;
        let existing = self.state.databases.get(&self.store_name(store));
        let count = existing.map_or(store.replica_count, |it| it.replica_count);
        commands
            .extend(count.map(|_| self.change(store, DatabaseCommand::SetReplicaCount { count })));
        if existing.is_none() && kind == StoreKind::Redis {
            commands.extend(self.url(role, store.has_bare_url));
        }
        let locale = store.postgres.locale.map(|locale| DatabaseCommand::SetLocale { locale });
        commands.extend(locale.map(|change| self.change(store, change)));
        if let Some(major) = store.postgres.major {
            let change = DatabaseCommand::Upgrade(UpgradeCommand::SetMajor { major });
            commands.push(self.change(store, change));
        }
        if !store.postgres.settings.is_empty() {
            commands.extend(self.settings(store));
        }
        commands.extend(self.logins(&owner).into_iter().filter(|_| kind == StoreKind::Postgres));
        let expiry =
            store.postgres.expires_ms.map(|expires_ms| DatabaseCommand::SetExpiry { expires_ms });
        commands.extend(expiry.map(|change| self.change(store, change)));
        Ok(commands)
    }

    /// The steps after the data is back. The release command does not run: the data has been
    /// migrated for this release already.
    fn start(&self, saved: &AppRecord) -> Vec<StepRecord> {
        let (name, restored) = (&self.request.name, self.configuration(saved));
        let (current, paused) = (restored.current, restored.paused);
        let release = current.and_then(|number| restored.releases.get(&number)).cloned();
        let mut commands = vec![Command::Backup(BackupCommand::PutApp(Box::new(restored)))];
        if let Some((sealed, names)) = self.prepared.env.clone() {
            commands.push(Command::SetEnv { app: name.clone(), sealed, names });
        }
        for (role, verifier) in self.prepared.verifiers.clone() {
            if rules(role).credential == Some(Credential::App) {
                commands.push(Command::SetVerifier { app: name.clone(), role, verifier });
                if self.state.has_bare_url(name, role).is_none() {
                    commands.extend(self.url(role, saved.has_bare_cache_url));
                }
            }
        }
        commands.extend(self.logins(name));
        for (database, it) in &self.prepared.databases {
            let is_orphaned =
                self.state.database(database).is_some_and(|it| it.password.is_orphaned);
            let verifier = it.verifier.clone().filter(|_| is_orphaned);
            commands.extend(verifier.map(|it| super::attachments::set_verifier(database, it)));
            commands.extend(self.logins(database));
        }
        let orphaned = crate::queries::passwords::orphaned_roles(self.state, name);
        let mut verifiers = self.prepared.verifiers.clone();
        verifiers.retain(|role, _| orphaned.contains(role));
        if !verifiers.is_empty() {
            commands.push(Command::ReplaceVerifiers { app: name.clone(), verifiers });
        }
        if self.existing().is_some() {
            commands.push(Command::Purge(Purge::App(name.clone())));
        }
        let (Some(number), Some(release)) = (current, release) else {
            return vec![apply("restore its variables", commands)];
        };
        let paused = paused_processes(Some(&release.manifest)).filter(|_| paused);
        let note = paused.map(|it| format!(", with {it} paused")).unwrap_or_default();
        let mut steps = vec![apply(format!("start release {number}{note}"), commands)];
        for platform in crate::decisions::runs::platforms(self.state, self.view) {
            if release.layers(&platform).is_empty() {
                let what = format!("build for {platform}");
                steps.push(runs::step(what, name, number, RunKind::Build { platform }));
            }
        }
        let start_ms = apps::turnover_ms(&release.manifest);
        steps.extend(apps::roll_out(name, None, ("", Order::Forth), start_ms, self.state));
        steps
    }

    /// An app that has releases keeps them, and gets only the one that was current.
    fn configuration(&self, saved: &AppRecord) -> RestoredApp {
        let taken = super::customer_domains::Taken::of(&self.request.name, self.state);
        let mut restored = RestoredApp {
            name: self.request.name.clone(),
            releases: saved.releases.clone(),
            history: saved.history.clone(),
            last_release: saved.last_release,
            current: saved.current,
            web: saved.web,
            web_scale: saved.web_scale,
            workers: saved.workers.clone(),
            paused: true,
            maintenance: saved.maintenance,
            blocked: saved.blocked.iter().copied().collect(),
            domains: saved.domains.iter().filter(|it| taken.check(it).is_ok()).cloned().collect(),
        };
        // The app uses the stores that it used at the time of the backup.
        let stores = self.request.stores.iter().filter(|it| it.further.is_none());
        let stores = stores.map(|store| store.kind.role());
        let has_cache = saved.releases.values().any(|it| it.manifest.cache.is_some());
        let roles = Vec::from_iter(stores.chain(has_cache.then_some(rung_proto::Role::Cache)));
        for release in restored.releases.values_mut() {
            release.settle_legacy_stores(&saved.env_names, &roles);
            if self.state.format >= crate::state::store_variables::FIXED_FORMAT {
                release.implicit_stores.get_or_insert_with(|| roles.iter().copied().collect());
            }
        }
        let Some(existing) = self.existing().filter(|app| !app.releases.is_empty()) else {
            return restored;
        };
        // The app keeps the mode that it has when the restore ends.
        restored.maintenance = false;
        restored.blocked.clear();
        restored.domains.clear();
        restored.paused = existing.paused || self.request.name != self.request.original;
        for release in restored.releases.values_mut() {
            let same = existing.releases.values().filter(|it| it.digest == release.digest);
            let withdrawn = Vec::from_iter(same.flat_map(|it| it.withdrawn.iter().cloned()));
            release.withdrawn.extend(withdrawn);
        }
        let release = saved.current.and_then(|number| restored.releases.get(&number));
        let number = release.map(|release| {
            let same = existing.releases.iter().rev().find(|(_, own)| *own == release);
            same.map_or_else(|| existing.next_release(), |(number, _)| *number)
        });
        restored.releases = number.zip(release.cloned()).into_iter().collect();
        (restored.current, restored.last_release) = (number, existing.last_release);
        restored
    }
}

/// The engine and the locale of a store are fixed when it is created, and PostgreSQL cannot load
/// the dump of a newer version.
fn can_hold(existing: &DatabaseRecord, store: &BackedUpStore) -> bool {
    let versions = existing.postgres.major.zip(store.postgres.major);
    (existing.kind, existing.postgres.locale) == (store.kind, store.postgres.locale)
        && versions.is_none_or(|(existing, saved)| existing >= saved)
}
