//! Databases whose rows are spread over shards.

use serde::{Deserialize, Serialize};

/// What is to become of a database's shards.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardChange {
    /// One more, which gets an equal part of all rows, or half of those of one shard.
    Split {
        #[serde(default)]
        shard: Option<u32>,
    },
    /// One less: the others share its rows.
    Merge { shard: u32 },
    /// One more for the rows of a single slot.
    Isolate { slot: u16 },
    /// On PostgreSQL: installs or updates Citus. The other changes install it when necessary.
    Enable,
    /// On PostgreSQL: distributes a table.
    Distribute(TableSpreadRequest),
    /// On PostgreSQL: distributes each schema as a whole.
    Schemas,
    /// On PostgreSQL: adds a shard for the rows of one key value.
    IsolateKey(KeyRequest),
    /// On PostgreSQL: makes all tables ordinary again, and removes every shard but 0.
    Undo,
}

/// The effects that a [`ShardChange`] would have on an app.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ShardRehearsal {
    /// The statements that must run before the change.
    pub migration: Vec<String>,
    /// Constraints and triggers that the migration drops.
    pub lost: Vec<String>,
    /// Constraints that it changes, or that still include a shard key after an undo.
    pub weakened: Vec<String>,
    /// Undistributed tables that Citus would manage, because of a foreign key.
    pub managed: Vec<String>,
    /// Recorded statements that would fail, the most frequent first.
    pub refused: Vec<RefusedStatement>,
    /// The number of recorded statements that Citus can plan.
    pub accepted: u32,
    /// The number of those that cannot be tried without their values.
    pub unknown: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedStatement {
    pub text: String,
    pub calls: u64,
    pub error: String,
}

/// How a table is to be spread.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableSpread {
    /// By a column.
    Key(String),
    /// Every shard follows it.
    Reference,
    /// It is on shard 0 alone.
    First,
    /// On PostgreSQL: it is on one shard with the other tables of its schema.
    Schema,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableSpreadRequest {
    pub table: String,
    pub spread: TableSpread,
}

/// Where the rows of a key are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyPlace {
    pub slot: u16,
    pub shard: u32,
}

/// The value of a table's key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRequest {
    pub table: String,
    pub key: String,
}

/// One shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardInfo {
    pub shard: u32,
    /// How many of the 16,384 slots it has.
    pub slots: u32,
    pub primary: Option<String>,
    /// Of its file.
    pub bytes: u64,
    /// Slots whose rows are still to go to other shards.
    #[serde(default)]
    pub misplaced: u32,
    #[serde(default)]
    pub problem: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shards {
    pub database: String,
    pub shards: Vec<ShardInfo>,
    /// The tables, by name.
    pub tables: Vec<TableSpreadRequest>,
}

/// A key whose statements take much time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HotShardKey {
    pub table: String,
    pub key: String,
    /// Its part of the time of all keys, up to 1.
    pub share: f64,
    pub shard: u32,
    pub slot: u16,
}

/// The hottest keys of a database, first the one that takes most time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct HotShardKeys {
    pub database: String,
    pub keys: Vec<HotShardKey>,
}

/// What would become of a statement if the tables were spread in a way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatementFate {
    OneShard,
    /// On shard 0, which has what is not spread.
    FirstShard,
    AllShards,
    Refused,
}

/// Statements that differ in constants only.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdvisedStatement {
    pub text: String,
    pub calls: u64,
    pub fate: StatementFate,
}

/// A way to spread the tables of a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardProposal {
    /// The tables, by name.
    pub tables: Vec<TableSpreadRequest>,
    /// The most frequent ones first.
    pub statements: Vec<AdvisedStatement>,
    /// What has to be changed first.
    pub obstacle: Option<String>,
}

impl ShardProposal {
    /// How often statements with a fate were sent.
    pub fn calls(&self, fate: StatementFate) -> u64 {
        let those = self.statements.iter().filter(|statement| statement.fate == fate);
        those.map(|statement| statement.calls).sum()
    }
}

/// Keys that suit what a database was asked lately.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardAdvice {
    pub database: String,
    /// The best one first.
    pub proposals: Vec<ShardProposal>,
}
