//! Sharded PostgreSQL databases. Shard 0 is Citus's coordinator, and every other shard a worker.
//!
//! The control state records which shards exist. Only Citus's catalog records where rows are.

use rung_proto::api::{KeyRequest, StepState, TableSpreadRequest};
use rung_proto::soft::CitusVersion;
use rung_proto::{Code, Failure, NodeId};
use serde::{Deserialize, Serialize};

use super::upgrade::{UpgradeJob, UpgradeWork};
use crate::operation::{OperationRecord, Progress, StepRecord, Work};
use crate::state::{PostgresRecord, State};
use crate::view::View;

pub const FORMAT: u32 = 15;
/// The oldest supported major version of Citus.
const OLDEST: u32 = 13;

/// A step of enabling Citus for a database.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CitusCommand {
    /// Restarts the servers with this version.
    Load(CitusVersion),
    /// Makes `Load` permanent, before the extension is created.
    Confirm,
    /// Rolls back a `Load` that is not confirmed.
    Abort,
}

impl CitusCommand {
    pub(crate) fn apply(&self, record: &mut PostgresRecord) {
        match self {
            Self::Load(citus) => {
                (record.major, record.citus) = (Some(citus.major), Some(citus.clone()));
                record.revision += 1;
            }
            Self::Confirm => record.citus_confirmed = true,
            Self::Abort if record.citus_confirmed => {}
            Self::Abort => record.revision += u64::from(record.citus.take().is_some()),
        }
    }
}

/// Work for the node of the coordinator's primary. Every job can be interrupted and repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CitusJob {
    /// Fails if Citus would refuse the table. It needs no Citus and changes nothing.
    CheckTable(TableSpreadRequest),
    /// The same for the tables of all tenant schemas.
    CheckSchemas,
    /// Creates or updates the extension on every shard.
    Install,
    Distribute(TableSpreadRequest),
    DistributeSchemas,
    /// Registers a shard, and moves an equal share of all rows to it, or half of those of `from`.
    Fill {
        shard: u32,
        from: Option<u32>,
    },
    /// Registers a shard, and moves the rows of one key value to it.
    Isolate {
        shard: u32,
        key: KeyRequest,
    },
    /// Moves all rows off a shard, and unregisters it.
    Drain {
        shard: u32,
    },
}

impl OperationRecord {
    /// Ends a rollback that failed to drain a shard. Its next step would delete the rows.
    pub(crate) fn skip_shard_removal(&mut self) {
        let is_failed_drain = |step: &StepRecord| {
            step.state == StepState::Failed
                && matches!(
                    step.work,
                    Work::DatabaseUpgrade(UpgradeWork::Job(UpgradeJob::Citus { .. }))
                )
        };
        let rest = self.compensation.iter_mut().skip_while(|step| !is_failed_drain(step)).skip(1);
        rest.for_each(|step| step.state = StepState::Skipped);
    }
}

/// The Citus that a node has for a major version of PostgreSQL, if it is supported.
pub fn installed(node: NodeId, major: u32, view: &View) -> Option<&CitusVersion> {
    let citus = view.soft.get(&node)?.citus.iter().find(|citus| citus.major == major)?;
    (citus.version.split('.').next()?.parse::<u32>().ok()? >= OLDEST).then_some(citus)
}

/// The version to suggest if no node has one.
pub(crate) fn suggested(major: u32) -> CitusVersion {
    let version = if major < 18 { "13.2" } else { "14.0" };
    CitusVersion { major, version: version.to_owned() }
}

/// Checks that nodes have a version of Citus.
///
/// # Errors
/// Names the nodes that do not, and the package.
pub fn require(
    wanted: &CitusVersion,
    nodes: impl IntoIterator<Item = NodeId>,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let CitusVersion { major, version } = wanted;
    let problem = |node| match installed(node, *major, view) {
        Some(found) if found == wanted => None,
        Some(found) => Some(format!("{} has Citus {}", state.node_name(node), found.version)),
        None if view.is_up(node) => Some(format!("{} does not have it", state.node_name(node))),
        None => Some(format!("{} is down", state.node_name(node))),
    };
    let problems: Vec<String> = nodes.into_iter().filter_map(problem).collect();
    if problems.is_empty() {
        return Ok(());
    }
    let release = version.split('-').next().unwrap_or_default();
    let what = format!("sharding needs Citus {version} for PostgreSQL {major}");
    Err(Failure::new(Code::Precondition, what)
        .because(problems.join("; "))
        .next(format!("install the package postgresql-{major}-citus-{release} on those nodes")))
}

/// Rows must not move to a shard that has fewer replicas than their source.
pub(crate) fn replicated(database: &str, shard: u32, state: &State, view: &View) -> Progress {
    let record = state.databases.get(database).and_then(|it| it.shards.get(&shard));
    match record.filter(|it| it.founded).and_then(|it| Some((it, view.primary(it.group)?))) {
        Some((record, (_, primary))) => super::upgrade::replicated(record, primary, state, view),
        None => Progress::Waiting(format!("shard {shard} has no primary yet")),
    }
}
