//! Replicated stores: databases, and what queues keep their jobs in.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::{CitusVersion, SealedCopy, first_generation};
use rung_api::{ArchiveSetting, Engine, Locale};
use rung_proto::{GroupId, NodeId, Role};
use serde::{Deserialize, Serialize};

use super::{ReplicaSet, State};
use crate::state::passwords::PasswordHistory;

/// Former generations of a shard that are remembered.
pub const MAX_RETIRED: usize = 16;

/// Slots that the keys of a database's rows belong to.
pub const SLOTS: u16 = 16_384;
/// Shards that a database may have had. Their numbers are part of what sequences give.
pub const MAX_SHARDS: u32 = 64;

/// Slots in order, as ranges with both ends.
pub type SlotRanges = Vec<(u16, u16)>;

/// What a store is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreKind {
    /// People and apps use it by SQL.
    #[default]
    Database,
    /// It has the jobs of an app's queues.
    Queue,
    /// People and apps use it by SQL, on a server of PostgreSQL.
    Postgres,
    /// The metadata of an app's bucket.
    Files,
    /// The log of an app's durable Redis.
    Redis,
    /// An app's volume. It is a store only in backups, and has no [`DatabaseRecord`].
    Volume,
}

impl StoreKind {
    /// The kinds whose replicas are shards, as opposed to PostgreSQL servers.
    pub const EMBEDDED: [Self; 4] = [Self::Database, Self::Queue, Self::Files, Self::Redis];

    /// Whose owners hold the copies.
    pub fn role(self) -> Role {
        match self {
            StoreKind::Database | StoreKind::Postgres => Role::Db,
            StoreKind::Queue => Role::Queue,
            StoreKind::Files => Role::Files,
            StoreKind::Redis => Role::Redis,
            StoreKind::Volume => Role::Web,
        }
    }

    /// What executes the statements of databases of this kind.
    pub fn engine(self) -> Engine {
        match self {
            StoreKind::Postgres => Engine::Postgres,
            _ => Engine::Embedded,
        }
    }

    /// The kind of the databases of an engine.
    pub fn of(engine: Engine) -> Self {
        match engine {
            Engine::Embedded => StoreKind::Database,
            Engine::Postgres => StoreKind::Postgres,
        }
    }

    /// The name of the store of this kind that an app has. No database can have the one
    /// of its queues.
    pub fn name_for(self, app: &str) -> String {
        match self {
            StoreKind::Database | StoreKind::Postgres => app.to_owned(),
            StoreKind::Queue => format!("queue/{app}"),
            StoreKind::Files => format!("files/{app}"),
            StoreKind::Redis => format!("redis/{app}"),
            StoreKind::Volume => format!("volume/{app}"),
        }
    }

    /// For example "the queues of shop".
    pub(crate) fn describe(self, app: &str) -> String {
        match self {
            StoreKind::Database | StoreKind::Postgres => format!("the database {app}"),
            StoreKind::Queue => format!("the queues of {app}"),
            StoreKind::Files => format!("the bucket of {app}"),
            StoreKind::Redis => format!("the Redis of {app}"),
            StoreKind::Volume => format!("the volume of {app}"),
        }
    }

    /// Whether a restore builds a new store beside the old one. A bucket is restored in place, so
    /// that only the objects that differ are downloaded.
    pub fn is_staged(self) -> bool {
        self != StoreKind::Files
    }

    /// Whether clients use it by SQL.
    pub fn is_sql(self) -> bool {
        self.role() == Role::Db
    }

    pub(crate) fn is_database(&self) -> bool {
        *self == StoreKind::Database
    }
}

