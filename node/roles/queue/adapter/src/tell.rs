//! What this node says of its queues to the others: who leads them, how long they are, and
//! which processes have jobs in hand.

use std::collections::BTreeSet;

use rung_api::soft::QueueStatus;
use rung_control_plane::State;
use rung_host::cluster::soft_state::Urgency;
use rung_proto::InstanceId;
use rung_queue::{BrokerStatus, QueueFigures};

use crate::QueueRole;

/// What was last said.
#[derive(Default)]
pub struct Told {
    queues: Vec<QueueStatus>,
}

impl Told {
    /// Says how the queues are: what somebody waits for at once, figures when it is time.
    pub fn tell(&mut self, role: &QueueRole, is_time: bool) {
        let led = role.brokers.led();
        let state = role.host.control.state();
        let queues: Vec<_> =
            led.iter().flat_map(|(app, status)| statuses(app, status, &state)).collect();
        let is_urgent = is_urgent(&queues, &self.queues);
        if (is_time && queues != self.queues) || is_urgent {
            let is_awaited = is_urgent || led.iter().any(|(app, _)| is_autoscaled(app, &state));
            let urgency = if is_awaited { Urgency::Immediate } else { Urgency::Batched };
            role.host.soft.report(urgency, |mine| mine.queues.clone_from(&queues));
            self.queues = queues;
        }
        if is_time && let Some(server) = role.port.server() {
            let mut held = server.held_by_instance();
            role.host.soft.update(|mine| {
                for instance in &mut mine.instances {
                    let jobs = held.remove(&instance.id).unwrap_or(0);
                    instance.held = u32::try_from(jobs).unwrap_or(u32::MAX);
                }
            });
            // They have ended, and are forgotten.
            held.into_keys().for_each(|process| server.release(process));
        }
    }
}

fn is_autoscaled(app: &str, state: &State) -> bool {
    state.apps.get(app).is_some_and(|app| {
        let mut workers = app.manifest().into_iter().flat_map(|it| it.workers.keys());
        workers.any(|worker| app.scale(Some(worker)).is_some())
    })
}

fn statuses(app: &str, status: &BrokerStatus, state: &State) -> impl Iterator<Item = QueueStatus> {
    let since_ms = u64::try_from(status.since).unwrap_or(0);
    status.queues.iter().map(move |queue: &QueueFigures| QueueStatus {
        app: app.to_owned(),
        name: queue.name.clone(),
        ready: queue.ready,
        unacked: queue.unacked,
        consumers: u32::try_from(queue.consumers).unwrap_or(u32::MAX),
        oldest_ms: queue.oldest_ms().unwrap_or(0),
        published: queue.published,
        finished: queue.finished,
        since_ms,
        scheduled: queue.scheduled,
        next_is_scheduled: queue.next_is_scheduled,
        temporary: queue.temporary,
        transient: !queue.durable,
        consumed_by: distinct_workers(queue, state),
    })
}

/// Picks one consumer for each worker, release and set of variables. Queue discovery needs no
/// more, and every node receives this.
fn distinct_workers(queue: &QueueFigures, state: &State) -> Vec<InstanceId> {
    let mut seen = BTreeSet::new();
    let records = queue.consumed_by.iter().filter_map(|id| state.instances.get(id));
    let workers = records.filter(|it| it.process.is_some() && !queue.temporary);
    let distinct = workers.filter(|it| seen.insert((&it.process, it.release, it.env_version)));
    distinct.map(|it| it.id).collect()
}

/// Whether there are other queues, another leader, or the first job after none: a worker may
/// have to be started for it.
fn is_urgent(now: &[QueueStatus], before: &[QueueStatus]) -> bool {
    let what = |queue: &QueueStatus| {
        let lacks_worker = queue.ready > 0 && queue.consumers == 0;
        (queue.app.clone(), queue.name.clone(), queue.since_ms, lacks_worker)
    };
    !now.iter().map(what).eq(before.iter().map(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_job_of_an_empty_queue_is_told_at_once_and_the_second_is_not() {
        let with = |ready| vec![QueueStatus { ready, ..QueueStatus::default() }];
        assert!(is_urgent(&with(1), &with(0)));
        assert!(is_urgent(&with(0), &with(1)));
        assert!(!is_urgent(&with(2), &with(1)));
        assert!(is_urgent(&with(0), &[]));
    }
}
