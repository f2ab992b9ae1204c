//! The actor that derives this node's instances from the control state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_control_plane::command::Environment;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_web::InstanceSpec;

use crate::WebRole;

/// How soon missing variables are requested again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

enum ReconcilerMessage {
    /// The control state has changed, or a retry is due.
    Reconcile,
}

struct Reconciler {
    role: Arc<WebRole>,
    retry: Timer,
}

pub fn spec(role: Arc<WebRole>) -> ChildSpec {
    ChildSpec::actor("web", move |cx| {
        cx.watch(role.host.control.watch_state(), || ReconcilerMessage::Reconcile);
        cx.notify(ReconcilerMessage::Reconcile);
        Reconciler { role: Arc::clone(&role), retry: cx.timer(|| ReconcilerMessage::Reconcile) }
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
        self.role.web.reconcile(self.instances(&state).await);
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
        for record in state.instances.values().filter(|record| record.node == host.id) {
            let Some(app) = state.apps.get(&record.app) else { continue };
            let Some(release) = app.releases.get(&record.release) else { continue };
            // Only a new instance needs variables: a listed one keeps its first specification.
            let mut env = Environment::new();
            if !record.drain && !web.is_listed(record.id) {
                // A rollback makes an older version current again. So an instance starts with
                // its own version of the variables or not at all, and the leader replaces it.
                if record.env_version != app.env_version {
                    continue;
                }
                let environment = match environments.entry(&record.app) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        new.insert(host.app_environment(state, &record.app).await.ok())
                    }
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
                manifest: release.manifest.clone(),
                process: record.process.clone(),
                env,
                drain: record.drain,
                retiring: record.retiring,
            });
        }
        specs
    }
}
