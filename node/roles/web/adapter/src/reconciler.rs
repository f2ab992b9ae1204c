//! The actor that derives this node's instances from the control state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_control_plane::State;
use rung_control_plane::decisions::instances::is_exclusive;
use rung_control_plane::state::command::Environment;
use rung_proto::Digest;
use rung_proto::run::RunKind;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_web::{BuildContext, InstanceSpec, RunSpec};

use crate::WebRole;
use crate::service_filters::ServiceFilters;

/// How soon missing variables are requested again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the workers of a starting node wait for the current control state. Without a quorum,
/// they then start from the cached one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Releases from this format on have passed the present health check in their deploy.
const HEALTH_FORMAT: u32 = 20;

enum ReconcilerMessage {
    /// The control state has changed, or a retry is due.
    Reconcile,
}

struct Reconciler {
    role: Arc<WebRole>,
    retry: Timer,
    filters: ServiceFilters,
    started: Instant,
}

pub fn spec(role: Arc<WebRole>) -> ChildSpec {
    ChildSpec::actor("web", move |cx| {
        cx.watch(role.host.control.watch_state(), || ReconcilerMessage::Reconcile);
        cx.notify(ReconcilerMessage::Reconcile);
        Reconciler {
            role: Arc::clone(&role),
            filters: ServiceFilters::default(),
            started: Instant::now(),
            retry: cx.timer(|| ReconcilerMessage::Reconcile),
        }
    })
}

impl Actor for Reconciler {
    type Message = ReconcilerMessage;
    const INTERRUPTIBLE: bool = true;

    async fn handle(
        &mut self,
        ReconcilerMessage::Reconcile: ReconcilerMessage,
        _: &Context<ReconcilerMessage>,
    ) -> TaskResult {
        self.retry.cancel();
        let state = self.role.host.control.state();
        let mut specs = self.instances(&state).await;
        specs.extend(self.runs(&state).await);
        if state.index > 0 {
            self.role.web.retain(retained(&state, &self.role.platform));
        }
        if !self.filters.update(&self.role, &state, &specs).await {
            self.retry.set(RETRY_DELAY);
        }
        self.role
            .web
            .set_inheritances(crate::predecessors::inheritances(&state, self.role.host.id));
        self.role.web.reconcile(specs.into_iter().map(crate::projects::specialize).collect());
        // Only now: the leader counts a drained instance as gone if the node has applied the
        // drain and does not list the instance.
        self.role.host.soft.update(|mine| {
            mine.applied_index = state.index;
            self.role.tell_instances(mine);
        });
        Ok(())
    }
}

