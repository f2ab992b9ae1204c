//! Changes of the scheduler's settings.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::state::PoolRecord;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchedulerCommand {
    SetPaused(bool),
    /// Lifts the delay of optional moves for a while.
    Request,
    SetPool {
        role: Role,
        record: PoolRecord,
    },
    /// Pins a replica of each shard of a role to a node; with `from`, only of the shards there.
    Pin {
        role: Role,
        node: NodeId,
        from: Option<NodeId>,
    },
    /// Reverts [`Self::Pin`].
    Unpin {
        role: Role,
        node: NodeId,
    },
    /// Releases all pinned replicas and primaries.
    UnpinAll,
    /// Replaces the hot shards of all stores.
    SetHot(BTreeMap<String, BTreeSet<u32>>),
    /// Replaces the pairs of data centers that were measured to be distant.
    SetDistant(BTreeSet<crate::state::regions::DcPair>),
    NameRegion {
        dc: String,
        name: Option<String>,
    },
}

impl From<SchedulerCommand> for Command {
    fn from(command: SchedulerCommand) -> Self {
        Self::Scheduler(command)
    }
}