/// A store. The name of a database is also that of the user who may use it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseRecord {
    pub name: String,
    #[serde(default, skip_serializing_if = "StoreKind::is_database")]
    pub kind: StoreKind,
    pub created_ms: u64,
    /// What the password of its user is checked against, which does not tell it:
    /// `SCRAM-SHA-256$iterations:salt$stored:server`; see also [`crate::queries::passwords`].
    pub verifier: String,
    #[serde(default, skip_serializing_if = "PasswordHistory::is_empty")]
    pub password: PasswordHistory,
    /// See [`crate::state::redis_urls`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_bare_url: bool,
    pub shards: BTreeMap<u32, ShardRecord>,
    /// Overrides the role's count; see [`State::replica_count`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_count: Option<u32>,
    /// Where it is archived.
    #[serde(default)]
    pub archive: Option<ArchiveSetting>,
    /// The number of the next new shard; none is used twice.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub next_shard: u32,
    #[serde(default, skip_serializing_if = "PostgresRecord::is_default")]
    pub postgres: PostgresRecord,
    /// Present if this is the staged store of a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub staging: Option<crate::state::staging::Staging>,
}

/// The configuration of a database on PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PostgresRecord {
    pub locale: Option<Locale>,
    /// Server settings that override the defaults.
    pub settings: BTreeMap<String, String>,
    /// Counts the changes of `settings` and `restarts`.
    pub revision: u64,
    /// Counts the requests of `ctl db restart`. A server restarts if it started with another count.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarts: u32,
    /// The major version, if an upgrade has selected it. Otherwise only the nodes know it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub major: Option<u32>,
    /// Whether clients wait for an upgrade.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// When a store that an upgrade has retained, or a fork on either engine, is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The version of Citus that its servers load, once sharding is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub citus: Option<CitusVersion>,
    /// Set once the extension may exist in the database, which then cannot run without Citus.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub citus_confirmed: bool,
    /// The last import into this database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<super::import::ImportRecord>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: super::logins::Logins,
    /// The log index at which `logins` last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logins_index: Option<u64>,
    /// The roles that the policies of an import restrict, for messages. If it is set, a deploy
    /// needs `[db] login`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restricted_roles: Option<String>,
}

impl PostgresRecord {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // as serde wants it
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl DatabaseRecord {
    /// The app that it belongs to, or the name of a database without one.
    pub fn owner(&self) -> &str {
        self.name.rsplit_once('/').map_or(&self.name, |(_, app)| app)
    }

    /// The number of one of its shards.
    pub fn shard_number(&self, shard: &ShardRecord) -> u32 {
        self.shards.iter().find(|(_, it)| it.group == shard.group).map_or(0, |(number, _)| *number)
    }

    /// The shard that each slot should be on.
    pub fn slot_owners(&self) -> Vec<u32> {
        let mut owners = vec![0; usize::from(SLOTS)];
        for (number, shard) in &self.shards {
            for (first, last) in &shard.slots {
                let range = usize::from(*first)..=usize::from(*last);
                owners.get_mut(range).into_iter().flatten().for_each(|owner| *owner = *number);
            }
        }
        owners
    }

    /// The slots that each shard should have.
    pub fn slots_by_shard(&self) -> BTreeMap<u32, SlotRanges> {
        ranges(&self.slot_owners())
    }
}

/// The slots of each owner.
pub fn ranges(owners: &[u32]) -> BTreeMap<u32, SlotRanges> {
    let mut slots: BTreeMap<u32, SlotRanges> = BTreeMap::new();
    let mut first = 0;
    for run in owners.chunk_by(u32::eq) {
        slots.entry(run[0]).or_default().push((first as u16, (first + run.len() - 1) as u16));
        first += run.len();
    }
    slots
}

/// One shard. Who holds its copies is the group's own membership; here stands
/// only what brings the group into being and what is asked of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardRecord {
    pub group: GroupId,
    #[serde(default, skip_serializing_if = "ReplicaSet::is_default")]
    pub placement: ReplicaSet,
    /// Its replicas need Citus for this major version. Derived from [`PostgresRecord::citus`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub citus_major: Option<u32>,
    /// The node that creates the group with itself as its only voter. The others
    /// are added by whoever leads the group.
    #[serde(default)]
    pub founder: Option<NodeId>,
    /// Set once the founder said that the group exists. From then on nobody may
    /// create it again, whatever happens to its members.
    #[serde(default)]
    pub founded: bool,
    /// The node that keeps only the log while there are two copies.
    #[serde(default)]
    pub witness: Option<NodeId>,
    /// The node that should become the primary, while somebody asks for it.
    #[serde(default)]
    pub preferred: Option<NodeId>,
    /// Rises with every recovery that accepted a loss of data.
    #[serde(default = "first_generation")]
    pub generation: u64,
    /// A new generation that is being made: nobody takes part in the group any more.
    #[serde(default)]
    pub recovery: Option<RecoveryRecord>,
    /// The groups of former generations, the last one last.
    #[serde(default)]
    pub retired: Vec<RetiredGroup>,
    /// The slots that it should have, if the database has several shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots: SlotRanges,
    /// Its group before the first restore, which still identifies its archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<GroupId>,
}

