//! The JSON that a node's admin API serves and `ctl -o json` prints, and the [`soft`] state that
//! nodes publish.
//!
//! [`endpoints`] declares the requests, and `docs/reference/admin-api.md` lists them.

mod alerts;
mod archives;
pub mod backlog;
mod backups;
mod cache;
mod capacity;
mod cdn;
mod certificates;
mod changes;
mod chaos;
mod cron;
mod database_roles;
mod databases;
mod dns;
pub mod endpoints;
mod files;
mod findings;
mod geo;
mod history;
pub mod import;
mod log_drains;
mod logs;
pub mod markers;
mod metrics;
mod operators;
pub mod page;
mod postgres;
pub mod probation;
mod queues;
mod redis;
mod releases;
mod routes;
mod scaling;
mod secondaries;
mod sessions;
mod shards;
pub mod soft;
mod stores;
mod tails;
mod traces;
mod upgrades;
mod workers;

use std::collections::BTreeMap;

use rung_proto::run::Usage;
use rung_proto::{ActorStatus, ClusterId, Digest, Failure, InstanceId, NodeId, OperationId, Role};
use serde::{Deserialize, Serialize};

pub use alerts::{
    Alert, AlertChange, AlertEndpoint, AlertMatcher, AlertResolution, AlertRule, Alerts, Delivered,
    FiringAlert, ListedAlert, ListedReceiver, MailEndpoint, MailLogin, MailTls, ReceiverFailure,
    ReceiverKind, ReceiverTest, RuleSettings, Silence, Threshold,
};
pub use archives::{
    ArchiveContent, ArchiveMoment, ArchiveRange, ArchiveRequest, ArchiveRestore, ArchiveSetting,
    DatabaseArchive, ScrubRequested, ScrubStarted,
};
pub use backups::{
    AppBackup, AppRestoreRequest, BackupChange, BackupClaim, BackupProgress, BackupSecrets,
    BackupSetup, BackupStatus, BackupTarget, PendingRetention, RestoredVariables, TrialRestore,
};
pub use cache::{
    CacheEntry, CacheKey, CacheNode, CacheOverview, CacheTop, CacheTopKey, CacheUrl, CacheValue,
};
pub use capacity::TierCapacity;
pub use cdn::{CdnAsset, CdnNode, CdnOrder, CdnStored, CdnWanted, Purge, without_port};
pub use certificates::{
    CertificateAuthority, CertificateChange, CertificateFiles, CertificateSource, Certificates,
    DomainCertificate, ExternalAccount, IssuedCertificate,
};
pub use changes::{Change, ChangeAnswer, ChangeRequest, Consent, DataGuard, Rebalance};
pub use chaos::{ChaosDone, Fault, FaultRequest};
pub use cron::{CronJob, FinishedRun};
pub use database_roles::{DatabaseRole, LoginLimits, RoleAccess, RoleChange, RoleNameError};
pub use databases::{
    BackupDone, BackupRequest, DatabaseReplica, DatabaseShard, DatabaseTop, DatabaseUrl, Engine,
    HotKey, HotKeys, MoveDone, MoveRequest, ReplicaReads, RestoreDone, SlowStatement, SqlNode,
    StatementTop,
};
pub use dns::{DnsChange, DnsDiff, DnsRead, DnsRecord, DnsServerName, DnsText, DnsZone};
pub use files::{BucketAccess, BucketInfo};
pub use findings::{Finding, Severity, app_of_database, store_owner};
pub use geo::{Coordinates, CoordinatesError, DcLocation, GeoDatabase, GeoRouting};
pub use history::{Gap, History, HistoryQuery, Incident, Marker, Series, Traffic};
pub use log_drains::{DrainProblem, ListedLogDrain, LogDrain, LogDrainSettings};
pub use logs::{GapReason, LogGap, LogMatch, LogRecord, LogSearch, LoggedRequest};
pub use metrics::{AppMetric, MetricValue};
pub use operators::{
    Grant, Login, Operator, OperatorChange, OperatorRole, OperatorToken, OperatorTokenError,
    Operators, TUNNEL_PROTOCOL,
};
pub use postgres::{
    DatabaseSetting, DatabaseUpgrade, Locale, PostgresStatement, RestoreReport, UnsupportedLocale,
};
pub use queues::{
    Death, JobsRemoved, JobsReplayed, Queue, QueueDeletion, QueueDetail, QueueList, QueueUrl,
    ReplayRequest, WaitingJob, WaitingJobs,
};
pub use redis::{RedisInfo, RedisUrl};
pub use releases::{
    AppRelease, AppRun, PlannedMount, ReleaseOutcome, ReleaseSource, ReleaseSummary,
};
pub use routes::{ClientTop, RouteOrder, RouteTop, TrafficTop};
pub use scaling::Scaling;
pub use secondaries::{Secondary, SecondaryChange, TsigAlgorithm, TsigSecret};
pub use sessions::{SqlSession, TerminateRequest, UnsupportedStatement};
pub use shards::{
    AdvisedStatement, HotShardKey, HotShardKeys, KeyPlace, KeyRequest, RefusedStatement,
    ShardAdvice, ShardChange, ShardInfo, ShardProposal, ShardRehearsal, Shards, StatementFate,
    TableSpread, TableSpreadRequest,
};
pub use stores::{StoreInfo, StoreState};
pub use tails::{Tail, TailPage, TailReplayed, TailRequest};
pub use traces::{NameAnswer, TraceStep, Visit};
pub use upgrades::{Binary, UpgradePhase, UpgradeRequest, UpgradeStatus};
pub use workers::{Range, Workers};

