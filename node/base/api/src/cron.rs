//! Cron jobs, as `ctl cron ls` shows them.

use rung_proto::InstanceId;
use rung_proto::run::RunResult;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CronJob {
    pub app: String,
    pub name: String,
    pub schedule: String,
    pub timezone: String,
    pub command: String,
    /// The next due time, in milliseconds since 1970.
    pub next_ms: Option<u64>,
    /// The run that is active now.
    pub running: Option<InstanceId>,
    pub last: Option<FinishedRun>,
    /// Due times in a row that were skipped because the previous run was still active.
    pub skipped: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FinishedRun {
    pub id: InstanceId,
    /// Empty if it never had a node.
    pub node: String,
    pub started_ms: u64,
    pub ended_ms: u64,
    pub result: RunResult,
}
