//! What nodes say to each other above the mesh: the services, the streams and
//! their messages.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rung_api::soft::first_generation;
use rung_api::{
    ChangeAnswer, ChangeRequest, ExternalAccount, Scaling, Token, TokenCreated, TokenRequest,
};
use rung_control_plane::state::bindings::{ByRole, password_fields};
use rung_control_plane::state::command::AlertCommand;
use rung_control_plane::state::idempotency::IdempotencyKey;
use rung_control_plane::state::restore::Restore;
use rung_control_plane::state::{Pin, PublicAddress};
use rung_control_plane::{Delta, State};
use rung_proto::format::first_format;
use rung_proto::{
    ClusterId, Code, Digest, Failure, Incarnation, NodeId, OperationId, Role, encoding,
};
use rung_transport::{CallRefusal, StreamKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Numbered services of the mesh. A number is never used for something else.
pub mod service {
    /// Has no handler: a call only makes the mesh connect.
    pub const PROBE: u16 = 0;
    pub const RAFT: u16 = 1;
    pub const MEMBERSHIP: u16 = 2;
    pub const SOFT_STATE_PATCH: u16 = 33;
    pub const CONTROL_GROUP: u16 = 5;
    pub const FETCH_BUNDLE: u16 = 6;
    /// Calls of actors by address.
    pub const ACTORS: u16 = 8;
    pub const DATABASE_TOP: u16 = 9;
    /// Closes a database session.
    pub const DATABASE_TERMINATE: u16 = 47;
    /// What an instance returns for its app's page.
    pub const INSTANCE_PAGE: u16 = 48;
    /// What tails of former generations a node has.
    pub const TAILS: u16 = 10;
    pub const DATABASE_SCRUB: u16 = 11;
    /// Faults on purpose.
    pub const CHAOS: u16 = 12;
    /// What the copies of a database on PostgreSQL ask each other.
    pub const POSTGRES: u16 = 13;
    /// A message that a client of a cache has published.
    pub const CACHE_MESSAGE: u16 = 14;
    /// What the edge of a node holds.
    pub const CDN_STORED: u16 = 15;
    /// What a node did for a request that is traced.
    pub const TRACE: u16 = 16;
    /// A node's supervision tree.
    pub const ACTOR_TREE: u16 = 17;
    /// Operations on the metadata of buckets.
    pub const FILES: u16 = 18;
    /// Flushes and trial restores of off-site backups.
    pub const BACKUPS: u16 = 19;
    /// Replication of the history of metrics.
    pub const HISTORY: u16 = 24;
    /// A node's wall clock.
    pub const CLOCK: u16 = 44;
    /// The counter of disk heartbeats.
    pub const DISK_HEARTBEAT: u16 = 55;
    /// Tests the network of a node's containers.
    pub const CONTAINER_NETWORK: u16 = 58;
    /// The files that an app has written into its own folder.
    pub const UNSAVED_FILES: u16 = 41;
}

/// Names of the actors that other nodes may call; both have the role control.
pub mod actor {
    /// Nodes without a replica of the control group refuse their requests.
    pub const ROLE: rung_proto::Role = rung_proto::Role::Control;
    /// Takes a `LeaderRequest`.
    pub const LEADER_REQUESTS: &str = "leader-requests";
    /// Takes an `EnvRequest`.
    pub const APP_ENV: &str = "app-env";
}

/// A balancer's requests to an instance; see the load balancer's crate.
pub const STREAM_HTTP: StreamKind = StreamKind(1);
/// A snapshot of a group.
pub const STREAM_SNAPSHOT: StreamKind = StreamKind(2);
/// The read barrier of a replica.
pub const STREAM_QUERY: StreamKind = rung_consensus::QUERY_STREAM;
/// A bundle, asked for by its digest.
pub const STREAM_BUNDLE: StreamKind = StreamKind(3);
/// The control state, followed.
pub const STREAM_FOLLOW: StreamKind = StreamKind(4);
/// Log lines.
pub const STREAM_LOGS: StreamKind = StreamKind(5);
/// A search in the logs of a node.
pub const STREAM_LOG_SEARCH: StreamKind = StreamKind(15);
/// Statements for a copy of a database.
pub const STREAM_SQL: StreamKind = StreamKind(6);
/// Between the session of a queue's client and the broker.
pub const STREAM_QUEUE: StreamKind = StreamKind(7);
/// Between a client and the server of a database on PostgreSQL.
pub const STREAM_POSTGRES: StreamKind = StreamKind(8);
/// A forwarded backup or restore of a database.
pub const STREAM_DUMP: StreamKind = StreamKind(20);
/// Commands of a cache's client for the node that has its keys.
pub const STREAM_CACHE: StreamKind = StreamKind(9);
/// The connection of a Redis client, relayed to the primary.
pub const STREAM_REDIS: StreamKind = StreamKind(16);
/// A client that attaches to the run whose id is the header.
pub const STREAM_RUN: StreamKind = StreamKind(10);
/// A volume that moves to the calling node.
pub const STREAM_VOLUME: StreamKind = StreamKind(30);
/// A blob of a bucket.
pub const STREAM_FILES: StreamKind = StreamKind(11);
/// A connection to a port of a Compose service.
pub const STREAM_SERVICE: StreamKind = StreamKind(12);

/// What a joiner says to a seed, before it has an identity.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinRequest {
    Join(Box<Joiner>),
    /// From a member that is not on the mesh: it is starting, or has isolated itself.
    Storage(Notice),
    /// From a member that is about to open old data. The response is empty. Releases up to 0.8
    /// cannot decode it, and refuse it with the code `usage`.
    CheckVersion,
    /// Who is known by its key asks for a certificate in place of one that has
    /// expired.
    Renew {
        node: NodeId,
        #[serde(with = "serde_bytes")]
        csr: Vec<u8>,
        now_ms: u64,
    },
}

