//! The desired state, as tables of records.
//!
//! Only the control group's log changes it. Nodes that are not voters follow it
//! as a snapshot and then one [`Delta`] per entry, so every change of a table
//! goes through [`State::put`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use rung_api::soft::first_generation;
use rung_api::{
    Alert, AuditEntry, CertificateAuthority, DnsRecord, Event, GeoRouting, Operator, Purge,
};
use rung_proto::format::first_format;
use rung_proto::{
    ClusterId, Code, Epoch, Failure, GroupId, Incarnation, InstanceId, NodeId, OperationId, Prefix,
    Role,
};
use serde::{Deserialize, Serialize};

use self::copy_on_write::CopyOnWrite;
use self::idempotency::{DecisionRecord, MAX_DECISIONS};
use self::name_servers::NameServers;
use self::operation::OperationRecord;
pub use addresses::PublicAddress;
pub use alerts::{
    AlertSettings, MAX_FIRING_PER_RULE, MAX_RECEIVERS, MAX_RESOLVED_ALERTS, MAX_SILENCES,
    ReceiverRecord,
};
pub use apps::{
    AppRecord, BuildRecord, DiscoveredQueues, InstanceRecord, ReleaseRecord, Scale, StagedEnv,
    WorkerRecord, role_of,
};
pub use backups::BackupRecord;
pub use caches::CacheLimits;
pub use certificates::{
    CertificateRecord, MAX_CERTIFICATES, MAX_CHAIN_BYTES, MAX_PROOFS, ProofRecord, Trouble,
};
pub use own_files::OwnFiles;
pub use runs::{CronRecord, MAX_ACTIVE_RUNS, MAX_FINISHED_RUNS, RunRecord, RunStart};
pub use scheduling::{PoolRecord, ReplicaSet, Scheduling};
pub use stores::{
    DatabaseRecord, MAX_RETIRED, MAX_SHARDS, PostgresRecord, RecoveryRecord, RetiredGroup, SLOTS,
    ShardRecord, SlotRanges, StoreKind, ranges,
};
pub use transfers::{MAX_SECONDARIES, SecondaryRecord, ZoneTransfers};
pub use volumes::{Generation, VolumeCommand, VolumePhase, VolumeRecord};

mod addresses;
mod alerts;
mod apps;
mod backups;
pub mod bindings;
mod bucket_routes;
mod caches;
pub(crate) mod certificate_chains;
mod certificates;
pub mod citus;
pub mod clock;
pub mod command;
pub mod copy_on_write;
pub mod customer_domains;
pub mod database_upgrades;
pub mod formats;
pub mod idempotency;
pub mod import;
mod limits;
pub mod logins;
pub mod name_servers;
pub mod operation;
mod own_files;
pub mod passwords;
pub(crate) mod projects;
pub mod redis_urls;
pub mod regions;
pub mod release_history;
pub mod restore;
pub mod rollout;
pub mod rules;
mod runs;
mod scheduling;
pub mod sealed;
pub mod secrets;
pub mod staging;
pub mod store_variables;
mod stores;
mod transfers;
pub mod upgrade;
mod volumes;
pub mod words;

