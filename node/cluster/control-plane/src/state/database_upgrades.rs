//! The commands and steps of major version upgrades and of moves to PostgreSQL; see
//! [`crate::queries::databases::postgres::upgrade`].

use rung_api::StepState;
use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::state::command::{Command, DatabaseCommand};
use crate::state::operation::{OperationRecord, Work};
use crate::state::{DatabaseRecord, State, StoreKind};

/// Precedes the name of an embedded database in that of its successor on PostgreSQL.
pub const MOVE_PREFIX: &str = "move/";
/// The kind of the operations that upgrade a database or roll an upgrade back.
pub const OPERATION: &str = "db-upgrade";

/// A change of a database for an upgrade. `major` selects one of its inactive stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeCommand {
    /// Selects the version of a database whose server is not initialized yet.
    SetMajor {
        major: u32,
    },
    /// Creates an empty inactive store with the database's locale and settings.
    Stage {
        major: u32,
    },
    SetPaused {
        paused: bool,
    },
    /// Activates an inactive store and ends the pause. The active one, of version `from`, is
    /// retained for `keep_ms`.
    Switch {
        from: u32,
        major: u32,
        keep_ms: u64,
    },
    /// Removes an inactive store, if it exists.
    Discard {
        major: u32,
    },
    /// Creates the [`move_target`] of an embedded database.
    BeginMove,
    /// Replaces the embedded database with it, and ends the pause.
    CommitMove,
    /// Removes it, if it exists.
    AbortMove,
}

/// What a step of an upgrade waits for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeWork {
    Job(DatabaseJob),
    /// All replicas of the store vote and serve.
    Replicated {
        store: String,
    },
    /// Every running node knows the current logins of the store.
    LoginsApplied {
        store: String,
    },
    /// The primary has restarted under the store's new name.
    Reopened {
        store: String,
    },
}

/// Work that one node does. It can be repeated, also by several nodes at once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DatabaseJob {
    /// Changes a role on the primary.
    Role { store: String, name: String, change: rung_api::RoleChange },
    /// Changes the shards of a database.
    Citus { store: String, job: super::citus::CitusJob },
    /// Moves an embedded database to PostgreSQL. A repeated copy fails.
    Move { store: String, step: MoveStep },
    /// Stored under the names of its own variants.
    #[serde(untagged)]
    Upgrade(UpgradeJob),
}

/// A step of a major version upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeJob {
    /// Checks that a node has the programs, extensions and disk space for the new version.
    Check { store: String, major: u32, node: NodeId },
    /// Loads the schema of one store into another, while clients continue.
    CopySchema { from: String, store: String },
    /// Refuses the app's logins and ends its sessions.
    Fence { store: String },
    /// Loads everything of a fenced store into another.
    CopyData { from: String, store: String },
    /// Fails if the contents of the store differ from what the upgrade loaded.
    VerifyUnchanged { store: String },
    /// Permits the app's logins, and stops jobs of earlier steps from taking effect.
    Unfence { store: String },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// Checks the free disk space of a node.
    Check {
        node: NodeId,
    },
    /// Copies, verifies and catches up, while clients continue.
    Copy,
    /// Fences the embedded database, and copies its last changes.
    Finish,
    Unfence,
}

impl From<UpgradeJob> for DatabaseJob {
    fn from(job: UpgradeJob) -> Self {
        Self::Upgrade(job)
    }
}

/// The inactive store that an embedded database moves into.
pub fn move_target(database: &str) -> String {
    format!("{MOVE_PREFIX}{database}")
}

/// The name of an inactive store. No database can have it, because of the slash.
pub fn inactive_name(database: &str, major: u32) -> String {
    format!("pg{major}/{database}")
}

impl DatabaseRecord {
    /// Whether an upgrade or a restore is filling or retaining it. It has no clients or backups.
    pub fn is_inactive(&self) -> bool {
        self.staging.is_some() || self.kind == StoreKind::Postgres && self.name.contains('/')
    }
}

impl State {
    /// The other version of a database, during or after an upgrade.
    pub fn inactive_store(&self, database: &str) -> Option<&DatabaseRecord> {
        let mut stores = self.databases.values().filter(|store| store.staging.is_none());
        stores.find(|store| store.is_inactive() && store.owner() == database)
    }
}

impl OperationRecord {
    /// Whether clients may have written to the other version. A later failure must not remove it.
    pub(crate) fn has_switched_database(&self) -> bool {
        let switches = |command: &Command| {
            let Command::Database { change, .. } = command else { return false };
            matches!(
                change,
                DatabaseCommand::Upgrade(
                    UpgradeCommand::Switch { .. } | UpgradeCommand::CommitMove
                )
            )
        };
        let mut done = self.steps.iter().filter(|step| step.state == StepState::Done);
        done.any(|step| matches!(&step.work, Work::Apply(all) if all.iter().any(switches)))
    }
}

pub(crate) fn command(database: &str, change: UpgradeCommand) -> Command {
    Command::Database { database: database.to_owned(), change: DatabaseCommand::Upgrade(change) }
}

#[cfg(test)]
mod tests {
    use rung_proto::encoding::{decode, encode};

    use super::*;
    use crate::state::citus::CitusJob;

    #[test]
    fn the_job_of_an_upgrade_is_stored_without_a_wrapper() {
        let fence = UpgradeJob::Fence { store: "a".to_owned() };
        assert_eq!(encode(&DatabaseJob::from(fence.clone())), b"\x81\xa5fence\x81\xa5store\xa1a");
        let check = UpgradeJob::Check { store: "a".to_owned(), major: 17, node: NodeId(u64::MAX) };
        for job in [fence, check] {
            assert_eq!(decode::<DatabaseJob>(&encode(&job)).unwrap(), job.into());
        }
        let store = || "a".to_owned();
        for job in [
            DatabaseJob::Move { store: store(), step: MoveStep::Copy },
            DatabaseJob::Move { store: store(), step: MoveStep::Check { node: NodeId(u64::MAX) } },
            DatabaseJob::Citus { store: store(), job: CitusJob::Fill { shard: 1, from: None } },
            DatabaseJob::Citus { store: store(), job: CitusJob::Install },
        ] {
            assert_eq!(decode::<DatabaseJob>(&encode(&job)).unwrap(), job);
        }
    }
}
