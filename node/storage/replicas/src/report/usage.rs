//! The actor that publishes each replica's size, and which primaries are busy, for the scheduler.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use rung_api::soft::{CopyKind, CopyStatus, ReplicaUse};
use rung_control_plane::state::StoreKind;
use rung_control_plane::state::staging::staged_name;
use rung_control_plane::{State, View};
use rung_host::cluster::soft_state::Urgency;
use rung_proto::GroupId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use rung_shard::{Cancel, ReadLevel};

use crate::local::replicas::Storage;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two measurements of a replica. An idle one is not measured again.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
const RATE_PERIOD: Duration = Duration::from_secs(30);
const MAX_CONCURRENT: usize = 16;
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const MIN_STEP_BYTES: u64 = 64 << 10;

/// The properties of a replica that change only with its contents.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurement {
    pub bytes: u64,
    /// Whether a handover closes every session, whatever its state, or rewrites unlogged tables.
    pub is_costly_to_move: bool,
}

/// The use of PostgreSQL databases, whose replicas and sessions the role `db` manages.
pub trait PostgresUsage: Send + Sync {
    fn measure<'a>(&'a self, replica: &'a CopyStatus) -> BoxFuture<'a, Option<Measurement>>;

    /// The databases whose switchover would close a session of this node.
    fn busy_databases(&self) -> Vec<String>;
}

/// The actor `replica-use`, which covers the stores of all kinds.
pub fn spec(storage: &Storage, postgres: Arc<dyn PostgresUsage>) -> ChildSpec {
    let storage = storage.clone();
    let create = move |cx: &Context<Message>| {
        cx.every(REPORT_INTERVAL, || Message::Report);
        let (storage, postgres) = (storage.clone(), Arc::clone(&postgres));
        Reporter { storage, postgres, samples: BTreeMap::new(), measuring: 0 }
    };
    ChildSpec::actor("replica-use", create).never_give_up()
}

/// A replica's role and position.
type Version = (CopyKind, u64);

enum Message {
    Report,
    Measured(GroupId, Option<(Version, Measurement)>),
}

#[derive(Default)]
struct Sample {
    started: Option<Instant>,
    result: Option<(Version, Measurement)>,
    /// When the present period of `write_rate` began, and the replica's position then.
    period: Option<(Instant, u64)>,
    write_rate: u32,
}

impl Sample {
    fn count_writes(&mut self, position: u64) {
        let (start, first) = *self.period.get_or_insert((Instant::now(), position));
        if start.elapsed() >= RATE_PERIOD {
            let minutes = start.elapsed().as_secs_f64() / 60.0;
            self.write_rate = (position.saturating_sub(first) as f64 / minutes) as u32;
            self.period = Some((Instant::now(), position));
        }
    }
}

struct Reporter {
    storage: Storage,
    postgres: Arc<dyn PostgresUsage>,
    samples: BTreeMap<GroupId, Sample>,
    measuring: usize,
}

impl Actor for Reporter {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        let state = self.storage.host.control.state();
        match message {
            Message::Report => {
                self.start_measurements(cx);
                self.publish(&state);
            }
            Message::Measured(group, result) => {
                self.measuring -= 1;
                self.samples.entry(group).and_modify(|it| it.result = result.or(it.result));
            }
        }
        Ok(())
    }
}

impl Reporter {
    fn start_measurements(&mut self, cx: &Context<Message>) {
        let (mine, mut previous) =
            (self.storage.host.soft.mine(), std::mem::take(&mut self.samples));
        let mut due = Vec::new();
        for replica in &mine.databases {
            let mut sample = previous.remove(&replica.group).unwrap_or_default();
            if replica.kind == CopyKind::Primary {
                let is_postgres = mine.postgres_servers.iter().any(|it| it.group == replica.group);
                sample.count_writes(replica.sequence / if is_postgres { 1024 } else { 1 });
            } else {
                (sample.period, sample.write_rate) = (None, 0);
            }
            let version = (replica.kind, replica.sequence);
            if replica.sequence > 0
                && sample.result.is_none_or(|(measured, _)| measured != version)
                && sample.started.is_none_or(|at| at.elapsed() >= MEASURE_INTERVAL)
            {
                due.push((sample.started, version, replica));
            }
            self.samples.insert(replica.group, sample);
        }
        due.sort_by_key(|(started, ..)| *started);
        for (_, version, replica) in due.into_iter().take(MAX_CONCURRENT - self.measuring) {
            self.samples.entry(replica.group).or_default().started = Some(Instant::now());
            self.measuring += 1;
            let (storage, postgres) = (self.storage.clone(), Arc::clone(&self.postgres));
            let replica = replica.clone();
            cx.pipe(async move {
                let result = match storage.data_bytes(replica.group).await {
                    Some(bytes) => Some(Measurement { bytes, is_costly_to_move: false }),
                    None => postgres.measure(&replica).await,
                };
                Message::Measured(replica.group, result.map(|it| (version, it)))
            });
        }
    }

