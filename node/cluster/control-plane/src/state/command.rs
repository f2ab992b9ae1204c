//! What the control log is made of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use rung_api::soft::SealedCopy;
use rung_api::{
    ArchiveSetting, BackupTarget, CertificateAuthority, DnsChange, IssuedCertificate, Locale,
    Purge, TrialRestore,
};
use rung_bundle::Manifest;
use rung_proto::format::{first_format, is_first_format};
use rung_proto::run::RunResult;
use rung_proto::{
    Digest, Failure, GroupId, Incarnation, InstanceId, NodeId, OperationId, Prefix, Role,
};
use serde::{Deserialize, Serialize};

pub use self::alerts::AlertCommand;
pub use self::dns::{GeoCommand, SecondaryCommand};
pub use self::placement::PlacementCommand;
pub use self::scheduler::SchedulerCommand;
use crate::state::database_upgrades::UpgradeCommand;
use crate::state::idempotency::{Decision, IdempotencyKey};
use crate::state::operation::{NewOperation, StepUpdate};
use crate::state::restore::RestoredApp;
use crate::state::sealed::Sealed;
use crate::state::secrets::Hash;
use crate::state::{
    ClusterRecord, DiscoveredQueues, NodeRecord, Pin, PublicAddress, Scale, SlotRanges, StoreKind,
    Trouble,
};

mod alerts;
mod dns;
mod placement;
mod scheduler;

/// One entry of the control log.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The proposer's clock, milliseconds since 1970. It is used for what
    /// people read and for expiry, never to decide who owns what.
    pub at_ms: u64,
    /// Refuse when the state has moved past this index.
    #[serde(default)]
    pub if_index: Option<u64>,
    /// Who asked, for the audit log; empty for what the cluster does by itself.
    #[serde(default)]
    pub by: String,
    pub command: Command,
}

fn cache_role() -> Role {
    Role::Cache
}

fn is_cache_role(role: &Role) -> bool {
    *role == Role::Cache
}