impl ShardRecord {
    /// One that is to be founded.
    pub fn new(group: GroupId) -> Self {
        Self {
            group,
            placement: ReplicaSet::default(),
            citus_major: None,
            founder: None,
            founded: false,
            witness: None,
            preferred: None,
            generation: first_generation(),
            recovery: None,
            retired: Vec::new(),
            slots: Vec::new(),
            origin: None,
        }
    }
}

/// A new generation of a shard on its way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveryRecord {
    pub generation: u64,
    /// The group that it will have.
    pub group: GroupId,
    /// The nodes whose copies accept it before one of them is taken.
    pub survivors: BTreeSet<NodeId>,
    /// The only one to take, if somebody said so.
    #[serde(default)]
    pub from: Option<NodeId>,
    /// The one that was taken, and where the new generation begins.
    #[serde(default)]
    pub chosen: Option<(NodeId, SealedCopy)>,
}

/// The group of a former generation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RetiredGroup {
    pub group: GroupId,
    pub generation: u64,
    /// What the copy had that the next generation was made from.
    pub fork: SealedCopy,
}

impl State {
    /// The stores of one kind.
    pub fn stores(&self, kind: StoreKind) -> impl Iterator<Item = &DatabaseRecord> {
        self.databases.values().filter(move |store| store.kind == kind)
    }

    /// The stores of one kind that clients can use.
    pub fn active_stores(&self, kind: StoreKind) -> impl Iterator<Item = &DatabaseRecord> {
        self.stores(kind).filter(|store| !store.is_inactive())
    }

    /// Whether an app has a store or a volume. They outlive the app.
    pub fn has_data(&self, app: &str) -> bool {
        self.volumes.contains_key(app) || self.app_stores(app).next().is_some()
    }

    /// The stores of an app that clients can use, including its further databases.
    pub fn app_stores<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a DatabaseRecord> {
        let active = self.databases.values().filter(|store| !store.is_inactive());
        active.filter(move |store| rung_api::app_of_database(store.owner()) == app)
    }

    /// The databases that people know, on whichever engine.
    pub fn sql_databases(&self) -> impl Iterator<Item = &DatabaseRecord> {
        self.databases.values().filter(|store| store.kind.is_sql() && !store.is_inactive())
    }

    /// A database that people know; none of the stores of queues.
    pub fn database(&self, name: &str) -> Option<&DatabaseRecord> {
        self.databases.get(name).filter(|store| store.kind.is_sql())
    }

    /// Whether a node that has a copy of this group of a store should delete it.
    pub fn is_dropped(&self, group: GroupId, store: &str) -> bool {
        self.dropped.get(&group).is_some_and(|name| name == store)
    }

    /// What the store is for that a shard belongs to.
    pub fn kind_of(&self, shard: &ShardRecord) -> StoreKind {
        let has = |store: &&DatabaseRecord| store.shards.values().any(|it| it.group == shard.group);
        self.databases.values().find(has).map(|store| store.kind).unwrap_or_default()
    }
}