impl Reconciler {
    /// The instances to run. New ones whose variables are unavailable wait for a retry.
    async fn instances(&self, state: &State) -> Vec<InstanceSpec> {
        let (host, web) = (&self.role.host, &self.role.web);
        let (mut specs, mut environments) = (Vec::new(), BTreeMap::new());
        // A state that predates this start may list a scheduler that has moved to another node.
        let may_be_stale = self.started.elapsed() < CATCH_UP_TIMEOUT
            && state.nodes.get(&host.id).is_none_or(|it| it.incarnation < host.incarnation);
        for record in state.instances.values().filter(|record| record.node == host.id) {
            let Some(app) = state.apps.get(&record.app) else { continue };
            let Some(release) = app.releases.get(&record.release) else { continue };
            // Only a new instance needs variables: a listed one keeps its first specification.
            let mut env = Environment::new();
            if !record.drain && !web.is_listed(record.id) {
                if may_be_stale && record.process.is_some()
                    || release.manifest.mounts_volume(record.process.as_deref())
                        && !self.role.volumes.may_start(state, &app.name)
                {
                    self.retry.set(RETRY_DELAY);
                    continue;
                }
                // A rollback makes an older version current again. So an instance starts with
                // its own version of the variables or not at all, and the leader replaces it.
                if record.env_version != app.env_version_of(record.release) {
                    continue;
                }
                let environment = match environments.entry((&record.app, record.release)) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(
                        host.app_environment(state, &record.app, record.release).await.ok(),
                    ),
                };
                let Some(environment) = environment else {
                    self.retry.set(RETRY_DELAY);
                    continue;
                };
                env = environment.for_process(record.id);
            }
            specs.push(InstanceSpec {
                id: record.id,
                app: record.app.clone(),
                release: record.release,
                digest: release.digest,
                layers: release.layers(&self.role.platform),
                manifest: release.manifest.clone(),
                // A broken home page stops a deploy, but never a restart or a rollback.
                checks_home_page: app.current < Some(record.release)
                    && release.manifest.release.as_ref().is_some_and(|it| it.check == Some(true)),
                has_legacy_check: release.format < Some(HEALTH_FORMAT),
                is_first_release: app.current.is_none(),
                is_replacement: app.current.is_some_and(|current| current < record.release)
                    && is_exclusive(app, record.process.as_deref(), std::iter::empty()),
                requires_sandbox: state.requires_sandbox(&record.app),
                process: record.process.clone(),
                env,
                drain: record.drain,
                retiring: record.retiring,
                run: None,
                volume: self.role.volumes.usable(state, &record.app),
                service: None,
            });
        }
        specs
    }

    /// The runs to prepare or execute. One that an earlier incarnation has started is lost.
    async fn runs(&self, state: &State) -> Vec<InstanceSpec> {
        let (host, web, mut specs) = (&self.role.host, &self.role.web, Vec::new());
        for run in state.active_runs().filter(|run| run.node == Some(host.id)) {
            if run.start.is_some_and(|start| start.incarnation != host.incarnation) {
                continue;
            }
            let release = state.apps.get(&run.app).and_then(|app| app.releases.get(&run.release));
            let Some(release) = release else { continue };
            let mut env = Environment::new();
            if !run.is_canceled && !web.is_listed(run.id) {
                let needs_volume = release.manifest.run_mounts_volume(&run.kind);
                if needs_volume && !self.role.volumes.may_start(state, &run.app) {
                    self.retry.set(RETRY_DELAY);
                    continue;
                }
                let Ok(environment) = host.app_environment(state, &run.app, run.release).await
                else {
                    self.retry.set(RETRY_DELAY);
                    continue;
                };
                env = environment.for_process(run.id);
            }
            let current = state.apps.get(&run.app).and_then(|app| app.releases.get(&app.current?));
            let built = current
                .and_then(|it| it.builds.get(&self.role.platform).or(it.builds.values().next()));
            let previous = built.map(|it| it.layers.clone()).unwrap_or_default();
            let current = current.map(|release| release.layers(&self.role.platform));
            let build = BuildContext { current, previous };
            let mut manifest = release.manifest.clone();
            if let RunKind::Cron { name } = &run.kind
                && let Some(job) = manifest.cron.get_mut(name)
            {
                // The default depends on the job's earlier runs.
                job.task.limits.timeout_ms = state.run_timeout_ms(run);
            }
            specs.push(InstanceSpec {
                id: run.id,
                app: run.app.clone(),
                release: run.release,
                digest: release.digest,
                layers: match run.kind {
                    RunKind::Build { .. } => vec![release.digest],
                    _ => release.layers(&self.role.platform),
                },
                manifest,
                checks_home_page: false,
                has_legacy_check: false,
                is_first_release: false,
                is_replacement: false,
                requires_sandbox: state.requires_sandbox(&run.app),
                process: None,
                env,
                drain: run.is_canceled,
                retiring: false,
                run: Some(RunSpec {
                    kind: run.kind.clone(),
                    is_started: run.start.is_some(),
                    build,
                }),
                volume: self.role.volumes.usable(state, &run.app),
                service: None,
            });
        }
        specs
    }
}

/// Each app with the layers of its current and its newest release. A run has usually unpacked what
/// the next run or the rollout needs.
fn retained(state: &State, platform: &str) -> BTreeMap<String, Vec<Digest>> {
    let apps = state.apps.values().map(|app| {
        let current = app.current.and_then(|current| app.releases.get(&current));
        let releases = current.into_iter().chain(app.releases.values().next_back());
        (app.name.clone(), releases.flat_map(|release| release.layers(platform)).collect())
    });
    apps.collect()
}