/// A request on the channel for joins, which is open to anyone. Only members know the IDs of runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// Asks for the node's last known start.
    Starting(NodeId),
    /// A copy of the receiver's data directory was started at this address.
    Clone(Runs, std::net::SocketAddr),
    /// Reports a slow disk, and asks how the receiver's compares.
    Disk { node: NodeId, runs: Runs, symptom: Symptom, is_isolated: bool },
}

/// The random ID of a run, and the counter. Without the ID, a node could count past its loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stamp(pub(crate) u64, pub(crate) u64);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Runs {
    /// The last stamp of each recent run, the current one last.
    pub(crate) recent: Vec<Stamp>,
    /// The runs whose loss the node has dealt with.
    pub(crate) lost: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    /// No sync has returned for this long.
    Stalled(Duration),
    /// Syncs keep taking this long.
    Slow(Duration),
    /// The node is isolated, and waits until the disk has been healthy for this long.
    Recovering(Duration),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Joiner {
    #[serde(with = "serde_bytes")]
    pub secret: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub csr: Vec<u8>,
    pub node: NodeId,
    pub name: String,
    pub dc: String,
    pub mesh: SocketAddr,
    pub admin: SocketAddr,
    pub public: IpAddr,
    /// See `NodeRecord::addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<PublicAddress>,
    pub pins: BTreeMap<Role, Pin>,
    pub version: String,
    /// The newest format that it understands.
    #[serde(default = "first_format")]
    pub format: u32,
    /// The joiner's clock.
    pub now_ms: u64,
}

/// What a node that was let in needs to take part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Welcome {
    pub cluster: ClusterId,
    pub cluster_name: String,
    pub node: NodeId,
    #[serde(with = "serde_bytes")]
    pub certificate: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub ca_certificate: Vec<u8>,
    pub peers: Vec<Contact>,
}

/// Where a node is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Contact {
    pub node: NodeId,
    pub mesh: SocketAddr,
    #[serde(default)]
    pub incarnation: Incarnation,
}

