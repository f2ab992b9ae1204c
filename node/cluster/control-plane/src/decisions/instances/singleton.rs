//! Workers that must not run twice, such as schedulers.
//!
//! A worker is a *singleton* unless something shows that its instances share their work. The old
//! instance of a singleton gets SIGTERM before its successor starts. Unlike with
//! `strategy = "replace"`, the successor does not wait for a long job.

use std::collections::BTreeSet;

use rung_api::soft::InstanceState;
use rung_bundle::Manifest;
use rung_proto::{InstanceId, Role};

use crate::decisions::scheduler::processes::Group;
use crate::queries::view::View;
use crate::state::InstanceRecord;

/// How long a successor waits for the exit of the worker that it replaces.
const EXIT_TIMEOUT_MS: u64 = 10_000;

/// The workers that are observed to consume an AMQP queue.
pub(crate) fn consumers(view: &View) -> BTreeSet<InstanceId> {
    let queues = view.soft.values().flat_map(|soft| &soft.queues);
    queues.flat_map(|queue| &queue.consumed_by).copied().collect()
}

pub(crate) fn is_singleton(group: &Group, consumers: &BTreeSet<InstanceId>) -> bool {
    let (app, Some(name)) = (group.app, group.process) else { return false };
    let running = group.instances.iter().map(|it| it.release);
    let numbers = running.chain(app.current).chain(app.targets.values().copied());
    let mut releases = numbers.filter_map(|number| app.releases.get(&number));
    let may_overlap = app.workers.get(name).is_some_and(|worker| {
        worker.scale.map_or(worker.want, |scale| scale.max) > 1
            || worker.discovered.as_ref().is_some_and(|it| !it.names.is_empty())
    }) || releases.any(|release| allows_overlap(&release.manifest, name))
        || group.instances.iter().any(|it| consumers.contains(&it.id));
    !group.is_exclusive && !may_overlap
}

fn allows_overlap(manifest: &Manifest, name: &str) -> bool {
    let shares_work = manifest.workers.get(name).is_some_and(|worker| {
        worker.configured_queues(name).is_some()
            || worker.backlog.is_some()
            || worker.instances.max > 1
            || worker.has_strategy_key && worker.strategy.is_rolling()
    });
    // A Compose service with a domain or a dependent is a server, and requests would wait for it.
    let mut services = manifest.project.iter().flat_map(|project| &project.services);
    shares_work
        || services
            .any(|(own, it)| own == name && it.port.is_some() || it.depends_on.contains_key(name))
}

/// Whether a drained singleton may still be starting work.
pub(super) fn delays_successor(record: &InstanceRecord, view: &View) -> bool {
    let draining =
        view.instance(record.node, record.id).filter(|it| it.state == InstanceState::Draining);
    // A role that has crashed runs no processes, and would never report their exit.
    !view.is_broken(record.node, Role::Web)
        && draining.is_none_or(|it| view.now_ms.saturating_sub(it.since_ms) < EXIT_TIMEOUT_MS)
}

#[cfg(test)]
mod tests;