/// A change of the control state.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    CreateCluster {
        cluster: ClusterRecord,
        first: Box<NodeRecord>,
        key: Hash,
        ca_key: Sealed,
        /// The format that the cluster speaks from its first entry on.
        #[serde(default = "first_format", skip_serializing_if = "is_first_format")]
        format: u32,
    },
    /// Every node understands a newer format: the cluster speaks it from now on.
    SetFormat {
        format: u32,
    },
    /// Burns a use of a token and admits the holder of `key` as a node.
    AdmitNode {
        token: Hash,
        key: Hash,
        node: Box<NodeRecord>,
    },
    /// A node that started again says where it is.
    UpdateNode {
        node: NodeId,
        incarnation: Incarnation,
        mesh: SocketAddr,
        admin: SocketAddr,
        public: IpAddr,
        /// See [`NodeRecord::addresses`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<PublicAddress>,
        version: String,
    },
    SetPin {
        node: NodeId,
        role: Role,
        pin: Option<Pin>,
    },
    SetCordoned {
        node: NodeId,
        on: bool,
    },
    SetDraining {
        node: NodeId,
        on: bool,
    },
    RemoveNode {
        node: NodeId,
    },
    SetRoleWant {
        role: Role,
        want: u32,
    },
    AssignRole {
        role: Role,
        node: NodeId,
    },
    ReleaseRole {
        role: Role,
        node: NodeId,
    },
    /// Records that registrars have the current names and addresses of the name servers.
    ConfirmNameServers,
    /// Moves times that lie in the future back to the present; see [`crate::decisions::clock`].
    CorrectClock {
        ahead_ms: u64,
    },
    CreateToken {
        hash: Hash,
        expires_ms: u64,
        uses: u32,
    },
    RevokeToken {
        id: String,
    },
    /// Adds or replaces an operator. An empty `created_by` stands for the proposer.
    PutOperator(Box<rung_api::Operator>),
    RemoveOperator {
        name: String,
    },
    PutRelease {
        app: String,
        release: u32,
        digest: Digest,
        size: u64,
        manifest: Box<Manifest>,
    },
    /// Which release a data center should run.
    /// How new clients are shared out over data centers.
    SetShares {
        shares: BTreeMap<String, u32>,
    },
    /// The networks whose clients are near to a data center.
    SetNear {
        dc: String,
        networks: Vec<Prefix>,
    },
    Placement(PlacementCommand),
    Volume {
        app: String,
        change: crate::state::VolumeCommand,
    },
    Geo(GeoCommand),
    Scheduler(SchedulerCommand),
    Secondary(SecondaryCommand),
    Alert(AlertCommand),
    /// Adds a log drain, or replaces its settings.
    PutLogDrain {
        name: String,
        apps: std::collections::BTreeSet<String>,
        no_requests: bool,
        settings: Sealed,
    },
    RemoveLogDrain {
        name: String,
    },
    /// What caches may take on a node, or on every node that has no limit of its own.
    LimitCaches {
        node: Option<NodeId>,
        bytes: Option<u64>,
    },
    SetTarget {
        app: String,
        dc: String,
        release: u32,
    },
    /// The release that everything runs from now on.
    SetCurrent {
        app: String,
        release: u32,
    },
    SetReleaseSource {
        app: String,
        release: u32,
        source: rung_api::ReleaseSource,
    },
    /// Forgets a release that never became current.
    DropRelease {
        app: String,
        release: u32,
    },
    /// How many web processes there are until somebody says otherwise.
    SetWebWant {
        app: String,
        want: u32,
    },
    /// How many processes of a kind there are, or within which bounds the cluster
    /// chooses that.
    SetScale {
        app: String,
        process: Option<String>,
        scale: Scale,
    },
    /// How many there are from now on, within their bounds.
    SetWant {
        app: String,
        process: Option<String>,
        want: u32,
    },
    SetEnv {
        app: String,
        sealed: Sealed,
        names: Vec<String>,
    },
    /// Saves the app's variables so that a change of them can be rolled back.
    SaveEnv {
        app: String,
    },
    /// Restores the saved variables with their version, so that the instances that still have
    /// them keep running.
    RestoreEnv {
        app: String,
    },
    DiscardSavedEnv {
        app: String,
    },
    /// Stores variables for one release. The next [`Command::SetCurrent`] makes them the app's if
    /// it names that release, and discards them otherwise.
    StageEnv {
        app: String,
        release: u32,
        sealed: Sealed,
        names: Vec<String>,
    },
    /// Creates an app without a release, to hold variables.
    CreateApp {
        app: String,
    },
    /// Forgets everything of a stopped app except its variables.
    ResetApp {
        app: String,
    },
    Run(RunCommand),
    /// Fails a running operation, which then rolls back.
    CancelOperation {
        id: OperationId,
    },
    SetDiscoveredQueues {
        app: String,
        worker: String,
        queues: DiscoveredQueues,
    },
    /// Stores the verifier of an app's password for a role. Earlier releases know this command
    /// for the cache only, which explains its encoding.
    #[serde(rename = "set_cache")]
    SetVerifier {
        app: String,
        #[serde(default = "cache_role", skip_serializing_if = "is_cache_role")]
        role: Role,
        verifier: String,
    },
    /// Replaces verifiers of an app and its stores; see [`crate::queries::passwords`].
    ReplaceVerifiers {
        app: String,
        verifiers: crate::state::bindings::ByRole,
    },
    /// Changes the URL of an app's Redis or cache; see [`crate::state::redis_urls`].
    SetBareUrl {
        app: String,
        role: Role,
        on: bool,
    },
    /// Marks the stores of an app that is being removed.
    OrphanStores {
        app: String,
    },
    SetMaintenance {
        app: String,
        on: bool,
    },
    /// Records what the app's web instances return for its page.
    SetPageResult {
        app: String,
        result: rung_api::page::PageResult,
    },
    /// Blocks or unblocks client networks.
    SetBlocked {
        app: String,
        networks: Vec<rung_proto::Prefix>,
        on: bool,
    },
    /// Adds or removes customers' domains. A removal includes their certificates.
    SetDomains {
        app: String,
        domains: Vec<String>,
        on: bool,
    },
    /// Takes an app down; its record goes when the last instance has.
    StartRemoval {
        app: String,
    },
    RemoveApp {
        app: String,
    },
    PlaceInstance {
        app: String,
        release: u32,
        env_version: u64,
        node: NodeId,
        /// Which worker it is; a web process has no name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        process: Option<String>,
    },
    DrainInstance {
        id: InstanceId,
    },
    /// Drains a worker that the autoscaler no longer needs, with up to a day to exit. A later
    /// [`Command::DrainInstance`] shortens that to its `drain_timeout`.
    RetireInstance {
        id: InstanceId,
    },
    RemoveInstance {
        id: InstanceId,
    },
    Database {
        database: String,
        change: DatabaseCommand,
    },
    /// The control group was made anew, from the log of one node.
    BeginGeneration {
        generation: u64,
        node: NodeId,
    },
    /// The records that a domain's owner gives.
    Dns {
        domain: String,
        change: DnsChange,
    },
    /// Every edge forgets responses before their time.
    Purge(Purge),
    /// Stops serving a static file from these releases.
    WithdrawFile {
        app: String,
        name: String,
        releases: Vec<u32>,
    },
    Certificates(CertificateCommand),
    Backup(BackupCommand),
    StartOperation(Box<NewOperation>),
    /// Decides a change that has an idempotency key, unless the key has a decision already.
    Decide {
        key: IdempotencyKey,
        decision: Decision,
    },
    /// Carries out a step of an operation, or records how it went, if the
    /// operation still is where the runner saw it.
    AdvanceOperation {
        id: OperationId,
        update: Box<StepUpdate>,
    },
    Note {
        kind: String,
        message: String,
        node: Option<String>,
        app: Option<String>,
    },
    /// Several changes as one, all of them or none.
    All(Vec<Command>),
}

