//! Queue discovery for autoscaled workers without a `queue` setting.
//!
//! A worker's command can name its queues anywhere, and may be the only program that declares
//! them. So each release and each set of variables runs one instance, and the queues that it
//! consumes are stored in the control state, where they outlive the instance and the leader.

use std::collections::BTreeSet;

use super::queues::Report;
use crate::queries::backlogs;
use crate::queries::view::View;
use crate::state::operation::app_subject;
use crate::state::{AppRecord, DiscoveredQueues, InstanceRecord, State};

/// Maximum number of queue names that are stored for one worker.
pub(super) const MAX_DISCOVERED_QUEUES: usize = 256;

/// What discovery needs from the autoscaler in this pass.
#[derive(Debug, PartialEq)]
pub(super) enum Discovery {
    /// Nothing.
    Idle,
    /// One instance must run until it consumes a queue.
    Waiting,
    /// These queues must be stored. None means that the worker consumed none in time.
    Found(DiscoveredQueues),
    /// One instance must stay, because not every queue that should wake it could be stored.
    Full,
}

/// Compares the stored queues of a worker with those that it consumes now. An instance has
/// `window_ms` or the app's `start_timeout`, whichever is longer, to consume its first queue.
pub(super) fn discover(
    app: &AppRecord,
    worker: &str,
    window_ms: u64,
    state: &State,
    view: &View,
) -> Discovery {
    let (Some(release), Some(manifest)) = (app.current, app.manifest()) else {
        return Discovery::Idle;
    };
    let is_declared =
        app.configured_queues(worker).is_some() || backlogs::declared(app, worker).is_some();
    if is_declared || is_rolling_out(app, state) {
        return Discovery::Idle;
    }
    let version = (release, app.env_version);
    let is_current = |it: &&InstanceRecord| (it.release, it.env_version) == version;
    let instances = || state.processes_of(&app.name, Some(worker)).filter(is_current);
    let ids: BTreeSet<_> = instances().map(|instance| instance.id).collect();
    let queues = Report::of(&app.name, view).map(|report| report.queues).unwrap_or_default();
    let stored = app.workers.get(worker).and_then(|record| record.discovered.as_ref());
    let stored = stored.filter(|it| (it.release, it.env_version) == version).map(|it| &it.names);
    let new: Vec<&String> = queues
        .iter()
        .filter(|queue| !queue.temporary && queue.consumed_by.iter().any(|id| ids.contains(id)))
        .map(|queue| &queue.name)
        .filter(|name| stored.is_none_or(|stored| !stored.contains(*name)))
        .collect();
    let mut names = stored.cloned().unwrap_or_default();
    if names.len() + new.len() >= MAX_DISCOVERED_QUEUES && !queues.is_empty() {
        let existing: BTreeSet<&String> = queues.iter().map(|queue| &queue.name).collect();
        names.retain(|name| existing.contains(name));
    }
    let free = MAX_DISCOVERED_QUEUES.saturating_sub(names.len());
    names.extend(new.into_iter().take(free).cloned());
    let start_ms = u64::try_from(manifest.web.start_timeout().as_millis()).unwrap_or(u64::MAX);
    let has_timed_out =
        instances().any(|it| view.now_ms.saturating_sub(it.placed_ms) > window_ms.max(start_ms));
    match stored {
        // The instance from the probation is about to stop, so it may not show every queue.
        None if app.want(Some(worker)) == 0 => Discovery::Waiting,
        None if names.is_empty() && !has_timed_out => Discovery::Waiting,
        Some(stored) if *stored == names && names.len() >= MAX_DISCOVERED_QUEUES => Discovery::Full,
        Some(stored) if *stored == names => Discovery::Idle,
        _ => Discovery::Found(DiscoveredQueues { release, env_version: app.env_version, names }),
    }
}

/// Until an operation on the app ends, the release and the variables that will stay are unknown.
fn is_rolling_out(app: &AppRecord, state: &State) -> bool {
    let subject = app_subject(&app.name);
    state.operations.values().any(|it| !it.state.is_finished() && it.subjects.contains(&subject))
}
