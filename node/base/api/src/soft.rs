//! Soft state: what a node says of itself. It is pushed to the peers and
//! gossiped, never decided by consensus, and is forgotten when the node is gone.

use rung_proto::format::{FORMAT, first_format};
use rung_proto::run::{RunStatus, Usage};
use rung_proto::{ActorStatus, Incarnation, InstanceId, NodeId, Role};
use serde::{Deserialize, Serialize};

use crate::{BackupProgress, Finding, SqlSession};

mod citus;
mod databases;
mod files;
mod limits;
pub mod patch;
mod placement;
mod redis;
mod shared;
mod volumes;

pub use citus::CitusVersion;
pub use databases::{
    ArchiveStatus, CopyKind, CopyPosition, CopyState, CopyStatus, ImmovableTables, LoadedSettings,
    LogPlace, Outdated, PostgresServer, Restart, ScrubStatus, SealedCopy, ShardStatus,
};
pub use files::{BucketStatus, FailedWrite, RestoreStatus, UnsavedFiles};
pub use limits::LimitStatus;
pub use placement::{ReplicaUse, RoleCpu};
pub use redis::RedisStatus;
pub use shared::Shared;
pub use volumes::VolumeStatus;

/// How far an instance is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InstanceState {
    /// Being fetched, started, or not yet healthy often enough in a row.
    Starting,
    /// Takes requests.
    Healthy,
    /// Finishes what it has and takes nothing new.
    Draining,
    /// Crashed too often to be tried again here.
    Failed,
    /// Drained and gone; its record may be removed.
    Stopped,
}

/// One process of an app, as its node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InstanceStatus {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    /// Which worker it is; a web process has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<String>,
    pub state: InstanceState,
    /// The process, while there is one.
    #[serde(default)]
    pub pid: Option<u32>,
    /// Its port on the node's loopback address.
    #[serde(default)]
    pub port: Option<u16>,
    /// How often it was started again after a crash.
    #[serde(default)]
    pub restarts: u32,
    /// Whether it keeps crashing, even if it is healthy between the crashes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_crash_looping: bool,
    /// When it reached this state, milliseconds since 1970 on its node's clock.
    #[serde(default)]
    pub since_ms: u64,
    /// Why it is not healthy, with the last lines that it printed.
    #[serde(default)]
    pub problem: Option<String>,
    /// Jobs of queues that it has taken and not finished. Who has one is not ended
    /// while another could be.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub held: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    /// The moving average of its memory and CPU use over about five minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub average_usage: Option<Usage>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<crate::page::PageReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probation: Option<crate::probation::ProbationReport>,
    /// Whether a lone instance has a database or uploads in its own folders. Since format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_own_files: Option<bool>,
}

impl InstanceStatus {
    /// One of which no more is known than what it is.
    pub fn new(id: InstanceId, app: &str, release: u32, state: InstanceState) -> Self {
        Self {
            id,
            app: app.to_owned(),
            release,
            process: None,
            state,
            pid: None,
            port: None,
            restarts: 0,
            is_crash_looping: false,
            since_ms: 0,
            problem: None,
            held: 0,
            usage: None,
            average_usage: None,
            page: None,
            probation: None,
            has_own_files: None,
        }
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // as serde wants it
fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // as serde wants it
fn is_none(index: &u64) -> bool {
    *index == 0
}

/// The machine under a node, read from `/proc`.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct HostStatus {
    /// Busy share of all processors, 0.0 to 1.0, over the last interval.
    pub cpu: f64,
    pub cores: u32,
    pub memory_total: u64,
    pub memory_available: u64,
    /// Of the file system that holds the data directory, in bytes.
    pub disk_total: u64,
    pub disk_available: u64,
    /// Bytes since boot over all interfaces but loopback.
    pub network_received: u64,
    pub network_sent: u64,
    /// Resident memory of `rungd` itself, in bytes.
    pub process_memory: u64,
}

/// A queue, as the leader of its store sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueStatus {
    pub app: String,
    pub name: String,
    /// Jobs that wait and may be delivered.
    pub ready: u64,
    /// Jobs that consumers have and did not finish yet.
    pub unacked: u64,
    pub consumers: u32,
    /// How long the oldest waiting job has waited.
    pub oldest_ms: u64,
    /// Jobs that came, and that were finished, since this leader took over.
    pub published: u64,
    pub finished: u64,
    /// When it took over, milliseconds since 1970.
    pub since_ms: u64,
    /// The part of `unacked` that consumers hold until a later due time.
    pub scheduled: u64,
    /// Whether the first waiting job has a due time in the future.
    pub next_is_scheduled: bool,
    /// Exclusive or auto-delete: the queue does not outlive its consumers.
    pub temporary: bool,
    /// The queue is not durable, so a change of leader empties it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub transient: bool,
    /// Workers that consume from it: one instance for each worker, release and set of variables.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consumed_by: Vec<InstanceId>,
}

