//! The status of database replicas and PostgreSQL servers.

use std::fmt;

use rung_proto::{Digest, GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// What a copy of a shard is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyKind {
    /// Takes writes: its node leads the shard's group.
    Primary,
    /// Follows the primary and answers reads.
    Replica,
    /// Keeps the log and votes, and holds no data.
    Witness,
}

/// How far a copy of a shard is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyState {
    /// It does not have what the others have yet.
    CatchingUp,
    /// It answers what it can: a primary reads and writes, a replica reads.
    Serving,
    /// It does nothing until somebody helps, for example by making room on its
    /// disk; `problem` says why.
    Stopped,
    /// It cannot be trusted; the others take it out of their group, and it is made
    /// anew. `problem` says why.
    Broken,
}

/// Where a copy of a shard is in the history of its database. Equal positions are
/// equal content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopyPosition {
    /// Counts the recoveries that accepted a loss of data.
    pub generation: u64,
    /// The term of the primary that made it.
    pub epoch: u64,
    /// Counts the batches of transactions.
    pub sequence: u64,
    /// Over all of the history; zeros where nobody counts one, as for PostgreSQL.
    pub hash: Digest,
}

impl fmt::Display for CopyPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.generation, self.epoch, self.sequence)?;
        if self.hash.0 == [0; 32] {
            return Ok(());
        }
        f.write_str("-")?;
        self.hash.0[..4].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A place in the log of a group. Of two logs of a group, the one whose last entry
/// is at the higher place has everything that the other can have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LogPlace {
    pub term: u64,
    pub index: u64,
}

/// A copy that has accepted a new generation: it takes no part in its group any more,
/// and this is what it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedCopy {
    /// The generation that it has accepted.
    pub generation: u64,
    /// The last entry of its log.
    pub last: LogPlace,
    /// The position that the whole log makes.
    pub end: CopyPosition,
    /// The last position that it knows a quorum had.
    pub committed: CopyPosition,
}

/// One copy of a shard of a database, as its node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CopyStatus {
    pub database: String,
    pub shard: u32,
    pub group: GroupId,
    pub kind: CopyKind,
    pub state: CopyState,
    /// The generation of the shard's history; it rises when a copy was recovered
    /// with the loss of data.
    pub generation: u64,
    /// The term of the group that the copy is in.
    pub epoch: u64,
    /// The last transaction batch that it has.
    pub sequence: u64,
    /// How long ago the primary confirmed that this copy has everything, as far
    /// as the copy knows; 0 for a primary.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// The group's members as this copy last heard of them.
    #[serde(default)]
    pub voters: Vec<NodeId>,
    #[serde(default)]
    pub learners: Vec<NodeId>,
    #[serde(default)]
    pub problem: Option<String>,
    /// Bytes of snapshots that the copy has received and taken over since its node
    /// started: while it rises, the copy is being made.
    #[serde(default)]
    pub snapshot_bytes: u64,
    /// The last entry of its log, committed or not.
    #[serde(default)]
    pub last: Option<LogPlace>,
    /// Once it has accepted another generation.
    #[serde(default)]
    pub sealed: Option<SealedCopy>,
    /// The archive that this node writes from it.
    #[serde(default)]
    pub archive: Option<ArchiveStatus>,
    /// The last scrub that this node began as the primary.
    #[serde(default)]
    pub scrub: Option<ScrubStatus>,
    /// It may lack writes that it acknowledged, so it takes no part in elections yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub abstains: bool,
    /// It replicates and votes, but cannot run every query; `problem` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unfit: bool,
    /// On a primary: the session that has recently made others queue for a table's lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<String>,
    /// A change of the voters is unfinished, so the former majority is still needed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_changing: bool,
}

