//! Changes that operators ask for, and what they hear of them.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{Digest, OperationId, Prefix, Role};
use serde::{Deserialize, Serialize};

use super::{
    ArchiveSetting, BackupChange, CertificateChange, DnsChange, Engine, Locale, Operation, Purge,
    ShardChange,
};

/// A change that somebody asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Change {
    /// Runs a stored bundle as the next release of the app that its manifest names.
    Deploy {
        bundle: Digest,
    },
    /// A deploy that also sets variables. Only the new release sees them, and they are discarded
    /// if it fails. It is a separate change so that an older leader refuses it.
    DeployWithEnv {
        bundle: Digest,
        set: BTreeMap<String, String>,
    },
    /// Creates a console in the app's current release. It starts when a client attaches.
    Run {
        app: String,
        /// For the audit log. The client sends the command when it attaches.
        program: String,
        /// In a Compose project.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        service: Option<String>,
    },
    /// Runs a cron job now, without changing its schedule.
    RunCron {
        app: String,
        name: String,
    },
    /// Stops a deploy, a rollback, a change of variables or a run, and waits until it is rolled
    /// back.
    CancelOperation {
        id: OperationId,
    },
    /// Goes back to the given release, or to the one that the current one replaced.
    Rollback {
        app: String,
        release: Option<u32>,
        /// Allows a change of the image of a Compose service that has a volume.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accept_data_loss: bool,
    },
    /// Sets and removes variables, and restarts the app's processes one by one.
    SetEnv {
        app: String,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        /// Keeps the new values even if the app fails with them.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        no_rollback: bool,
    },
    /// Replaces the app's processes, with the same release and variables.
    Restart {
        app: String,
    },
    RemoveApp {
        app: String,
    },
    /// Removes the `/0` from `REDIS_URL` and `CACHE_URL` or adds it, with a rolling restart. Since
    /// format 22.
    SetRedisUrl {
        app: String,
        bare: bool,
    },
    /// Replaces the passwords of all stores of an app, with a rolling restart.
    RotatePasswords {
        app: String,
    },
    /// Moves an app's primaries, cache and processes to the region of a data center.
    MoveHome {
        app: String,
        dc: String,
    },
    /// Names the region of a data center, or leaves it to the measured round trips.
    SetRegion {
        dc: String,
        region: Option<String>,
    },
    /// Turns maintenance mode on or off. While it is on, load balancers respond with 503.
    SetMaintenance {
        app: String,
        on: bool,
    },
    /// Blocks or unblocks client networks. Load balancers respond to blocked ones with 403.
    SetBlocked {
        app: String,
        networks: Vec<Prefix>,
        on: bool,
    },
    /// Adds or removes up to 1,000 domains of an app, without a deploy.
    SetDomains {
        app: String,
        domains: Vec<String>,
        on: bool,
    },
    /// `scale web 4`: instances of an app. The app may be left out while there is one.
    ScaleWeb {
        app: Option<String>,
        count: u32,
    },
    /// `scale workers 0..50`: how many processes of a kind an app has, or within which
    /// bounds the cluster chooses that.
    ScaleProcesses {
        /// May be left out while there is one.
        app: Option<String>,
        /// `web`, or the name of a worker, which may be left out while there is one.
        process: Option<String>,
        min: u32,
        max: u32,
        #[serde(default)]
        target_wait_ms: Option<u64>,
    },
    /// `scale lb 2`: how many nodes have a role.
    ScaleRole {
        role: Role,
        count: u32,
    },
    /// `scale db --pool 7`. Without a size, the pool grows automatically.
    ScalePool {
        role: Role,
        size: Option<u32>,
    },
    /// `scale replicas 2 --database shop`. The count includes the primary.
    ScaleDatabase {
        database: String,
        count: u32,
    },
    Rebalance {
        action: Rebalance,
    },
    /// `ctl grow`. Only a database's own catalog records its shard keys, so the client lists the
    /// databases that may be split.
    Grow {
        split: Vec<String>,
    },
    AddRole {
        node: String,
        role: Role,
    },
    RemoveRole {
        node: String,
        role: Role,
    },
    /// Moves a role to a node, from the given one or from the one that the
    /// planner would give up first.
    Move {
        role: Role,
        node: String,
        from: Option<String>,
    },
    /// Records that registrars have the current names and addresses of the name servers.
    ConfirmNameServers,
    Drain {
        node: String,
    },
    /// `on`: nothing new is placed on the node. Off also ends a drain.
    Cordon {
        node: String,
        on: bool,
    },
    RemoveNode {
        node: String,
        /// Needed if the removal leaves a store without a majority.
        #[serde(default)]
        consent: Consent,
    },
    /// Restarts nodes one at a time with another `rungd` binary.
    Upgrade {
        upgrade: super::UpgradeRequest,
    },
    /// Moves everything out of a data center.
    DrainDc {
        dc: String,
    },
    /// Starts a new generation of every shard that has lost a majority of its replicas.
    RecoverStores {
        #[serde(default)]
        consent: Consent,
    },
    /// Moves everything out of a data center, and goes on without what was lost with it.
    FailOver {
        dc: String,
        #[serde(default)]
        consent: Consent,
    },
    /// Shares new clients out over data centers; without shares each has the nearest.
    SplitTraffic {
        shares: BTreeMap<String, u32>,
    },
    /// Clients of these networks, and no others, are near to a data center.
    SetNear {
        dc: String,
        networks: Vec<Prefix>,
    },
    /// Replaces or removes the database that locates clients.
    SetGeoDatabase {
        database: Option<super::GeoDatabase>,
    },
    /// Replaces the location of a data center. An empty one removes it.
    LocateDc {
        dc: String,
        location: super::DcLocation,
    },
    /// Adds or removes the TSIG key of a secondary name server.
    Secondary {
        change: super::SecondaryChange,
    },
    /// What the caches of all apps may take on a node, or on every node that has no limit of
    /// its own.
    LimitCaches {
        node: Option<String>,
        bytes: Option<u64>,
    },
    /// Lets a data center take work again.
    UndrainDc {
        dc: String,
    },
    /// Makes the copy on a node the primary of a database's shard. The database
    /// may be left out while there is one.
    Promote {
        node: String,
        database: Option<String>,
        shard: u32,
        /// When a majority of the copies is lost, what they had may be lost.
        #[serde(default)]
        consent: Consent,
    },
    /// Makes a new generation of a database from what a majority of its copies that
    /// is lost for good has left.
    RecoverDatabase {
        database: String,
        shard: u32,
        /// The node whose copy is taken; the one that has the most when left out.
        from: Option<String>,
        consent: Consent,
    },
    /// Creates an empty database.
    CreateDatabase {
        name: String,
    },
    /// Creates an empty database whose statements are executed by this engine. Leaders that
    /// know of one engine only refuse it.
    CreateDatabaseOn {
        name: String,
        engine: Engine,
    },
    /// Creates an empty database on PostgreSQL with a locale. It is a separate change so that an
    /// older leader refuses it instead of ignoring the locale.
    CreatePostgresDatabase {
        name: String,
        locale: Locale,
    },
    /// Sets and resets server settings of a database on PostgreSQL.
    ConfigureDatabase {
        database: String,
        #[serde(default)]
        set: BTreeMap<String, String>,
        #[serde(default)]
        reset: Vec<String>,
    },
    /// Restarts the servers of a database on PostgreSQL, one at a time.
    RestartDatabase {
        database: String,
    },
    /// Changes a login or a role of a database on PostgreSQL.
    DatabaseRole {
        database: String,
        name: String,
        change: crate::RoleChange,
    },
    /// Changes the major version of a database on PostgreSQL.
    UpgradeDatabase {
        database: String,
        change: super::DatabaseUpgrade,
    },
    /// Removes an app as `remove-app` does, and deletes its database and its jobs.
    RemoveAppAndData {
        app: String,
        /// Where the last backup of its database is, if one was made.
        #[serde(default)]
        backup: Option<String>,
    },
    /// Deletes a database with all that it holds.
    RemoveDatabase {
        name: String,
        /// Where its last backup is, if one was made.
        #[serde(default)]
        backup: Option<String>,
    },
    /// Deletes a volume that its app does not use.
    RemoveVolume {
        app: String,
        #[serde(default)]
        accept_data_loss: bool,
    },
    /// Gives a database the place and the name of another one, which is deleted.
    ReplaceDatabase {
        name: String,
        by: String,
    },
    /// Archives a database from now on, or no longer.
    ArchiveDatabase {
        database: String,
        #[serde(default)]
        archive: Option<ArchiveSetting>,
    },
    /// Changes the records that a domain's owner gives.
    Dns {
        domain: String,
        change: DnsChange,
    },
    /// Every edge forgets responses before their time.
    Purge {
        purge: Purge,
    },
    /// Changes over how many shards a database is spread.
    Shards {
        database: String,
        change: ShardChange,
    },
    /// Changes which certificates there are, and where they come from.
    Certificates {
        change: CertificateChange,
    },
    /// Changes a receiver, a rule or a silence of alerts.
    Alert {
        change: super::AlertChange,
    },
    /// Adds a log drain, or removes it if there are no settings.
    SetLogDrain {
        name: String,
        settings: Option<super::LogDrainSettings>,
        #[serde(default)]
        replace: bool,
    },
    /// Adds or removes an operator.
    Operator {
        change: super::OperatorChange,
    },
    /// Changes the setup of off-site backups, or resumes restored apps.
    Backup {
        change: BackupChange,
    },
}

