//! Apps and their processes, as `ctl status` shows them.

use rung_api::soft::InstanceState;
use rung_api::{App, Finding, Instance, Range, Severity, Web, Workers};
use rung_control_plane::queries::backlogs;
use rung_control_plane::state::Scale;
use rung_control_plane::{State, View};
use rung_host::finding;
use rung_proto::NodeId;

pub fn app(name: &str, state: &State, view: &View) -> Option<App> {
    let record = state.apps.get(name)?;
    let manifest = record.manifest();
    let workers = record.workers.keys().filter(|it| !record.is_task(Some(it))).map(|worker| {
        let (instances, healthy) = instances(name, Some(worker), state, view);
        let queues: Vec<_> = match backlogs::report(name, worker, view) {
            Some((_, status)) => status.sample.queues.iter().map(|it| it.name.clone()).collect(),
            None => record.watched_queues(worker).into_iter().map(str::to_owned).collect(),
        };
        Workers {
            name: worker.clone(),
            queue: queues.first().cloned().unwrap_or_default(),
            queues,
            want: record.want(Some(worker)),
            healthy,
            range: record.scale(Some(worker)).map(range),
            instances,
        }
    });
    let (web, healthy) = instances(name, None, state, view);
    Some(App {
        name: name.to_owned(),
        release: record.current.unwrap_or(0),
        domain: manifest.and_then(|manifest| manifest.domains().next().cloned()),
        url: None,
        stopped: manifest.is_some_and(rung_bundle::Manifest::has_web)
            && record.want(None) == 0
            && record.scale(None).is_none(),
        maintenance: record.maintenance,
        home: record.home.clone(),
        blocked: record.blocked.iter().copied().collect(),
        private: state.service(name).is_some(),
        expires_ms: record.expires_ms,
        web: Web {
            want: record.want(None),
            healthy,
            range: record.scale(None).map(range),
            instances: web,
        },
        workers: workers.collect(),
        traffic: None,
    })
}

fn range(scale: Scale) -> Range {
    let Scale { min, max, target_wait_ms } = scale;
    Range { min, max, target_wait_ms }
}

/// The processes of a kind, and how many of them are healthy and not only kept warm.
fn instances(app: &str, process: Option<&str>, state: &State, view: &View) -> (Vec<Instance>, u32) {
    let mut instances = Vec::new();
    let mut healthy = Vec::new();
    for placed in state.processes_of(app, process) {
        let told = view.instance(placed.node, placed.id).filter(|_| view.is_up(placed.node));
        let shown = match told {
            Some(told) if told.state == InstanceState::Stopped => InstanceState::Draining,
            Some(told) => told.state,
            // Placed, and its node has not said anything of it, or is gone.
            None if view.is_up(placed.node) => InstanceState::Starting,
            None => InstanceState::Failed,
        };
        if shown == InstanceState::Healthy && !placed.drain {
            healthy.push(placed.node);
        }
        instances.push(Instance {
            id: placed.id,
            node: state.node_name(placed.node),
            release: placed.release,
            pid: told.and_then(|told| told.pid),
            port: told.and_then(|told| told.port),
            state: shown,
            restarts: told.map_or(0, |told| told.restarts),
            problem: told.and_then(|told| told.problem.clone()),
            usage: told.and_then(|told| told.usage),
        });
    }
    let home = state.apps.get(app).and_then(|app| app.home_of(process));
    (instances, state.count_active(home, &healthy) as u32)
}

/// Resource limits that instances have reached, or that their nodes cannot enforce.
pub fn limit_findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for placed in state.instances.values().filter(|placed| view.is_up(placed.node)) {
        let status = view.instance(placed.node, placed.id);
        let problem = status.and_then(|status| status.problem.as_deref()).unwrap_or_default();
        for (warning, exit) in rung_web::limit_warnings(problem) {
            let (app, node) = (&placed.app, state.node_name(placed.node));
            let message = format!("instance {} of {app} on {node}: {warning}", placed.id);
            let next = match warning.starts_with(rung_proto::run::RunResult::NODE_OUT_OF_MEMORY) {
                true => format!("make it use less memory, or add memory to {node}; see `ctl top`"),
                false => format!("compare `ctl app show {app}` with the limits in its rung.toml"),
            };
            let finding = finding(Severity::Warning, "limits", message, &next).quoting("; ", exit);
            findings.push(finding.of_app(app).on_node(&node));
        }
    }
    findings
}

/// Apps that do not serve, or would not after one loss.
pub fn warnings(state: &State, view: &View) -> Vec<String> {
    let mut warnings = rung_control_plane::decisions::scheduler::processes::shortages(state, view);
    for app in state.apps.values().filter(|app| !app.removing) {
        let healthy: Vec<NodeId> = state
            .processes_of(&app.name, None)
            .filter(|instance| view.is_healthy(instance.node, instance.id))
            .map(|instance| instance.node)
            .collect();
        let on_one = healthy.iter().all(|node| Some(node) == healthy.first());
        match healthy.len() {
            0 if app.web > 0 => warnings.push(format!("{} has no healthy instance", app.name)),
            1 => warnings.push(format!("{} has one instance: a single point of failure", app.name)),
            _ if on_one && !healthy.is_empty() => {
                warnings.push(format!("every instance of {} is on one node", app.name));
            }
            _ => {}
        }
    }
    warnings
}
