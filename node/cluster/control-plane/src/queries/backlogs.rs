//! The backlogs in Redis and SQL that nodes report, and the workers whose jobs cannot be counted.

use std::collections::BTreeMap;

use rung_api::backlog::{Backlog, BacklogStatus, Sample};
use rung_api::soft::QueueStatus;
use rung_api::{Finding, Severity};
use rung_proto::NodeId;

use super::view::View;
use crate::state::{AppRecord, State, StoreKind};

/// Where the autoscaler finds a worker's jobs.
#[derive(Debug)]
pub(crate) enum Source<'a> {
    Amqp,
    /// The worker has no `backlog`, and nothing shows that it uses AMQP.
    Undeclared,
    /// No live node has measured the backlog of the current release.
    Unreported,
    Failing(&'a str),
    Measured(NodeId, &'a Sample),
}

impl<'a> Source<'a> {
    pub fn of(app: &AppRecord, worker: &str, view: &'a View) -> Self {
        if declared(app, worker).is_none() {
            return if uses_amqp(app, worker, view) { Self::Amqp } else { Self::Undeclared };
        }
        match report(&app.name, worker, view).filter(|(_, it)| Some(it.release) == app.current) {
            None => Self::Unreported,
            Some((_, BacklogStatus { error: Some(error), .. })) => Self::Failing(error),
            Some((node, status)) => Self::Measured(node, &status.sample),
        }
    }

    /// Why the worker must not scale to zero, as a clause.
    pub fn limitation(&self, app: &AppRecord, worker: &str) -> Option<String> {
        Some(match self {
            Self::Amqp => return None,
            Self::Undeclared => format!(
                "no AMQP queue named {} exists yet; if its jobs are in Redis or SQL, set `backlog` \
                 in [worker.{worker}]",
                app.watched_queues(worker).join(" or ")
            ),
            Self::Unreported => "no primary of its store has reported the backlog".to_owned(),
            Self::Failing(error) => (*error).to_owned(),
            Self::Measured(_, sample) if !sample.counts_running => {
                "its backlog does not count running jobs".to_owned()
            }
            Self::Measured(_, sample) if !sample.counts_delayed => {
                "its backlog does not count delayed jobs; set `scheduled`".to_owned()
            }
            Self::Measured(_, sample) => {
                format!("the queue {} does not exist yet", sample.missing.first()?)
            }
        })
    }

    /// Why the worker does not use its whole autoscaling range.
    pub fn warning(&self, app: &AppRecord, worker: &str) -> Option<String> {
        let scale = app.scale(Some(worker)).filter(|_| !app.is_held(Some(worker)))?;
        let effect = match self {
            Self::Undeclared if expects_amqp(app, worker) => return None,
            Self::Measured(..) if scale.min > 0 => return None,
            Self::Measured(..) => "does not scale to zero",
            _ => "is held at one or more workers instead of autoscaling",
        };
        Some(format!("{}/{worker} {effect}, because {}", app.name, self.limitation(app, worker)?))
    }
}

/// A worker's `backlog` in the current release.
pub fn declared<'a>(app: &'a AppRecord, worker: &str) -> Option<&'a Backlog> {
    app.manifest()?.workers.get(worker)?.backlog.as_ref()
}

/// The report of the live node that began to measure last.
pub fn report<'a>(app: &str, worker: &str, view: &'a View) -> Option<(NodeId, &'a BacklogStatus)> {
    let own = reports(view).filter(|(_, it)| it.app == app && it.worker == worker);
    own.max_by_key(|(_, status)| status.since_ms)
}

fn reports(view: &View) -> impl Iterator<Item = (NodeId, &BacklogStatus)> {
    let up = view.soft.iter().filter(|(node, _)| view.is_up(**node));
    up.flat_map(|(node, soft)| soft.backlogs.iter().map(move |status| (*node, status)))
}

/// Every measured queue once, even if several workers consume it or several nodes report it.
pub fn queues(view: &View) -> Vec<(NodeId, &BacklogStatus, &QueueStatus)> {
    let mut all: Vec<_> = reports(view).collect();
    all.sort_by_key(|(_, status)| status.since_ms);
    let mut by_name = BTreeMap::new();
    for (node, status) in all {
        for queue in &status.sample.queues {
            by_name.insert((&queue.app, &queue.name), (node, status, queue));
        }
    }
    by_name.into_values().collect()
}

/// A `queue` that no client has declared yet is taken for AMQP if it cannot be anywhere else.
fn uses_amqp(app: &AppRecord, worker: &str, view: &View) -> bool {
    let has_other_store = app
        .manifest()
        .is_some_and(|it| it.redis.is_some() || it.db.is_some() || it.cache.is_some());
    let discovered = app.workers.get(worker).and_then(|record| record.discovered.as_ref());
    let is_known = match app.configured_queues(worker) {
        Some(names) => !has_other_store || names.iter().any(|name| name.contains(['*', '?'])),
        None => discovered.is_some_and(|queues| !queues.names.is_empty()),
    };
    let watched = app.watched_queues(worker);
    let mut queues = view.soft.values().flat_map(|soft| &soft.queues);
    is_known || queues.any(|it| it.app == app.name && watched.contains(&it.name.as_str()))
}

/// Whether discovery is still running, in an app that suggests no other place for jobs.
fn expects_amqp(app: &AppRecord, worker: &str) -> bool {
    app.configured_queues(worker).is_none()
        && app.workers.get(worker).is_some_and(|record| record.discovered.is_none())
        && app
            .manifest()
            .is_some_and(|it| it.redis.is_none() && (it.queue.is_some() || it.db.is_none()))
}

/// The backlogs of current releases that cannot be measured, with the errors.
pub fn failures<'a>(state: &State, view: &'a View) -> Vec<(&'a BacklogStatus, &'a str)> {
    let apps = state.apps.values().filter(|app| !app.removing);
    let workers = apps.flat_map(|app| app.workers.keys().map(move |worker| (app, worker)));
    let failures = workers.filter_map(|(app, worker)| {
        let (_, status) = report(&app.name, worker, view)?;
        Some((status, status.failure().filter(|_| Some(status.release) == app.current)?))
    });
    failures.collect()
}

/// The backlogs that fail, and the autoscaled workers whose source is missing.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let (mut findings, failures) = (Vec::new(), failures(state, view));
    for app in state.apps.values().filter(|app| !app.removing && app.current.is_some()) {
        let broker = state.databases.get(&StoreKind::Queue.name_for(&app.name));
        let broker = broker.and_then(|store| store.shards.get(&0));
        let is_broker_down = broker.is_some_and(|shard| view.primary(shard.group).is_none());
        for worker in app.workers.keys() {
            let message = match Source::of(app, worker, view) {
                Source::Measured(_, sample) if sample.missing.is_empty() => None,
                Source::Undeclared if is_broker_down => None,
                source => source.warning(app, worker),
            };
            let failure =
                failures.iter().find(|(it, _)| it.app == app.name && it.worker == *worker);
            let unmeasured = failure.map(|(_, error)| {
                format!("the jobs of {}/{worker} are not counted, because {error}", app.name)
            });
            let Some(message) = message.or(unmeasured) else { continue };
            let next = format!("check `backlog` and `queue` in [worker.{worker}] of rung.toml");
            let finding = Finding::new(Severity::Warning, "backlog", message, &next);
            findings.push(finding.of_app(&app.name).failing_if(failure.is_some()));
        }
    }
    findings
}