/// Things that only the leader of the control group can do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderRequest {
    Change(ChangeRequest),
    /// A change that is made at most once, however often it is sent.
    KeyedChange {
        request: ChangeRequest,
        key: IdempotencyKey,
        /// Whether an earlier attempt may have been committed, or may still be on its way.
        is_retry: bool,
    },
    CreateToken(TokenRequest),
    RevokeToken {
        id: String,
        by: String,
    },
    Tokens,
    Admit(Box<Joiner>),
    /// A certificate for a key that a node was admitted with.
    Renew {
        node: NodeId,
        #[serde(with = "serde_bytes")]
        csr: Vec<u8>,
    },
    /// A certificate by which a node's clients of SQL know it.
    CertifyServer {
        node: NodeId,
        #[serde(with = "serde_bytes")]
        csr: Vec<u8>,
    },
    /// A node that started says where it is.
    Started {
        node: NodeId,
        incarnation: Incarnation,
        mesh: SocketAddr,
        admin: SocketAddr,
        public: IpAddr,
        /// See `NodeRecord::addresses`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<PublicAddress>,
        version: String,
        /// The newest format that it understands.
        #[serde(default = "first_format")]
        format: u32,
    },
    /// Who takes part in the control group, confirmed by a quorum.
    Members,
    /// The last entry of the control log, confirmed by a quorum.
    Position,
    /// Writes a remote operator's access to secrets or data to the audit log.
    RecordAccess {
        token_hash: Digest,
        action: String,
    },
    /// The password for a credential name, of any role.
    #[serde(rename = "database_password")]
    Password {
        #[serde(rename = "database")]
        credential: String,
    },
    /// Why there are as many processes of each kind as there are.
    Scaling,
    /// The key of the certificate that balancers show for a domain, with its version.
    CertificateKey {
        domain: String,
    },
    /// The secrets of the backup target.
    BackupSecrets,
    /// The secrets of all TSIG keys, for a name server.
    TsigSecrets,
    /// The endpoints of all alert receivers.
    AlertEndpoints,
    /// The settings of a log drain.
    LogDrain {
        name: String,
    },
    /// Commits the outcome of a delivery, or an alert that was raised without a quorum.
    RecordAlert(AlertCommand),
    /// Adds an entry to `ctl events`.
    RecordEvent {
        kind: String,
        message: String,
        node: String,
        app: String,
    },
    /// Commits a step of a physical restore.
    StageRestore {
        database: String,
        command: rung_control_plane::state::staging::StagingCommand,
    },
    /// Commits a step of an import.
    SetImport {
        database: String,
        record: Box<rung_control_plane::state::import::ImportRecord>,
    },
    /// Makes deploys need `[db] login`, because an import restricts these roles. Format 22.
    RequireLogin {
        database: String,
        roles: String,
    },
    /// Starts a restore.
    Restore(Box<RestoreRequest>),
    /// Permission to start a job of a restore, by its key.
    RestoreSource {
        operation: OperationId,
        key: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    pub restore: Restore,
    /// Those of the backup.
    pub variables: SecretVariables,
    /// The passwords that new stores and logins get, by credential name without the ID.
    #[serde(default)]
    pub passwords: SecretVariables,
    /// For both, see [`rung_api::AppRestoreRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choice: Option<rung_api::RestoredVariables>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share_stores: bool,
    /// `None` for the cluster's own target.
    pub source: Option<BackupSource>,
    pub dry_run: bool,
    pub requested_by: String,
}

/// The variables of an app. Their values never appear in a log.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SecretVariables(pub BTreeMap<String, String>);

impl std::fmt::Debug for SecretVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// By receiver, each with its version.
pub type AlertEndpoints = BTreeMap<String, (u64, rung_api::AlertEndpoint)>;

/// A backup target, with the secrets that open it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupSource {
    pub target: rung_api::BackupTarget,
    pub secrets: rung_api::BackupSecrets,
}

