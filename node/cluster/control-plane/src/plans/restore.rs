//! The plan of a restore: verify what replaces data, restore the stores, then start the app.

use std::collections::BTreeSet;

use rung_bundle::Manifest;
use rung_proto::api::Purge;
use rung_proto::run::RunKind;
use rung_proto::{Code, Failure, NodeId};

use super::apps::{self, Order};
use super::databases::{self, DEFAULT_COPIES, database_subject};
use super::{Prepared, STEP_MS, runs, volumes};
use crate::decisions::formats::waited_for;
use crate::queries::databases::{lost_nodes, postgres};
use crate::queries::view::View;
use crate::state::command::{BackupCommand, Command, DatabaseCommand};
use crate::state::database_upgrades::UpgradeCommand;
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::restore::{
    self, BackedUpStore, ForeignTarget, Restore, RestoreJob, RestoreTask, RestoredApp, StorePoint,
};
use crate::state::rules::{Credential, rules};
use crate::state::{AppRecord, DatabaseRecord, State, StoreKind, VolumePhase, formats, words};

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
    match planner.check()? {
        true => planner.replace(&mut operation)?,
        false => planner.create(&mut operation)?,
    }
    let restores = request.stores.iter().map(|store| {
        planner.job(format!("restore {}", planner.describe(store)), RestoreTask::Store, store)
    });
    operation.steps.extend(restores);
    if let Some(app) = &request.app {
        operation.steps.extend(planner.start(app));
    }
    if state.format >= restore::PARTIAL_FORMAT {
        let work = Work::RestoreComplete { missing: request.missing.clone() };
        operation.steps.push(StepRecord::new("check that nothing is missing", work, STEP_MS));
    }
    operation.result.extend(request.notes.iter().map(|note| format!("; {note}")));
    if operation.format() > state.format {
        return Err(formats::not_yet("a restore", &waited_for(state, view)));
    }
    Ok(operation)
}