/// Events and audit entries that are kept.
pub const MAX_EVENTS: usize = 1000;
/// Finished operations that are kept.
pub const MAX_FINISHED_OPERATIONS: usize = 200;
/// Releases of an app that are kept to go back to.
pub const MAX_RELEASES: usize = 10;
/// Removed nodes that are remembered, so that they stay refused.
pub const MAX_REMOVED: usize = 4096;
/// Groups of removed stores that are remembered, so that nodes that were away delete them.
pub const MAX_DROPPED: usize = 4096;
const MAX_GONE_HOSTS: usize = 2048;
/// Domains whose owners may give records, and records of one.
pub const MAX_DOMAINS: usize = 1024;
pub const MAX_RECORDS: usize = 2000;
/// Bytes that all records of a domain may have.
pub const MAX_RECORD_BYTES: usize = 256 * 1024;
/// Purges that are kept for edges that are away.
pub const MAX_PURGES: usize = 1000;
/// Nodes a cluster may have.
pub const MAX_NODES: usize = 1024;
/// Apps a cluster may have.
pub const MAX_APPS: usize = 1024;
/// Instances an app may have.
pub const MAX_INSTANCES: u32 = 1000;
pub const MAX_OPERATORS: usize = 256;
/// The kind of the notes that record an operator's access to secrets or data. Their message is
/// also their entry in the audit log.
pub const ACCESS_NOTE: &str = "operator-access";
/// How long an access note also stands for its repetitions.
pub(crate) const ACCESS_MERGE_MS: u64 = 10 * 60_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterRecord {
    pub name: String,
    pub id: ClusterId,
    pub created_ms: u64,
    /// DER of the certificate that signs every node's.
    #[serde(with = "serde_bytes")]
    pub ca_certificate: Vec<u8>,
}

/// What a person decided about a role on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Pin {
    /// The node has the role and keeps it.
    Include,
    /// The node never gets the role.
    Exclude,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub name: String,
    pub dc: String,
    /// Where its mesh listens.
    pub mesh: SocketAddr,
    /// Where its admin API listens.
    pub admin: SocketAddr,
    /// The address that clients reach its load balancer, DNS and CDN at.
    pub public: IpAddr,
    /// Every public address, starting with `public`. Empty if that is the only one and the node
    /// listens on it; see [`NodeRecord::public_addresses`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<PublicAddress>,
    #[serde(default)]
    pub pins: BTreeMap<Role, Pin>,
    #[serde(default)]
    pub cordoned: bool,
    #[serde(default)]
    pub draining: bool,
    #[serde(default)]
    pub incarnation: Incarnation,
    #[serde(default)]
    pub version: String,
    /// The index of the entry that admitted it: the order of joining.
    #[serde(default)]
    pub joined: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RoleRecord {
    /// How many nodes should have it.
    pub want: u32,
    /// Who has it, each since an epoch of its own. Control is not recorded here:
    /// its owners are the voters of the control group.
    #[serde(default)]
    pub owners: BTreeMap<NodeId, Epoch>,
    /// The nodes to which a public role returns after an outage.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub homes: BTreeSet<NodeId>,
}

/// What edges forgot, or will when they are back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// The entry of the log that asked for it.
    pub index: u64,
    pub purge: Purge,
}