impl LeaderRequest {
    /// Whether asking again, after an answer that did not come, does no harm.
    pub fn is_idempotent(&self) -> bool {
        match self {
            LeaderRequest::Change(request) => request.dry_run,
            LeaderRequest::Restore(request) => request.dry_run,
            // A first attempt is not repeated here: a refusal would pass for its outcome.
            LeaderRequest::KeyedChange { is_retry, .. } => *is_retry,
            LeaderRequest::CreateToken(_) | LeaderRequest::RevokeToken { .. } => false,
            LeaderRequest::Tokens
            | LeaderRequest::Admit(_)
            | LeaderRequest::Renew { .. }
            | LeaderRequest::CertifyServer { .. }
            | LeaderRequest::Started { .. }
            | LeaderRequest::Members
            | LeaderRequest::Position
            | LeaderRequest::RecordAccess { .. }
            | LeaderRequest::Password { .. }
            | LeaderRequest::Scaling
            | LeaderRequest::TsigSecrets
            | LeaderRequest::AlertEndpoints
            | LeaderRequest::LogDrain { .. }
            | LeaderRequest::RecordAlert(_)
            | LeaderRequest::RecordEvent { .. }
            | LeaderRequest::BackupSecrets
            | LeaderRequest::SetImport { .. }
            | LeaderRequest::RequireLogin { .. }
            | LeaderRequest::StageRestore { .. }
            | LeaderRequest::RestoreSource { .. }
            | LeaderRequest::CertificateKey { .. } => true,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderAnswer {
    Change(ChangeAnswer),
    /// The final failure of a retried change.
    ChangeFailed(rung_proto::Failure),
    TokenCreated(TokenCreated),
    Token(Token),
    Tokens(Vec<Token>),
    Welcome(Box<Welcome>),
    /// In DER.
    ServerCertificate(serde_bytes::ByteBuf),
    Index(u64),
    Position {
        generation: u64,
        index: u64,
    },
    /// Voters and learners.
    Members(Vec<NodeId>),
    #[serde(rename = "database_password")]
    Password(String),
    Scaling(Vec<Scaling>),
    /// By key name, each with its version.
    TsigSecrets(BTreeMap<String, (u64, rung_api::TsigSecret)>),
    AlertEndpoints(AlertEndpoints),
    /// With its version.
    LogDrain(u64, rung_api::LogDrainSettings),
    /// In PEM, and the version of the certificate that it belongs to.
    CertificateKey {
        key: String,
        version: u64,
    },
    BackupSecrets {
        secrets: rung_api::BackupSecrets,
        revision: u64,
    },
    /// `None` if the job is not wanted any more.
    RestoreSource(Option<BackupSource>),
}

/// How a request to the leader went. It travels inside the answer, so that "I do
/// not lead" is told apart from a refusal.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderReply {
    Answer(Box<LeaderAnswer>),
    Refused(rung_proto::Failure),
    /// Nothing was done; ask that one.
    NotLeader {
        leader: Option<NodeId>,
    },
}

/// The leader tells a node to take part in the control group, or not to; or whoever
/// begins a new generation, to stop.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ControlGroupRequest {
    Open {
        #[serde(with = "serde_bytes")]
        cluster_key: Vec<u8>,
    },
    Leave,
    /// Tell of your part in it; answered with a `Told`.
    Survey,
    /// Accept this generation: take no part in the group any more. Answered with the
    /// last entry of the log, a `LogPlace`.
    Seal {
        generation: u64,
    },
}

/// Who votes and who leads, as a node knows.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Leadership {
    pub voters: Vec<NodeId>,
    pub leader: Option<NodeId>,
    pub term: u64,
    /// That of the cluster; what is known of an earlier one counts for nothing.
    #[serde(default = "first_generation")]
    pub generation: u64,
}

/// One frame of [`STREAM_FOLLOW`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FollowFrame {
    /// The whole state; what was followed so far is replaced.
    State(Box<State>),
    Delta(Delta),
    Leadership(Leadership),
}

/// Asks a node to hold a bundle, pulling it from those who have it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FetchBundle {
    pub digest: Digest,
}

/// Asks a voter for the variables of an app.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EnvRequest {
    pub app: String,
    /// Requests the variables that a deploy has staged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub staged: bool,
    /// Requests every secret that the app's output may quote, from a voter that has applied this
    /// index. They are returned as variables. Older voters return the current secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_as_of: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EnvAnswer {
    pub version: u64,
    pub variables: BTreeMap<String, String>,
    /// The app's password for each role that it is bound to.
    #[serde(flatten, with = "password_fields")]
    pub passwords: ByRole,
    /// Identifies the passwords, so that a node does not use cached ones that were replaced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub password_ids: ByRole,
    /// The passwords for `[db] login` and for linked stores, by the names from which they are derived.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, String>,
}

/// What the cluster knows of its account with a certificate authority. It is kept sealed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AcmeAccount {
    /// Whose account there the cluster's belongs to.
    pub external: Option<ExternalAccount>,
    /// The account itself, once there is one.
    pub credentials: Option<String>,
}

/// Which log lines a peer asks this node for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LogRequest {
    pub app: Option<String>,
    pub role: Option<Role>,
    pub lines: u32,
    pub follow: bool,
    /// The last lines of all apps and roles, and new ones.
    #[serde(default)]
    pub everything: bool,
    /// Not its own lines, but what it has kept of a node that is down.
    #[serde(default)]
    pub of: Option<NodeId>,
}

pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, CallRefusal> {
    encoding::decode(body).map_err(|error| {
        Failure::new(Code::Usage, "a request from another node cannot be decoded")
            .because(error)
            .into()
    })
}