/// A change of off-site backups, or of a restored app.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupCommand {
    Setup {
        target: BackupTarget,
        secrets: Sealed,
        keep_ms: u64,
    },
    Retain {
        keep_ms: u64,
    },
    /// Schedules a shorter retention period for a day later.
    RetainLater {
        keep_ms: u64,
    },
    Stop,
    /// Ignored unless the setup still has this revision.
    RecordTrial {
        revision: u64,
        trial: TrialRestore,
    },
    /// Resuming also starts an app whose restore did not finish.
    SetPaused {
        app: String,
        paused: bool,
    },
    /// Stops all processes of an app while its data is replaced.
    StopApp {
        app: String,
    },
    /// Makes every node discard the keys of an app's cache, also one that applies this late.
    EmptyCache {
        app: String,
    },
    /// Creates or updates an app whose data is back, and starts it.
    PutApp(Box<RestoredApp>),
}

/// A change of a run; see [`crate::state::RunRecord`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunCommand {
    /// Places or moves a run that has not started.
    Assign {
        id: InstanceId,
        node: NodeId,
    },
    Start {
        id: InstanceId,
        node: NodeId,
        incarnation: Incarnation,
    },
    Finish {
        id: InstanceId,
        result: RunResult,
    },
    /// Handles a due time of a cron job: creates its run, or skips it if one is active.
    Fire {
        app: String,
        name: String,
        due_ms: u64,
    },
}

