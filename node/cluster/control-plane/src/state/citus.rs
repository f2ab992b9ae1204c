//! The commands and jobs of Citus; see [`crate::queries::databases::postgres::citus`].

use rung_api::soft::CitusVersion;
use rung_api::{KeyRequest, StepState, TableSpreadRequest};
use serde::{Deserialize, Serialize};

use crate::state::PostgresRecord;
use crate::state::database_upgrades::{DatabaseJob, UpgradeWork};
use crate::state::operation::{OperationRecord, StepRecord, Work};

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
    /// Fails if the database has further roles.
    CheckRoles,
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
    /// Fails unless every replica of shard 0 has space for all rows.
    CheckSpace,
    /// Makes all tables ordinary tables of shard 0.
    Undistribute,
}

impl OperationRecord {
    /// Ends a rollback that failed to drain a shard. Its next step would delete the rows.
    pub(crate) fn skip_shard_removal(&mut self) {
        let is_failed_drain = |step: &StepRecord| {
            step.state == StepState::Failed
                && matches!(
                    step.work,
                    Work::DatabaseUpgrade(UpgradeWork::Job(DatabaseJob::Citus { .. }))
                )
        };
        let rest = self.compensation.iter_mut().skip_while(|step| !is_failed_drain(step)).skip(1);
        rest.for_each(|step| step.state = StepState::Skipped);
    }
}