    fn publish(&self, state: &State) {
        let (host, mut databases) = (&self.storage.host, self.postgres.busy_databases());
        databases.sort_unstable();
        let mine = host.soft.mine();
        // Only PostgreSQL primaries depend on the reports of other nodes.
        let view = (!mine.postgres_servers.is_empty()).then(|| host.view());
        let blobs: BTreeMap<_, _> =
            mine.buckets.iter().map(|it| (&*it.app, it.blob_bytes)).collect();
        let report = |replica: &CopyStatus| {
            let result = self.samples.get(&replica.group).and_then(|it| it.result);
            let Measurement { bytes, is_costly_to_move } = result.unzip().1.unwrap_or_default();
            let store = state.databases.get(&replica.database);
            let bucket = store.filter(|it| it.kind == StoreKind::Files);
            let blobs = bucket.and_then(|it| blobs.get(it.owner()).copied()).unwrap_or(0);
            // A restore runs on the primary, and a handover would restart it.
            let is_restoring = || {
                mine.restores.iter().any(|it| it.store == replica.database)
                    || state.databases.contains_key(&staged_name(&replica.database))
            };
            let busy = replica.kind == CopyKind::Primary
                && (is_costly_to_move
                    || self.has_busy_clients(replica, view.as_ref())
                    || is_restoring());
            let write_rate = self.samples.get(&replica.group).map_or(0, |it| it.write_rate);
            ReplicaUse { group: replica.group, bytes: rounded(bytes + blobs), busy, write_rate }
        };
        let reports: Vec<ReplicaUse> = mine.databases.iter().map(report).collect();
        if mine.replica_use != reports || mine.busy_databases != databases {
            let urgency = match mine.busy_databases == databases {
                true => Urgency::of(&mine.replica_use, &reports, |it| (it.group, it.busy)),
                false => Urgency::Immediate,
            };
            host.soft.report(urgency, |mine| {
                (mine.replica_use, mine.busy_databases) = (reports, databases)
            });
        }
    }

    fn has_busy_clients(&self, primary: &CopyStatus, view: Option<&View>) -> bool {
        match self.storage.replica(primary.group).and_then(|it| it.shard) {
            Some(shard) => shard.activity().is_busy(),
            None => view.is_some_and(|view| {
                let mut nodes = view.soft.values();
                nodes.any(|it| it.busy_databases.contains(&primary.database) && view.is_up(it.node))
            }),
        }
    }
}

impl Storage {
    /// The size of the pages that a local replica uses. `None` if it cannot be read.
    pub async fn data_bytes(&self, group: GroupId) -> Option<u64> {
        const QUERY: &str = "SELECT (page_count - freelist_count) * page_size
            FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        let (shard, cancel) = (self.replica(group)?.shard?, Cancel::new());
        // A short read runs on the calling thread, and may have to open the file.
        let runtime = tokio::runtime::Handle::current();
        let read = tokio::task::spawn_blocking(move || {
            runtime.block_on(shard.read(ReadLevel::Any, READ_TIMEOUT, &cancel, |executor, _| {
                executor.connection().query_row(QUERY, [], |row| row.get::<_, i64>(0)).ok()
            }))
        });
        u64::try_from(read.await.ok()?.ok()?.0?).ok()
    }
}

/// Rounds up to steps of about 3%, so that most writes do not change the soft state.
fn rounded(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 64).max(MIN_STEP_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_up_to_coarse_steps() {
        assert_eq!([0, 1, 64 << 10].map(rounded), [0, 64 << 10, 64 << 10]);
        assert_eq!(
            [1025 << 20, 1056 << 20, 1057 << 20].map(|it| rounded(it) >> 20),
            [1056, 1056, 1088]
        );
    }
}