/// The replicated desired state.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct State {
    /// The format that the cluster speaks; see [`formats`](crate::state::formats).
    pub format: u32,
    /// The last entry applied.
    pub index: u64,
    pub cluster: ClusterRecord,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// Nodes that were removed, with the index of the removal.
    pub removed: BTreeMap<NodeId, u64>,
    pub roles: BTreeMap<Role, RoleRecord>,
    #[serde(default, skip_serializing_if = "Scheduling::is_default")]
    pub scheduling: Scheduling,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub name_servers: NameServers,
    pub apps: CopyOnWrite<BTreeMap<String, AppRecord>>,
    pub instances: BTreeMap<InstanceId, InstanceRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<InstanceId, RunRecord>,
    #[serde(default)]
    pub databases: BTreeMap<String, DatabaseRecord>,
    /// By app.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, VolumeRecord>,
    /// By app: the generated variables that are kept for its data, and when each was set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retained_env: BTreeMap<String, BTreeMap<String, u64>>,
    /// The hosts of removed previews, the oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub gone_hosts: VecDeque<String>,
    /// The groups of stores that were removed, with the names of these: whoever has a copy
    /// deletes it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped: BTreeMap<GroupId, String>,
    /// How new clients are shared out over data centers; nothing when each has the nearest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, u32>,
    /// The networks whose clients are near to a data center, as somebody has said.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub near: BTreeMap<String, Vec<Prefix>>,
    #[serde(default, skip_serializing_if = "GeoRouting::is_empty")]
    pub geo: GeoRouting,
    #[serde(default, skip_serializing_if = "ZoneTransfers::is_unused")]
    pub transfers: ZoneTransfers,
    /// What caches may take on nodes.
    #[serde(default, skip_serializing_if = "CacheLimits::are_none")]
    pub cache_limits: CacheLimits,
    /// Records that owners of domains give, by domain.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub domains: BTreeMap<String, Vec<DnsRecord>>,
    /// Who gives certificates to the domains of apps, if they get one by themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<CertificateAuthority>,
    /// By domain.
    #[serde(default, skip_serializing_if = "CopyOnWrite::is_default")]
    pub certificates: CopyOnWrite<BTreeMap<String, CertificateRecord>>,
    /// What an authority is told that asks for proofs, by their tokens.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub proofs: BTreeMap<String, ProofRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRecord>,
    #[serde(default, skip_serializing_if = "AlertSettings::is_default")]
    pub alerting: AlertSettings,
    /// By name. Their settings are in [`secrets::Secrets`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub log_drains: BTreeMap<String, rung_api::LogDrain>,
    /// Firing and recently resolved alerts, by ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alerts: BTreeMap<String, Alert>,
    /// By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operators: BTreeMap<String, Operator>,
    pub operations: BTreeMap<OperationId, OperationRecord>,
    /// The latest decisions on changes with idempotency keys, the oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub decisions: VecDeque<DecisionRecord>,
    pub events: CopyOnWrite<VecDeque<Event>>,
    pub audit: CopyOnWrite<VecDeque<AuditEntry>>,
    /// The last purges of stored responses, the oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub purges: VecDeque<PurgeRecord>,
    /// The next instance, operation and epoch; never used twice.
    pub next_id: u64,
    /// Rises when the control group was made anew from what a lost majority left. States
    /// are compared by it first, then by their index.
    #[serde(default = "first_generation")]
    pub generation: u64,
}

/// That of no cluster yet. It speaks the first format until its first entry says more,
/// so that a log that an older version began gives the same state again.
impl Default for State {
    fn default() -> Self {
        Self {
            format: first_format(),
            index: 0,
            cluster: ClusterRecord::default(),
            nodes: BTreeMap::new(),
            removed: BTreeMap::new(),
            roles: formats::new_roles(0, first_format()).collect(),
            scheduling: Scheduling::default(),
            name_servers: NameServers::new(),
            apps: CopyOnWrite::default(),
            instances: BTreeMap::new(),
            runs: BTreeMap::new(),
            databases: BTreeMap::new(),
            volumes: BTreeMap::new(),
            retained_env: BTreeMap::new(),
            gone_hosts: VecDeque::new(),
            dropped: BTreeMap::new(),
            shares: BTreeMap::new(),
            near: BTreeMap::new(),
            geo: GeoRouting::default(),
            transfers: ZoneTransfers::default(),
            cache_limits: CacheLimits::default(),
            domains: BTreeMap::new(),
            authority: None,
            certificates: CopyOnWrite::default(),
            proofs: BTreeMap::new(),
            backup: None,
            alerting: AlertSettings::default(),
            log_drains: BTreeMap::new(),
            alerts: BTreeMap::new(),
            operators: BTreeMap::new(),
            operations: BTreeMap::new(),
            decisions: VecDeque::new(),
            events: CopyOnWrite::default(),
            audit: CopyOnWrite::default(),
            purges: VecDeque::new(),
            next_id: 1,
            generation: first_generation(),
        }
    }
}

