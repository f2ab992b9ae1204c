//! The records and commands of staged stores; see [`crate::queries::databases::staging`].

use std::collections::BTreeSet;

use rung_api::soft::CitusVersion;
use rung_proto::{GroupId, Incarnation, NodeId, OperationId};
use serde::{Deserialize, Serialize};

use crate::state::{DatabaseRecord, ShardRecord};

const PREFIX: &str = "restore/";

/// One attempt to replace a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Staging {
    /// The node that has the restored files, and its process.
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Distinguishes the attempts of that process.
    pub attempt: u64,
    /// The database's groups when the attempt began. They fence a delayed attempt.
    pub replaces: Vec<GroupId>,
    /// The default is that of the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<Box<Layout>>,
    /// The restore that switches to it together with the app's other stores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// Whether it is complete and waits for that operation. It then does not depend on `node`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
    /// The groups that have lost their majority. Their successors are placed anew.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<GroupId>,
}

/// The shards of a restored PostgreSQL database. Citus's catalog refers to their numbers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Layout {
    pub shards: BTreeSet<u32>,
    pub citus: Option<CitusVersion>,
}

impl Layout {
    /// A missing shard gets a placeholder without a group.
    pub(crate) fn apply(&self, store: &mut DatabaseRecord) {
        store.shards.retain(|number, _| self.shards.contains(number));
        for number in &self.shards {
            store.shards.entry(*number).or_insert_with(|| ShardRecord::new(GroupId(0)));
        }
        store.postgres.citus.clone_from(&self.citus);
        store.postgres.citus_confirmed = self.citus.is_some();
        if let Some(citus) = &self.citus {
            (store.postgres.major, store.archive) = (Some(citus.major), None);
        }
    }
}

/// A step of an attempt. Each one may be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StagingCommand {
    /// Creates the staged store, and discards that of another attempt.
    Begin(Staging),
    /// Replaces the database with the staged store that has these groups. If it has an
    /// operation, this only marks it as complete.
    Switch(Vec<GroupId>),
    /// Replaces the database with its complete staged store.
    Activate,
    /// Removes the staged store of an attempt, unless it was switched to.
    Abort(Staging),
}

/// The name of a database's staged store.
pub fn staged_name(database: &str) -> String {
    format!("{PREFIX}{database}")
}

/// The database that a store is going to replace, if it is a staged store.
pub fn replaced_by(store: &str) -> Option<&str> {
    store.strip_prefix(PREFIX)
}

/// The database whose name a store may take over: `ctl` loads it as `NAME-next` or `NAME-next-2`.
pub fn predecessor(store: &str) -> Option<&str> {
    replaced_by(store).or_else(|| Some(store.rsplit_once("-next")?.0))
}

impl Staging {
    pub fn new(
        node: NodeId,
        incarnation: Incarnation,
        attempt: u64,
        live: &DatabaseRecord,
    ) -> Self {
        let (layout, operation, is_complete, lost) = Default::default();
        Self {
            node,
            incarnation,
            attempt,
            replaces: live.groups(),
            layout,
            operation,
            is_complete,
            lost,
        }
    }
}

impl DatabaseRecord {
    /// The current group of each shard.
    pub fn groups(&self) -> Vec<GroupId> {
        self.shards.values().map(|shard| shard.group).collect()
    }
}