impl CopyStatus {
    /// A replica that is closed, and has no position.
    pub fn stopped(database: &str, shard: u32, group: GroupId, generation: u64) -> Self {
        Self {
            database: database.to_owned(),
            shard,
            group,
            kind: CopyKind::Replica,
            state: CopyState::Stopped,
            generation,
            epoch: 0,
            sequence: 0,
            lag_ms: None,
            voters: Vec::new(),
            learners: Vec::new(),
            problem: None,
            snapshot_bytes: 0,
            last: None,
            sealed: None,
            archive: None,
            scrub: None,
            abstains: false,
            is_unfit: false,
            blocker: None,
            is_changing: false,
        }
    }
}

/// The PostgreSQL server of one database on a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PostgresServer {
    pub group: GroupId,
    /// The major version of its data directory.
    pub major: u32,
    /// Absent while the server is not serving.
    #[serde(default)]
    pub settings: Option<LoadedSettings>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub immovable: Option<ImmovableTables>,
}

/// The unlogged tables of a primary that a switchover would empty.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImmovableTables {
    /// The largest ones.
    pub names: Vec<String>,
    /// The node is stopping, and the replicas should wait for it instead of failing over.
    pub restarts_in_place: bool,
}

/// How far a PostgreSQL server has applied the settings of `ctl db set`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoadedSettings {
    /// The revision that the other fields refer to.
    pub revision: u64,
    pub restart: Restart,
    /// Why the server did not start with this revision. It runs with its previous settings.
    #[serde(default)]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<Outdated>,
}

/// The state of a PostgreSQL server whose program or modules were replaced after its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outdated {
    /// The files are still changing.
    Installing,
    /// The new program does not run, so the server would not return from a restart.
    Unusable,
    /// A restart would abort a backup or a long transaction.
    Busy,
    /// It works, and restarts when that disturbs nothing.
    Ready,
    /// It has waited a day for that.
    Overdue,
    /// New sessions cannot load the modules.
    Broken,
}

/// Whether a PostgreSQL server must restart for its settings to take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    #[default]
    NotNeeded,
    /// It restarts when it is its turn.
    Ready,
    /// A replica that can lower a limit only after its primary has done so.
    AfterPrimary,
}

/// How far an archive is, as its writer sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ArchiveStatus {
    /// The directory, as it was asked for.
    pub dir: String,
    /// The last entry of the group's log that need not be kept for it.
    pub log_index: u64,
    /// The last batch in it, and when that was proposed, milliseconds since 1970.
    pub sequence: u64,
    pub at_ms: u64,
    /// When it last had everything, milliseconds since 1970; 0: not yet.
    pub complete_ms: u64,
    #[serde(default)]
    pub base_ms: Option<u64>,
    #[serde(default)]
    pub gaps: u64,
    #[serde(default)]
    pub problem: Option<String>,
}

/// A comparison of all copies, page by page.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// Later scrubs have a higher one: when it was asked for, milliseconds since 1970.
    pub id: u64,
    pub running: bool,
    /// Pages that were compared, of how many.
    pub pages_done: u64,
    pub pages: u64,
    /// When a scrub last came to the end of the database, milliseconds since 1970; 0:
    /// none has since its node started.
    pub complete_ms: u64,
    /// What was found, in this scrub.
    #[serde(default)]
    pub damage: Vec<String>,
    /// Whether copies differ of which nobody knows which is right.
    #[serde(default)]
    pub undecided: bool,
    /// Why it did not compare everything.
    #[serde(default)]
    pub problem: Option<String>,
    /// Pages that were compared, and damage that was found, since the node started.
    #[serde(default)]
    pub total_pages: u64,
    #[serde(default)]
    pub total_damage: u64,
}

/// Which rows of a database a shard has, as its primary sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardStatus {
    pub database: String,
    pub shard: u32,
    /// Slots, as ranges with both ends: `0-4095 8192`.
    pub slots: String,
    /// How many of them are to go to other shards.
    pub misplaced: u32,
    /// Bytes of its file.
    pub bytes: u64,
    /// Why it does not get further.
    pub problem: Option<String>,
    /// It will not, unless the schema changes.
    pub is_refused: bool,
    /// Its file is being rewritten without the space of the rows that have left.
    pub is_compacting: bool,
}