/// A change of one database.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseCommand {
    /// Makes it with one shard; nothing happens when it is there.
    Create {
        verifier: String,
        #[serde(default, skip_serializing_if = "StoreKind::is_database")]
        kind: StoreKind,
    },
    /// Who creates the group of a shard that nobody has created yet.
    Found { shard: u32, node: NodeId },
    /// The founder says that the group exists.
    Founded { shard: u32, node: NodeId },
    /// Who keeps only the log.
    SetWitness { shard: u32, node: Option<NodeId> },
    /// Who should become the primary.
    Prefer { shard: u32, node: Option<NodeId> },
    /// Records a decision of the scheduler.
    Place { shard: u32, set: Box<crate::state::ReplicaSet> },
    /// Records the operator's choice of a primary.
    PinPrimary { shard: u32, node: Option<NodeId> },
    /// Overrides the role's replica count for this store.
    SetReplicaCount { count: Option<u32> },
    /// Begins a new generation: from now on no copy takes part in the shard's group.
    BeginRecovery { shard: u32, generation: u64, survivors: BTreeSet<NodeId>, from: Option<NodeId> },
    /// Which survivor the new generation is made from, and what it has.
    ChooseSurvivor { shard: u32, generation: u64, node: NodeId, fork: SealedCopy },
    /// The group of the new generation exists: it is the shard's from now on.
    Recovered { shard: u32, generation: u64 },
    /// Where it is archived, if anywhere.
    SetArchive { archive: Option<ArchiveSetting> },
    /// Sets the locale of a database on PostgreSQL before its server is initialized.
    SetLocale { locale: Locale },
    /// Replaces the server settings of a database on PostgreSQL.
    Configure { settings: BTreeMap<String, String> },
    /// Begins a rolling restart of a database on PostgreSQL.
    Restart,
    /// Adds, replaces or removes a further login of a database on PostgreSQL.
    SetLogin { name: String, login: Option<crate::state::logins::LoginRecord> },
    /// Records that an import has policies that restrict these roles.
    RequireLogin { roles: String },
    /// Replaces the password of a further database.
    SetVerifier { verifier: String },
    /// Makes it a fork, which is deleted at that time.
    SetExpiry { expires_ms: u64 },
    /// A step of a major version upgrade of PostgreSQL.
    Upgrade(UpgradeCommand),
    /// Records the next step of an import, or confirms the current one.
    SetImport(Box<crate::state::import::ImportRecord>),
    /// A step of enabling Citus.
    Citus(crate::state::citus::CitusCommand),
    /// A step of a physical restore.
    Staging(crate::state::staging::StagingCommand),
    /// Brings a shard into being, without rows.
    AddShard { shard: u32 },
    /// Deletes a shard, whose rows are elsewhere.
    DropShard { shard: u32 },
    /// Which slots each shard should have.
    SetSlots { slots: BTreeMap<u32, SlotRanges> },
    /// Deletes it with all that it holds.
    Remove,
    /// Another one gets its place and its name.
    Replace { by: String },
    /// No node has a copy of these groups of a store that was removed.
    Forget { groups: Vec<GroupId> },
}

/// A change of the certificates that balancers show.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateCommand {
    /// Who gives them, and what the cluster tells it of itself.
    SetAuthority {
        authority: Option<CertificateAuthority>,
        account: Option<Sealed>,
    },
    /// The account that the authority has made.
    KeepAccount {
        account: Sealed,
    },
    /// Every balancer gives this answer to whoever asks for the token.
    Prove {
        token: String,
        domain: String,
        answer: String,
    },
    Put {
        domain: String,
        certificate: IssuedCertificate,
        key: Sealed,
        given: bool,
    },
    /// There is none, or no new one.
    Failed {
        domain: String,
        trouble: Trouble,
    },
    /// A new one is asked for now.
    Want {
        domain: String,
    },
    Remove {
        domain: String,
    },
}

/// What a command gives back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    Admitted(NodeId),
    Operation(OperationId),
}

/// How a proposal went: what it gave back, or why nothing was changed.
pub type Outcome = Result<Answer, Failure>;

/// The variables of an app, before they are sealed.
pub type Environment = BTreeMap<String, String>;
