//! The rule `process-down`, for web processes and workers.

use std::collections::BTreeMap;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_control_plane::decisions::instances::is_judged;
use rung_control_plane::state::{AppRecord, InstanceRecord};
use rung_control_plane::{State, View};

use super::{Breach, Verdict, Verdicts};

/// The additional time for instances that are starting and have not crashed repeatedly.
const START_DELAY_MS: u64 = 30_000;

type Instance<'a> = (&'a InstanceRecord, &'a InstanceStatus);

pub(crate) fn evaluate(state: &State, view: &View) -> Verdicts {
    let mut groups: BTreeMap<_, Vec<Instance<'_>>> = BTreeMap::new();
    for record in state.instances.values().filter(|record| view.is_up(record.node)) {
        let group = groups.entry((record.app.as_str(), record.process.as_deref())).or_default();
        group.extend(view.instance(record.node, record.id).map(|status| (record, status)));
    }
    let mut verdicts = Verdicts::new();
    for app in state.apps.values().filter(|app| app.current.is_some()) {
        let processes = app.workers.keys().map(|name| Some(name.as_str())).chain([None]);
        for worker in processes.filter(|worker| app.want(*worker) > 0) {
            let name = app.name.as_str();
            let subject = worker.map_or(name.to_owned(), |worker| format!("{name}/{worker}"));
            let instances = groups.remove(&(name, worker)).unwrap_or_default();
            verdicts.insert(subject, judge(app, worker, &instances, state));
        }
    }
    verdicts
}

fn judge(
    app: &AppRecord,
    worker: Option<&str>,
    instances: &[Instance<'_>],
    state: &State,
) -> Verdict {
    let name = match worker {
        Some(worker) => format!("the worker {worker} of {}", app.name),
        None => format!("the web process of {}", app.name),
    };
    let is_stable =
        |it: &InstanceStatus| it.state == InstanceState::Healthy && !it.is_crash_looping;
    let stable = instances.iter().filter(|(_, status)| is_stable(status));
    let home = app.home_of(worker);
    let stable = state.count_active(home, &Vec::from_iter(stable.map(|(record, _)| record.node)));
    let want = app.want(worker) as usize;
    // A deploy reports the failure of its own instances, and rolls back.
    let crashing = instances.iter().find(|(record, status)| {
        (status.is_crash_looping || status.state == InstanceState::Failed)
            && !record.drain
            && !is_judged(record, state)
    });
    // With `strategy = "replace"`, the next worker starts only after the last job has finished.
    let is_finishing =
        worker.is_some() && instances.iter().any(|(_, it)| it.state == InstanceState::Draining);
    let (summary, extra_delay_ms) = match crashing {
        Some((record, _)) if stable < want || state.is_away(record.node, home) => {
            let node = state.node_name(record.node);
            (format!("{name} keeps failing on {node} ({stable} of {want} healthy)"), 0)
        }
        _ if stable > 0 || is_finishing => return Verdict::Clear(format!("{name} is running")),
        _ => (format!("{name} has no healthy instance"), START_DELAY_MS),
    };
    let example = crashing.or(instances.first()).map(|(_, status)| *status);
    Verdict::Breached(Breach {
        summary,
        last_error: example.and_then(|it| it.problem.as_ref()?.lines().next()).map(str::to_owned),
        extra_delay_ms,
        app: Some(app.name.clone()),
        release: example.map(|status| status.release),
        ..Breach::default()
    })
}