/// One changed record: put, or deleted where it is an `Option` that is `None`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    Cluster(ClusterRecord),
    Format(u32),
    Node(NodeId, Option<Box<NodeRecord>>),
    Removed(NodeId, u64),
    Role(Role, RoleRecord),
    Scheduling(Scheduling),
    NameServers(NameServers),
    App(String, Option<Box<AppRecord>>),
    Instance(InstanceId, Option<Box<InstanceRecord>>),
    Run(InstanceId, Option<Box<RunRecord>>),
    Database(String, Option<Box<DatabaseRecord>>),
    Volume(String, Option<Box<VolumeRecord>>),
    RetainedEnv(String, Option<Box<BTreeMap<String, u64>>>),
    GoneHost(String),
    Dropped(GroupId, Option<Box<String>>),
    Shares(BTreeMap<String, u32>),
    Near(String, Option<Box<Vec<Prefix>>>),
    Geo(Box<GeoRouting>),
    Transfers(Box<ZoneTransfers>),
    ZoneSerial(u32),
    CacheLimits(CacheLimits),
    Domain(String, Option<Box<Vec<DnsRecord>>>),
    Authority(Option<Box<CertificateAuthority>>),
    Certificate(String, Option<Box<CertificateRecord>>),
    Proof(String, Option<Box<ProofRecord>>),
    Backup(Option<Box<BackupRecord>>),
    Alerting(Box<AlertSettings>),
    LogDrain(String, Option<Box<rung_api::LogDrain>>),
    Alert(String, Option<Box<Alert>>),
    Operator(String, Option<Box<Operator>>),
    Operation(OperationId, Option<Box<OperationRecord>>),
    Decision(DecisionRecord),
    Event(Event),
    Audit(AuditEntry),
    Purge(PurgeRecord),
    NextId(u64),
    Generation(u64),
}

/// All that one entry of the log changed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Delta {
    /// The index of the state before: there is none between that was missed.
    pub previous: u64,
    pub index: u64,
    pub updates: Vec<Update>,
}