/// What an app has in the cache of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CacheStatus {
    pub app: String,
    pub keys: u64,
    /// Bytes that they take, and may take.
    pub bytes: u64,
    pub limit: u64,
    /// Since the node began: keys that were asked for and there, those that were not, those
    /// that made room for others, and those that expired.
    pub hits: u64,
    pub misses: u64,
    pub evicted: u64,
    pub expired: u64,
    /// The evicted keys that had no TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub evicted_without_ttl: Option<u64>,
    /// The app has used keys of several slots in one transaction, script or command.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_one_node: bool,
}

/// What a node's load balancer has to do for an app whose instances the cluster numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AppLoad {
    pub app: String,
    /// Requests that are under way.
    pub in_flight: u64,
    /// Requests that have ended, and how long they took together, since the balancer began.
    pub finished: u64,
    pub took_ms: u64,
    /// When it began, milliseconds since 1970.
    pub since_ms: u64,
    /// The part of `in_flight` that waits in the request queue.
    #[serde(skip_serializing_if = "is_none")]
    pub queued: u64,
    /// Requests that were rejected or abandoned under overload. They are not in `finished`.
    #[serde(skip_serializing_if = "is_none")]
    pub unserved: u64,
}

/// The sessions of an autoscaled app's PostgreSQL database that pass through a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionUse {
    pub database: String,
    pub used: u32,
    /// The server's `max_connections`.
    pub max: u32,
}

/// A budget of PostgreSQL sessions that the pools of all nodes share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolKind {
    Transactions,
    ReplicaReads,
}

/// A node's claim on such a budget.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolDemand {
    pub database: String,
    pub kind: PoolKind,
    pub wanted: usize,
    /// Sessions beyond the node's share, which close when their transactions end.
    pub excess: usize,
}

/// A fault of a node's disk or data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StorageFault {
    pub node: NodeId,
    /// Distinguishes the faults of one node, such as `disk` and `clone`.
    pub kind: String,
    pub finding: Finding,
}

/// What a node knows about disks that have lost writes, as after a revert to a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Reversions {
    /// Identifies the last loss on this node.
    pub own: Option<u64>,
    /// A peer was recently unaware of its loss, and may have helped to elect a stale primary.
    pub of_peer: bool,
}