/// What an operator takes upon himself when data may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Consent {
    /// What only lost copies have may be lost.
    pub data_loss: bool,
    /// The lost copies are off, or cut off from everybody.
    pub fenced: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeRequest {
    pub change: Change,
    /// Only plan it.
    #[serde(default)]
    pub dry_run: bool,
    /// Refuse when the state is not the one of this index.
    #[serde(default)]
    pub if_index: Option<u64>,
    /// Who asks, as `ctl` names the user; the audit log adds what the socket proves.
    #[serde(default)]
    pub requested_by: String,
    /// The token of a remote operator, whose rights the leader checks again. The node that
    /// receives the request always overwrites it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_hash: Option<Digest>,
    /// For the release history, if the change is a deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<super::ReleaseSource>>,
    /// For a deploy: the ID of the unsaved files with which new directories of the volume start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopt: Option<Box<str>>,
    /// For a deploy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<Box<DataGuard>>,
}

/// The client's input to the check that stops a deploy from hiding data. Older leaders have no such
/// check, and ignore it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataGuard {
    pub accept_data_loss: bool,
    /// The services that would lose data in a restart, each with examples of its files.
    pub unsaved: BTreeMap<String, String>,
    /// Waives only the check of variables, which `accept_data_loss` includes.
    pub accept_missing_secrets: bool,
    /// For unset variables of the Compose files: the services that read them, each with the variable
    /// that it gets, or an empty string for another setting. Any service may read an unlisted one.
    pub readers: BTreeMap<String, BTreeSet<(String, String)>>,
    /// For a deploy under another name: the app whose outside stores it must not start with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<String>,
    /// The directories of the volume that the new release no longer mounts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmount: Vec<String>,
}

impl DataGuard {
    /// For a request without one. Its client cannot send `--accept-data-loss`, and so is only warned.
    pub fn unstated() -> Self {
        Self { accept_data_loss: true, ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum ChangeAnswer {
    /// The state already is what was asked for.
    Nothing {
        index: u64,
    },
    /// The answer to a dry run: what would be done, planned from this index.
    Plan {
        index: u64,
        summary: String,
        steps: Vec<String>,
    },
    Started {
        operation: Operation,
    },
}

/// The forms of `ctl rebalance`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rebalance {
    Start,
    /// Like `Start`, with one step for each planned move.
    Preview,
    On,
    Off,
    Unpin,
}