fn put_or_delete<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, record: Option<Box<V>>) {
    match record {
        Some(record) => {
            table.insert(key, *record);
        }
        None => {
            table.remove(&key);
        }
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, most: usize) {
    queue.push_back(item);
    while queue.len() > most {
        queue.pop_front();
    }
}

impl State {
    /// Changes one record. Trimming is part of it, so that a follower that
    /// replays the updates ends with the same state.
    pub fn put(&mut self, update: Update) {
        match update {
            Update::Cluster(record) => self.cluster = record,
            Update::Format(format) => self.format = format,
            Update::Node(id, record) => put_or_delete(&mut self.nodes, id, record),
            Update::Removed(id, index) => {
                self.removed.insert(id, index);
                while self.removed.len() > MAX_REMOVED {
                    let oldest = self.removed.iter().min_by_key(|(_, index)| **index);
                    let Some(oldest) = oldest.map(|(id, _)| *id) else { break };
                    self.removed.remove(&oldest);
                }
            }
            Update::Role(role, record) => {
                self.roles.insert(role, record);
            }
            Update::Scheduling(settings) => self.scheduling = settings,
            Update::NameServers(records) => self.name_servers = records,
            Update::App(name, record) => put_or_delete(&mut self.apps, name, record),
            Update::Instance(id, record) => put_or_delete(&mut self.instances, id, record),
            Update::Run(id, record) => put_or_delete(&mut self.runs, id, record),
            Update::Database(name, record) => put_or_delete(&mut self.databases, name, record),
            Update::Volume(app, record) => put_or_delete(&mut self.volumes, app, record),
            Update::RetainedEnv(app, names) => put_or_delete(&mut self.retained_env, app, names),
            Update::GoneHost(host) => {
                self.gone_hosts.retain(|other| *other != host);
                push_bounded(&mut self.gone_hosts, host, MAX_GONE_HOSTS);
            }
            Update::Dropped(group, name) => {
                put_or_delete(&mut self.dropped, group, name);
                while self.dropped.len() > MAX_DROPPED {
                    self.dropped.pop_first();
                }
            }
            Update::Shares(shares) => self.shares = shares,
            Update::CacheLimits(limits) => self.cache_limits = limits,
            Update::Near(dc, networks) => put_or_delete(&mut self.near, dc, networks),
            Update::Geo(geo) => self.geo = *geo,
            Update::Transfers(transfers) => self.transfers = *transfers,
            Update::ZoneSerial(serial) => self.transfers.serial = Some(serial),
            Update::Domain(name, records) => put_or_delete(&mut self.domains, name, records),
            Update::Authority(record) => self.authority = record.map(|record| *record),
            Update::Certificate(name, record) => {
                put_or_delete(&mut self.certificates, name, record)
            }
            Update::Proof(token, record) => put_or_delete(&mut self.proofs, token, record),
            Update::Backup(record) => self.backup = record.map(|record| *record),
            Update::Alerting(settings) => self.alerting = *settings,
            Update::LogDrain(name, drain) => put_or_delete(&mut self.log_drains, name, drain),
            Update::Alert(id, alert) => put_or_delete(&mut self.alerts, id, alert),
            Update::Operator(name, record) => put_or_delete(&mut self.operators, name, record),
            Update::Operation(id, record) => put_or_delete(&mut self.operations, id, record),
            Update::Decision(record) => push_bounded(&mut self.decisions, record, MAX_DECISIONS),
            Update::Event(event) => push_bounded(&mut self.events, event, MAX_EVENTS),
            Update::Audit(entry) => push_bounded(&mut self.audit, entry, MAX_EVENTS),
            Update::Purge(record) => push_bounded(&mut self.purges, record, MAX_PURGES),
            Update::NextId(next) => self.next_id = next,
            Update::Generation(generation) => self.generation = generation,
        }
    }

    /// Applies what one entry changed.
    ///
    /// # Errors
    /// The delta's index when it does not follow the state: the follower has lost
    /// its place and must take the whole state.
    pub fn follow(&mut self, delta: Delta) -> Result<(), u64> {
        if delta.previous != self.index {
            return Err(delta.index);
        }
        for update in delta.updates {
            self.put(update);
        }
        self.index = delta.index;
        Ok(())
    }

    /// Whether this state replaces another one, which may be of a history that is over.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.generation, self.index) > (other.generation, other.index)
    }

    pub fn node_named(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.values().find(|node| node.name == name)
    }

    /// The name of a node, or its id once it was removed.
    pub fn node_name(&self, id: NodeId) -> String {
        self.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    /// Every data center that has a node, in the order in which they came.
    pub fn data_centers(&self) -> Vec<String> {
        let mut nodes: Vec<&NodeRecord> = self.nodes.values().collect();
        nodes.sort_by_key(|node| (node.joined, node.id));
        let mut seen = BTreeSet::new();
        nodes.iter().filter(|node| seen.insert(&node.dc)).map(|node| node.dc.clone()).collect()
    }

    pub fn role(&self, role: Role) -> RoleRecord {
        self.roles.get(&role).cloned().unwrap_or_default()
    }

    pub fn owns(&self, node: NodeId, role: Role) -> bool {
        self.roles.get(&role).is_some_and(|record| record.owners.contains_key(&node))
    }

    pub fn pin(&self, node: NodeId, role: Role) -> Option<Pin> {
        self.nodes.get(&node).and_then(|record| record.pins.get(&role).copied())
    }

    /// Refuses a domain that another app has.
    ///
    /// # Errors
    /// Says which app that is.
    pub fn refuse_taken_domain(
        &self,
        app: &str,
        domain: &str,
        paths: &[String],
    ) -> Result<(), Failure> {
        match self.apps.values().find(|other| other.name != app && other.claims(domain, paths)) {
            None => Ok(()),
            Some(other) => Err(Failure::new(
                Code::AlreadyExists,
                format!("the domain {domain} belongs to the app {}", other.name),
            )
            .next("give one of them another domain in its rung.toml")),
        }
    }

    /// The instances of one kind: the web processes, or the workers of a name.
    pub fn processes_of<'a>(
        &'a self,
        app: &'a str,
        process: Option<&'a str>,
    ) -> impl Iterator<Item = &'a InstanceRecord> {
        self.instances_of(app).filter(move |instance| instance.process.as_deref() == process)
    }

    /// All instances of an app.
    pub fn instances_of<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a InstanceRecord> {
        self.instances.values().filter(move |instance| instance.app == app)
    }
}