/// All that a node says of itself. A higher (incarnation, version) replaces a
/// lower one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeSoftState {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub version: u64,
    #[serde(default)]
    pub instances: Vec<InstanceStatus>,
    #[serde(default)]
    pub host: HostStatus,
    #[serde(default)]
    pub actors: Vec<ActorStatus>,
    /// Roles that kept panicking here, with the reason; placed elsewhere.
    #[serde(default)]
    pub broken_roles: Vec<(Role, String)>,
    /// Of the roles that listen, those that do so here now.
    #[serde(default)]
    pub serving: Vec<Role>,
    /// The copies of databases here.
    #[serde(default)]
    pub databases: Vec<CopyStatus>,
    /// Last control index applied here.
    #[serde(default)]
    pub applied_index: u64,
    /// The generation of the cluster that the node is in.
    #[serde(default = "first_generation")]
    pub generation: u64,
    /// The newest format that the node's program understands; see
    /// [`FORMAT`](rung_proto::format::FORMAT).
    #[serde(default = "first_format")]
    pub format: u32,
    #[serde(default, skip_serializing_if = "crate::UpgradeStatus::is_empty")]
    pub upgrade: crate::UpgradeStatus,
    /// The queues whose stores are led here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<QueueStatus>,
    /// The backlogs in the databases and key spaces whose primary is here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backlogs: Vec<crate::backlog::BacklogStatus>,
    /// What the load balancer here has to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loads: Vec<AppLoad>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<SessionUse>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool_demands: Vec<PoolDemand>,
    /// The major versions of PostgreSQL that the machine has, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub postgres: Vec<u32>,
    /// The installed builds of Citus.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub citus: Vec<CitusVersion>,
    /// The PostgreSQL servers here that have a data directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub postgres_servers: Vec<PostgresServer>,
    /// What apps have in the cache here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caches: Vec<CacheStatus>,
    /// The last purge of stored responses that was done here: its index in the control log.
    #[serde(default, skip_serializing_if = "is_none")]
    pub purged: u64,
    /// The last proof for a certificate authority that the load balancer here gives: its
    /// index in the control log.
    #[serde(default, skip_serializing_if = "is_none")]
    pub proves: u64,
    /// The same of its name server, whose answers prove whole domains.
    #[serde(default, skip_serializing_if = "is_none")]
    pub proves_names: u64,
    /// The addresses of `--floating`, whether or not the machine holds them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub floating: Vec<std::net::IpAddr>,
    /// Whether a load balancer runs here that stays open for a delay after it loses its role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lb_closes_late: bool,
    /// The shards that are led here, of databases that have several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardStatus>,
    /// The runs that the control state assigns to this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<RunStatus>,
    /// The architecture and distribution, such as `x86_64-debian-12`. A build result runs only
    /// on the platform that built it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub platform: String,
    /// Whether apps run here without a Unix user for each, as they do without root.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub apps_share_user: bool,
    /// Why this node cannot enforce all of `sandbox = true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox_error: Option<String>,
    /// Why this node runs containers as plain images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_error: Option<String>,
    /// The replicas of buckets here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub buckets: Vec<BucketStatus>,
    /// The replicas of durable Redis here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redis: Vec<RedisStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<UnsavedFiles>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_writes: Vec<FailedWrite>,
    /// The backups that this node uploads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupProgress>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<RestoreStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeStatus>,
    /// The jobs of PostgreSQL upgrades here. `store` is the number of the operation's step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub database_upgrades: Vec<RestoreStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitStatus>,
    /// The ports that roles cannot open here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<(Role, Finding)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replica_use: Vec<ReplicaUse>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub role_cpu: Vec<RoleCpu>,
    /// The PostgreSQL databases whose switchover would close a session of this node. Only the
    /// client's node knows a session's state, so primaries include this in [`ReplicaUse::busy`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub busy_databases: Vec<String>,
    /// Live members that this node has been unable to reach directly for several seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<NodeId>,
    /// The recent minimum to each other data center, in microseconds. Only a few nodes measure.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub round_trips: std::collections::BTreeMap<String, u32>,
    /// Faults of this node's storage, and those that isolated nodes have reported to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub storage_faults: Vec<StorageFault>,
    /// The sessions here that others wait for, so that the status needs no request to this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<SqlSession>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain_problems: Vec<crate::DrainProblem>,
}

impl NodeSoftState {
    /// What a node says first.
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            node,
            incarnation,
            version: 1,
            instances: Vec::new(),
            host: HostStatus::default(),
            actors: Vec::new(),
            broken_roles: Vec::new(),
            serving: Vec::new(),
            databases: Vec::new(),
            applied_index: 0,
            generation: first_generation(),
            format: FORMAT,
            upgrade: Default::default(),
            queues: Vec::new(),
            backlogs: Vec::new(),
            loads: Vec::new(),
            sessions: Vec::new(),
            pool_demands: Vec::new(),
            postgres: Vec::new(),
            citus: Vec::new(),
            postgres_servers: Vec::new(),
            caches: Vec::new(),
            purged: 0,
            proves: 0,
            proves_names: 0,
            floating: Vec::new(),
            lb_closes_late: false,
            shards: Vec::new(),
            runs: Vec::new(),
            platform: String::new(),
            apps_share_user: false,
            sandbox_error: None,
            container_error: None,
            buckets: Vec::new(),
            redis: Vec::new(),
            unsaved: Vec::new(),
            failed_writes: Vec::new(),
            backups: Vec::new(),
            restores: Vec::new(),
            volumes: Vec::new(),
            database_upgrades: Vec::new(),
            limits: Vec::new(),
            closed_ports: Vec::new(),
            replica_use: Vec::new(),
            role_cpu: Vec::new(),
            busy_databases: Vec::new(),
            unreachable: Vec::new(),
            round_trips: Default::default(),
            storage_faults: Vec::new(),
            blockers: Vec::new(),
            drain_problems: Vec::new(),
        }
    }
}

/// That of a cluster whose control group never lost its majority for good.
pub fn first_generation() -> u64 {
    1
}
