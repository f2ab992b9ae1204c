//! The brokers of this node as the rest of the role sees them, and the threads that they run on.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_amqp::Directory;
use rung_net::{PoolConfig, WorkerPool};
use rung_proto::{Code, Failure};
use rung_queue::{BrokerStatus, QueueFigures};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The share of the node's soft state for queue figures. The whole state must fit into one mesh
/// frame of 4 MiB, or other nodes stop learning about this node's instances.
const MAX_FIGURES_BYTES: usize = 2 << 20;
/// The encoded size of one queue's figures, without names.
const FIGURES_BYTES: usize = 200;

/// See the [module](self).
pub struct Brokers {
    /// Separate from the core runtime, so that a busy broker does not delay consensus.
    pool: WorkerPool,
    /// Published by [`crate::broker_set`].
    directory: watch::Sender<Arc<Directory>>,
}

/// The app whose queues are in a store.
pub fn app_of(store: &str) -> &str {
    store.split_once('/').map_or(store, |(_, app)| app)
}

impl Brokers {
    /// Starts `threads` threads; 0 means one per CPU.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn new(threads: usize) -> Result<Self, Failure> {
        let config = PoolConfig { role: "broker", threads, max_blocking_threads: 1 };
        let pool = WorkerPool::start(config).map_err(|error| {
            Failure::new(Code::Internal, "cannot start a thread for the queues").because(error)
        })?;
        Ok(Self { pool, directory: watch::Sender::default() })
    }

    /// The index and runtime of the thread with the fewest brokers, given each broker's index.
    pub fn least_used_thread(&self, used: &[usize]) -> (usize, &Handle) {
        let brokers = |thread: usize| used.iter().filter(|it| **it == thread).count();
        let least = self.pool.runtimes().enumerate().min_by_key(|(thread, _)| brokers(*thread));
        least.unwrap_or((0, self.pool.first()))
    }

    pub fn publish(&self, directory: Directory) {
        self.directory.send_replace(Arc::new(directory));
    }

    /// Where the queues of all apps are.
    pub fn directory(&self) -> watch::Receiver<Arc<Directory>> {
        self.directory.subscribe()
    }

    /// How the queues of each app are that are led here.
    pub fn led(&self) -> BTreeMap<String, BrokerStatus> {
        let directory = self.directory.borrow().clone();
        let all = directory.queues.iter().filter_map(|(app, place)| {
            let status = place.local.as_ref()?.status().borrow().clone();
            Some((app.clone(), status))
        });
        let mut led = all.filter(|(_, status)| status.leads).collect();
        limit_figures(&mut led, MAX_FIGURES_BYTES);
        led
    }

    /// The apps that cannot publish, and why.
    pub fn blocked(&self) -> Vec<(String, String)> {
        let led = self.led().into_iter();
        led.filter_map(|(app, status)| Some((app, status.blocked?))).collect()
    }
}

/// Drops queues until their figures fit. Queues with jobs are kept first, then those with
/// consumers, and the apps take turns so that one cannot displace the others.
fn limit_figures(led: &mut BTreeMap<String, BrokerStatus>, max_bytes: usize) {
    let size = |app: &str, queue: &QueueFigures| FIGURES_BYTES + app.len() + queue.name.len();
    let sizes = led.iter().flat_map(|(app, it)| it.queues.iter().map(|queue| size(app, queue)));
    if sizes.sum::<usize>() <= max_bytes {
        return;
    }
    let mut turns = Vec::new();
    for (app, status) in led.iter_mut() {
        status.queues.sort_by_key(|it| (it.ready + it.unacked == 0, it.consumers == 0));
        turns.extend(status.queues.iter().map(|queue| size(app, queue)).enumerate());
    }
    turns.sort_unstable();
    let mut total = 0;
    let overflow = turns.into_iter().find(|(_, size)| {
        total += size;
        total > max_bytes
    });
    for status in led.values_mut() {
        status.queues.truncate(overflow.map_or(usize::MAX, |(turn, _)| turn));
        status.queues.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_queues_of_the_largest_app_are_dropped_from_the_figures_first() {
        let status = |ready: &[u64]| {
            let figures = |(index, ready): (usize, &u64)| QueueFigures {
                name: index.to_string(),
                ready: *ready,
                ..QueueFigures::default()
            };
            let queues = ready.iter().enumerate().map(figures).collect();
            BrokerStatus { queues, ..BrokerStatus::default() }
        };
        let mut led =
            BTreeMap::from([("a".into(), status(&[0, 0, 0, 7])), ("b".into(), status(&[0]))]);
        limit_figures(&mut led, 3 * (FIGURES_BYTES + 2));
        let names = |app: &str| led[app].queues.iter().map(|it| &it.name).collect::<Vec<_>>();
        assert_eq!(names("a"), ["0", "3"]);
        assert_eq!(names("b"), ["0"]);
    }
}
