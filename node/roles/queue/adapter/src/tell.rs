//! What this node says of its queues to the others: who leads them, how long they are, and
//! which processes have jobs in hand.

use rung_proto::soft::QueueStatus;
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
        let queues: Vec<_> = led.iter().flat_map(|(app, status)| statuses(app, status)).collect();
        if (is_time && queues != self.queues) || is_urgent(&queues, &self.queues) {
            role.host.soft.update(|mine| mine.queues.clone_from(&queues));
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

fn statuses(app: &str, status: &BrokerStatus) -> impl Iterator<Item = QueueStatus> {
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
        ..QueueStatus::default()
    })
}

/// Whether there are other queues, another leader, or the first job after none: a worker may
/// have to be started for it.
fn is_urgent(now: &[QueueStatus], before: &[QueueStatus]) -> bool {
    let what = |queue: &QueueStatus| {
        (queue.app.clone(), queue.name.clone(), queue.since_ms, queue.ready > 0)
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