use crate::soft::{HostStatus, InstanceState, InstanceStatus};

/// The version of these types. It rises when a reader of the last one would
/// misunderstand; new fields do not raise it.
pub const VERSION: u32 = 1;

/// `ctl status -o json`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// [`VERSION`].
    pub version: u32,
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    pub apps: Vec<App>,
    /// The shards of every database.
    #[serde(default)]
    pub db: Vec<DatabaseShard>,
    /// Running operations, and the last ten that finished.
    pub operations: Vec<Operation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<FiringAlert>,
    /// What an operator should know, for example a single point of failure.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The findings of `ctl doctor` that report a present failure, causes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<Finding>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    pub name: String,
    pub id: ClusterId,
    /// Last entry of the control log applied on the node that answered.
    pub index: u64,
    /// The node that answered.
    pub answered_by: String,
    /// The leader of the control group, when one is known.
    #[serde(default)]
    pub leader: Option<String>,
    /// How many wanted copies each role has: wanted and placed.
    #[serde(default)]
    pub roles: BTreeMap<Role, RoleCount>,
    /// How new clients are shared out over data centers, if they are.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, u32>,
    /// The platforms of the nodes that can run apps, such as `x86_64-debian-12`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub round_trips: Vec<RoundTrip>,
}

/// The measured round trip between two data centers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoundTrip {
    pub between: (String, String),
    pub micros: u32,
    /// Whether they are in different regions.
    pub distant: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RoleCount {
    pub want: u32,
    pub have: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Alive,
    Suspect,
    Down,
    Left,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ControlRole {
    Leader,
    Voter,
    Follower,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    pub id: NodeId,
    pub dc: String,
    /// Its mesh address.
    pub address: String,
    /// The addresses at which clients reach it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<std::net::IpAddr>,
    /// What the answering node's membership says of it.
    pub state: NodeState,
    pub roles: Vec<Role>,
    pub control: ControlRole,
    /// Roles that were set by hand.
    #[serde(default)]
    pub pinned: Vec<Role>,
    #[serde(default)]
    pub cordoned: bool,
    #[serde(default)]
    pub draining: bool,
    #[serde(default)]
    pub incarnation: u64,
    #[serde(default)]
    pub version: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct App {
    pub name: String,
    pub release: u32,
    #[serde(default)]
    pub domain: Option<String>,
    /// Where visitors reach it, through the responding node's ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Whether it has a web command, and was scaled to no instances.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Whether load balancers respond with 503 instead of forwarding its requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maintenance: bool,
    /// The data center of its primaries, cache and workers, if others are distant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The client networks that get 403.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked: Vec<rung_proto::Prefix>,
    /// Whether it is a private service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// When a preview is removed with its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    pub web: Web,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<Workers>,
    /// Absent until a load balancer has reported a sample for the app.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Web {
    pub want: u32,
    pub healthy: u32,
    /// Absent when people choose the number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub range: Option<Range>,
    pub instances: Vec<Instance>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Instance {
    pub id: InstanceId,
    pub node: String,
    pub release: u32,
    #[serde(default)]
    pub pid: Option<u32>,
    #[serde(default)]
    pub port: Option<u16>,
    /// starting, healthy, draining or failed.
    pub state: InstanceState,
    #[serde(default)]
    pub restarts: u32,
    #[serde(default)]
    pub problem: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    Waiting,
    Running,
    Done,
    Failed,
    /// Not needed any more.
    Skipped,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationState {
    Running,
    Done,
    Failed,
    /// A deploy whose release was bad and which put the last one back.
    RolledBack,
}

impl OperationState {
    /// Whether nothing more will happen.
    pub fn is_finished(self) -> bool {
        self != OperationState::Running
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    pub name: String,
    pub state: StepState,
    /// What it waits for, or what was seen.
    #[serde(default)]
    pub note: String,
    /// The run that it has created, whose output a client can attach to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<InstanceId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    /// For example `deploy` or `move`.
    pub kind: String,
    /// One line for a person.
    pub summary: String,
    pub state: OperationState,
    pub steps: Vec<Step>,
    pub requested_by: String,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    #[serde(default)]
    pub finished_ms: Option<u64>,
    #[serde(default)]
    pub result: Option<String>,
    #[serde(default)]
    pub failure: Option<Failure>,
}

/// Whether the cluster can lose some nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CanLose {
    /// Those that were thought of. When only their number was given: the first ones that
    /// cannot be lost.
    pub nodes: Vec<String>,
    /// What would not go on, a sentence each. With none of them, the nodes can be lost.
    pub breaks: Vec<String>,
    /// What would go on but be worse for a while, such as a cache that loses keys.
    #[serde(default)]
    pub costs: Vec<String>,
}

/// Makes the control group anew from the log of the node that is asked, after a
/// majority of its voters was lost for good.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecoverRequest {
    pub consent: Consent,
    /// Who asks, for the audit log.
    #[serde(default)]
    pub requested_by: String,
}

/// The new generation of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterRecovered {
    pub generation: u64,
    /// The node whose log was taken, and its last entry.
    pub node: String,
    pub entry: u64,
    pub term: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BundleStored {
    pub digest: Digest,
    pub size: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The index of the control log that it was written at.
    pub index: u64,
    pub at_ms: u64,
    /// For example `node-down` or `instance-failed`.
    pub kind: String,
    pub message: String,
    #[serde(default)]
    pub node: Option<String>,
    #[serde(default)]
    pub app: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogLine {
    pub at_ms: u64,
    pub node: String,
    /// The app or role that wrote it.
    pub source: String,
    #[serde(default)]
    pub instance: Option<InstanceId>,
    pub line: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Top {
    pub nodes: Vec<NodeTop>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeTop {
    pub name: String,
    pub host: HostStatus,
    pub actors: Vec<ActorStatus>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<InstanceStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditEntry {
    pub index: u64,
    pub at_ms: u64,
    pub by: String,
    pub action: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EnvName {
    pub name: String,
    pub set_at_ms: u64,
    /// It is kept with the app's data, and the next deploy sets it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retained: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenRequest {
    /// Seconds it can be used for.
    pub ttl_s: u64,
    /// Nodes that may join with it.
    pub uses: u32,
    #[serde(default)]
    pub requested_by: String,
}

/// The text is shown once; the cluster keeps only its hash.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenCreated {
    pub id: String,
    pub token: String,
    pub expires_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// The first hexadecimal digits of its hash.
    pub id: String,
    pub created_by: String,
    pub expires_ms: u64,
    pub uses_left: u32,
}

/// A link that opens the dashboard once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionLink {
    pub url: String,
    pub expires_ms: u64,
}