/// The request for those stores that are lost, with the app as it is now.
fn only_lost(request: &Restore, state: &State, view: &View) -> Result<Restore, Failure> {
    let name = &request.name;
    let is_lost = |store: &BackedUpStore| match store.kind {
        StoreKind::Volume => state
            .volumes
            .get(name)
            .is_none_or(|it| crate::queries::volumes::outage(it, state, view).is_some()),
        kind => state
            .databases
            .get(&kind.name_for(name))
            .is_none_or(|it| lost_nodes(it, state, view).is_some()),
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
        store.kind.name_for(&self.request.name)
    }

    fn describe(&self, store: &BackedUpStore) -> String {
        let name = &self.request.name;
        match store.kind {
            StoreKind::Database | StoreKind::Postgres => format!("the database {name}"),
            StoreKind::Queue => format!("the queues of {name}"),
            StoreKind::Files => format!("the bucket of {name}"),
            StoreKind::Redis => format!("the Redis of {name}"),
            StoreKind::Volume => format!("the volume of {name}"),
        }
    }

    /// Returns whether the restore replaces something.
    fn check(&self) -> Result<bool, Failure> {
        let Self { request: Restore { name, accept_data_loss, .. }, state, view, .. } = self;
        rung_bundle::check_name(name).map_err(|why| Failure::new(Code::Usage, why))?;
        if self.existing().is_some_and(|app| app.removing) {
            return Err(Failure::new(Code::Precondition, format!("{name} is being removed"))
                .next("try again when the removal has finished"));
        }
        let is_replacing = state.has_app_or_store(name);
        if is_replacing && !accept_data_loss {
            return Err(Failure::new(Code::DataLoss, format!("{name} exists"))
                .because("a restore replaces its data, variables and current release")
                .next("add --accept-data-loss, or restore under an unused name with --as NAME"));
        }
        if self.request.app.is_none() && self.existing().is_some() {
            return Err(Failure::new(Code::Precondition, format!("{name} is an app"))
                .because("the backup has only a database of that name")
                .next("restore the database under an unused name with --as NAME"));
        }
        if let Some(manifest) = self.manifest() {
            apps::refuse_covered_domains(name, manifest, state)?;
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
            if state.format < crate::state::citus::FORMAT {
                return Err(formats::not_yet("sharded PostgreSQL", &waited_for(state, view)));
            }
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
        };
        self.step(name, task(point))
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
        Ok(())
    }

    /// Nothing changes before every backup is verified.
    fn replace(&self, operation: &mut NewOperation) -> Result<(), Failure> {
        let (name, stores, steps) =
            (&self.request.name, &self.request.stores, &mut operation.steps);
        for store in stores {
            let what = format!("verify the backup of {}", self.describe(store));
            steps.push(self.job(what, RestoreTask::Verify, store));
        }
        if let Some(app) = self.existing() {
            let stop = Command::Backup(BackupCommand::StopApp { app: name.clone() });
            steps.push(apply(format!("stop {name}"), vec![stop]));
            let gone = Work::AppGone { app: name.clone() };
            let budget_ms = STEP_MS.saturating_add(apps::drain_ms(app));
            steps.push(StepRecord::new(format!("wait for {name} to stop"), gone, budget_ms));
        }
        for store in stores {
            if store.kind == StoreKind::Volume {
                steps.push(self.new_volume()?);
                continue;
            }
            let (store_name, what) = (self.store_name(store), self.describe(store));
            let existing = self.state.databases.get(&store_name);
            let lost = existing.and_then(|it| lost_nodes(it, self.state, self.view));
            self.require_fence(&what, lost.as_deref().unwrap_or_default())?;
            match existing.filter(|existing| lost.is_none() && can_hold(existing, store)) {
                Some(same) if same.postgres.settings == store.postgres.settings => {}
                Some(_) => steps.push(apply(format!("configure {what}"), self.settings(store))),
                None => {
                    steps.extend(
                        existing.into_iter().flat_map(|it| databases::removal_steps(&it.name)),
                    );
                    steps.push(apply(format!("create {what}"), self.creation(store)?));
                    if existing.is_some_and(|it| it.archive.is_some()) {
                        let warning = format!(
                            "warning: {what} has no archive until `ctl db archive` sets one"
                        );
                        steps.push(apply(warning, Vec::new()));
                    }
                }
            }
            steps.push(self.wait_for(store));
        }
        Ok(())
    }

    /// Refuses to replace a store whose replicas may still be serving behind a partition.
    fn require_fence(&self, what: &str, nodes: &[NodeId]) -> Result<(), Failure> {
        let known = nodes.iter().filter_map(|node| self.state.nodes.get(node));
        let down: BTreeSet<&str> =
            known.filter(|it| !self.view.is_up(it.id)).map(|it| &*it.name).collect();
        if down.is_empty() || self.request.confirm_fenced {
            return Ok(());
        }
        let down = Vec::from_iter(down).join(", ");
        Err(Failure::new(Code::DataLoss, format!("{what} has replicas on unreachable nodes: {down}"))
            .because("they may have writes that no backup has, and the restore discards them")
            .next("start those nodes; if they are lost, shut them down or isolate them, and add --confirm-fenced"))
    }

    fn new_volume(&self) -> Result<StepRecord, Failure> {
        let (name, is_fenced) = (&self.request.name, self.request.confirm_fenced);
        if !is_fenced {
            crate::queries::volumes::require_fence(name, self.state, self.view)?;
        }
        let phase = VolumePhase::Restore { is_fenced };
        volumes::begin(name, self.manifest(), phase, self.state, self.view)
    }

    fn wait_for(&self, store: &BackedUpStore) -> StepRecord {
        let serves = Work::DatabaseServes { database: self.store_name(store) };
        StepRecord::new(format!("wait for {}", self.describe(store)), serves, STEP_MS)
    }

    fn change(&self, store: &BackedUpStore, change: DatabaseCommand) -> Command {
        Command::Database { database: self.store_name(store), change }
    }

    fn settings(&self, store: &BackedUpStore) -> Vec<Command> {
        let settings = store.postgres.settings.clone();
        vec![self.change(store, DatabaseCommand::Configure { settings })]
    }

    fn creation(&self, store: &BackedUpStore) -> Result<Vec<Command>, Failure> {
        let (kind, role) = (store.kind, store.kind.role());
        let verifier = self.prepared.verifiers.get(&role).cloned();
        let verifier =
            verifier.ok_or_else(|| Failure::new(Code::Internal, "a password was not prepared"))?;
        let replicas = self.manifest().and_then(|manifest| match kind {
            StoreKind::Database | StoreKind::Postgres => manifest.db.map(|db| db.replicas),
            StoreKind::Queue => manifest.queues().map(|queue| queue.replicas),
            StoreKind::Files => manifest.local_bucket().map(|bucket| bucket.replicas),
            StoreKind::Redis => manifest.redis.map(|redis| redis.replicas),
            StoreKind::Volume => None,
        });
        let want = replicas.map_or(DEFAULT_COPIES, |replicas| replicas + 1);
        let mut commands = Vec::new();
        if self.state.role(role).want < want {
            commands.push(Command::SetRoleWant { role, want });
        }
        commands.push(self.change(store, DatabaseCommand::Create { verifier, kind }));
        let count =
            self.state.databases.get(&self.store_name(store)).and_then(|it| it.replica_count);
        commands
            .extend(count.map(|_| self.change(store, DatabaseCommand::SetReplicaCount { count })));
        let locale = store.postgres.locale.map(|locale| DatabaseCommand::SetLocale { locale });
        commands.extend(locale.map(|change| self.change(store, change)));
        if let Some(major) = store.postgres.major {
            let change = DatabaseCommand::Upgrade(UpgradeCommand::SetMajor { major });
            commands.push(self.change(store, change));
        }
        if !store.postgres.settings.is_empty() {
            commands.extend(self.settings(store));
        }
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
            }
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
        let note = if paused { ", with workers and cron jobs paused" } else { "" };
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
        };
        let Some(existing) = self.existing().filter(|app| !app.releases.is_empty()) else {
            return restored;
        };
        // The app keeps the mode that it has when the restore ends.
        restored.maintenance = false;
        restored.blocked.clear();
        restored.paused = existing.paused || self.request.name != self.request.original;
        let release = saved.current.and_then(|number| saved.releases.get(&number));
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
