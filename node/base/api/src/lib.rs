//! The JSON that a node's admin API serves and `ctl -o json` prints, and the [`soft`] state that
//! nodes publish.
//!
//! | method and path | answer |
//! | --- | --- |
//! | `GET /api/v1/status` | [`Status`] |
//! | `GET /api/v1/events?since=N&follow=true` | lines of [`Event`] |
//! | `GET /api/v1/operations` | a list of [`Operation`] |
//! | `GET /api/v1/operations/N?follow=true` | lines of [`Operation`], the last one finished |
//! | `POST /api/v1/operations` with a [`ChangeRequest`] | [`ChangeAnswer`] |
//! | `PUT /api/v1/bundles` with a packed app | [`BundleStored`] |
//! | `GET /api/v1/logs?app=A&role=R&node=N&lines=K&follow=true` | lines of [`LogLine`] |
//! | `GET /api/v1/logs/search?...`, see [`LogSearch`] | lines of [`LogRecord`] |
//! | `GET /api/v1/top` | [`Top`] |
//! | `GET /api/v1/history?metrics=M,N&app=A&by=L&last=MS` | [`History`] |
//! | `GET /api/v1/audit` | a list of [`AuditEntry`] |
//! | `GET /api/v1/capacity` | a list of [`TierCapacity`], by ascending headroom |
//! | `GET /api/v1/doctor` | a list of [`Finding`] |
//! | `GET /api/v1/apps/A/env` | a list of [`EnvName`] |
//! | `GET /api/v1/databases/D/url` | a [`DatabaseUrl`] |
//! | `GET /api/v1/databases/D/url/LOGIN` | the same for a further login |
//! | `GET /api/v1/databases/D/roles` | a list of [`DatabaseRole`] |
//! | `GET /api/v1/databases/D/settings` | a list of [`DatabaseSetting`] |
//! | `POST /api/v1/databases/D/backup` with a [`BackupRequest`] | [`BackupDone`] |
//! | `POST /api/v1/databases/D/restore` with a [`BackupRequest`] | [`RestoreReport`] |
//! | `GET /api/v1/databases/D/move` | a list of [`Finding`]: the risks of a move |
//! | `POST /api/v1/databases/D/restore-with-roles` | the same, and creates the roles of the dump |
//! | `POST /api/v1/databases/D/move` with a [`MoveRequest`] | [`MoveDone`] |
//! | `POST /api/v1/databases/D/restore-archive` with an [`ArchiveRestore`] | [`RestoreDone`] |
//! | `POST /api/v1/databases/D/scrub` with a [`ScrubRequested`] | [`ScrubStarted`] |
//! | `POST /api/v1/archives` with an [`ArchiveRequest`] | an [`ArchiveContent`] |
//! | `GET /api/v1/databases/D/tails` | a list of [`Tail`] |
//! | `GET /api/v1/databases/D/tails/FILE` | a [`TailPage`] |
//! | `POST /api/v1/databases/D/tails/replay` with a [`TailRequest`] | [`TailReplayed`] |
//! | `GET /api/v1/databases/D/shards` | [`Shards`] |
//! | `GET /api/v1/databases/D/shards/advice` | [`ShardAdvice`] |
//! | `GET /api/v1/databases/D/shards/hot` | [`HotShardKeys`] |
//! | `POST /api/v1/databases/D/shards/tables` with a [`TableSpreadRequest`] | the same |
//! | `POST /api/v1/databases/D/shards/locate` with a [`KeyRequest`] | a [`KeyPlace`] |
//! | `POST /api/v1/databases/D/shards/rehearse` with a [`ShardChange`] | a [`ShardRehearsal`] |
//! | `GET /api/v1/databases` | a [`DatabaseTop`] |
//! | `POST /api/v1/databases/NAME/terminate` | takes a [`TerminateRequest`]; the [`SqlSession`] |
//! | `GET /api/v1/routes?app=&since=&sort=` | a [`TrafficTop`] |
//! | `GET /api/v1/roles/cdn/ORDER/MOST` | a [`CdnStored`] |
//! | `GET /api/v1/roles/lb/certificates` | [`Certificates`] |
//! | `POST /api/v1/roles/lb/certificates/read` with [`CertificateFiles`] | an [`IssuedCertificate`] |
//! | `GET /api/v1/roles/dns` | a list of [`DnsZone`] |
//! | `GET /api/v1/roles/dns/geo` | a [`GeoRouting`] |
//! | `GET /api/v1/roles/dns/secondaries` | a list of [`Secondary`] |
//! | `GET /api/v1/roles/dns/files/DOMAIN` | its zone file |
//! | `GET /api/v1/roles/dns/check/DOMAIN` | a list of [`Finding`] about its records |
//! | `GET /api/v1/roles/dns/ds/DOMAIN[/RESOLVER]` | a [`Finding`] about its DS record |
//! | `POST /api/v1/roles/dns/read` with a [`DnsText`] | a [`DnsRead`] |
//! | `GET /api/v1/roles/web/cron` | a list of [`CronJob`] |
//! | `GET /api/v1/roles/web/stores` | a list of [`StoreInfo`] |
//! | `GET /api/v1/roles/web/releases/APP` | a list of [`AppRelease`], newest first |
//! | `GET /api/v1/roles/web/releases/APP/history` | a list of [`ReleaseSummary`], newest first |
//! | `GET /api/v1/roles/web/runs/APP` | a list of [`AppRun`], newest first |
//! | `GET /api/v1/roles/web/unsaved/APP` | a list of [`Finding`] about files that a restart discards |
//! | `POST /api/v1/roles/web/unsaved/APP` with the next `[volume] dirs` | a list of [`crate::soft::UnsavedFiles`] |
//! | `POST /api/v1/roles/web/variables/APP` with the addresses of tunnels, by role | the variables of the app's stores |
//! | `GET /api/v1/roles/files` | a list of [`BucketInfo`] |
//! | `GET /api/v1/roles/files/APP/access` | a [`BucketAccess`] |
//! | `GET /api/v1/roles/redis` | a list of [`RedisInfo`] |
//! | `GET /api/v1/roles/redis/APP/url` | a [`RedisUrl`] |
//! | `GET /api/v1/roles/control/alerts` | [`Alerts`] |
//! | `POST /api/v1/roles/control/alerts/test[/RECEIVER]` | a list of [`ReceiverTest`] |
//! | `GET /api/v1/roles/control/backup` | a [`BackupStatus`] |
//! | `POST /api/v1/roles/control/backup/claim` with a [`BackupSetup`] | its [`BackupTarget`], now reserved for this cluster |
//! | `POST /api/v1/roles/control/backup/flush` | a [`BackupStatus`]; every node begins to upload |
//! | `POST /api/v1/roles/control/backup/trial` | a [`BackupStatus`]; a trial restore begins |
//! | `POST /api/v1/roles/control/backup/restore` with an [`AppRestoreRequest`] | a [`ChangeAnswer`] |
//! | `GET /api/v1/runs/N/attach` | an upgrade to the frames of [`rung_proto::run`] |
//! | `GET /api/v1/roles/worker/scaling` | a list of [`Scaling`] |
//! | `GET`, `POST /api/v1/roles/ROLE/...` | what another role answers |
//! | `GET /api/v1/tokens` | a list of [`Token`] |
//! | `POST /api/v1/tokens` with a [`TokenRequest`] | [`TokenCreated`] |
//! | `DELETE /api/v1/tokens/ID` | the revoked [`Token`] |
//! | `GET /api/v1/operators` | [`Operators`] |
//! | `GET /api/v1/login` | [`Login`] |
//! | `POST /api/v1/sessions` | [`SessionLink`] |
//!
//! A refusal is a [`Failure`](rung_proto::Failure) with the status 400 (asked for
//! wrongly), 404, 405, 409 (a precondition), 503 (no quorum, unreachable,
//! outcome unknown) or 500. Lines are newline-delimited JSON; a stream that is
//! cut off has no final chunk.
//!
//! The port of `rungd --admin` serves it over TLS to operators, who send an
//! [`OperatorToken`] as a bearer token; `rung_admin::access` lists their rights.
//!
//! All of it is served on the unix socket. On TCP a browser with a session may
//! GET `status`, `events`, `operations` and `top`, without `follow`, and a
//! refusal may also have the status 401 (no session), 403 (another site) or 421
//! (not by this name).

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
mod files;
mod findings;
mod geo;
mod history;
pub mod import;
mod logs;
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
    BackupSetup, BackupStatus, BackupTarget, PendingRetention, TrialRestore,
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
pub use database_roles::{DatabaseRole, RoleAccess, RoleChange, RoleNameError};
pub use databases::{
    BackupDone, BackupRequest, DatabaseReplica, DatabaseShard, DatabaseTop, DatabaseUrl, Engine,
    HotKey, HotKeys, MoveDone, MoveRequest, ReplicaReads, RestoreDone, SlowStatement, SqlNode,
    StatementTop,
};
pub use dns::{DnsChange, DnsDiff, DnsRead, DnsRecord, DnsServerName, DnsText, DnsZone};
pub use files::{BucketAccess, BucketInfo};
pub use findings::{Finding, Severity, store_owner};
pub use geo::{Coordinates, CoordinatesError, DcLocation, GeoDatabase, GeoRouting};
pub use history::{Gap, History, HistoryQuery, Incident, Marker, Series, Traffic};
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
pub use releases::{AppRelease, AppRun, ReleaseOutcome, ReleaseSource, ReleaseSummary};
pub use routes::{ClientTop, RouteOrder, RouteTop, TrafficTop};
pub use scaling::Scaling;
pub use secondaries::{Secondary, SecondaryChange, TsigAlgorithm, TsigSecret};
pub use sessions::{SqlSession, TerminateRequest};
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
