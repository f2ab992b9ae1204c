//! Runs and cron jobs.

use rung_api::FinishedRun;
use rung_bundle::manifest::CronJob;
use rung_proto::run::{RunKind, RunResult};
use rung_proto::{Incarnation, InstanceId, NodeId, OperationId};
use serde::{Deserialize, Serialize};

use super::State;

/// Finished runs that are retained, in addition to those of running operations.
pub const MAX_FINISHED_RUNS: usize = 32;
/// Active runs of one app. Scheduled cron runs do not count against it: each job has at most one.
pub const MAX_ACTIVE_RUNS: usize = 128;
/// The default timeout of a cron job.
const CRON_TIMEOUT_MS: u64 = 24 * 3_600_000;
/// A job that is reliably quick gets a shorter one, because a run that hangs blocks the next ones.
const QUICK_CRON_TIMEOUT_MS: u64 = 3_600_000;
/// A job counts as quick after this many consecutive successes, each within [`QUICK_RUN_MS`].
const QUICK_RUNS: u32 = 10;
const QUICK_RUN_MS: u64 = 600_000;

/// A process that exits and is never restarted; see [`crate::decisions::runs`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunRecord {
    pub id: InstanceId,
    pub app: String,
    pub release: u32,
    pub kind: RunKind,
    /// `None` for a scheduled cron run.
    pub operation: Option<OperationId>,
    pub created_ms: u64,
    /// It can change until the run has started.
    pub node: Option<NodeId>,
    pub start: Option<RunStart>,
    pub is_canceled: bool,
    pub result: Option<RunResult>,
}

/// The permission to start a run. A node that restarts has another incarnation, so it never
/// starts the run again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunStart {
    pub incarnation: Incarnation,
    pub at_ms: u64,
}

/// A cron job of an app's current release.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CronRecord {
    /// Every due time up to this one has been fired or skipped. It decreases only when a clock is
    /// corrected.
    pub handled_ms: u64,
    /// The value of `handled_ms` before the last correction of a clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound_from_ms: Option<u64>,
    /// Due times in a row that were skipped because the previous run was still active.
    pub skipped: u32,
    pub last: Option<FinishedRun>,
    /// The latest runs in a row that succeeded quickly. Since format 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quick_runs: Option<u32>,
}

impl CronRecord {
    pub(crate) fn count_run(&mut self, run: &FinishedRun) {
        let is_quick = run.result.outcome.is_success()
            && run.ended_ms.saturating_sub(run.started_ms) <= QUICK_RUN_MS;
        self.quick_runs = is_quick.then(|| self.quick_runs.unwrap_or(0).saturating_add(1));
    }

    /// The time after which the job is next due. If the corrected clock was the wrong one, and is
    /// set forward again, the job does not repeat a run.
    pub fn handled_until(&self, now_ms: u64) -> u64 {
        let before = self.rewound_from_ms.filter(|ms| *ms <= now_ms);
        before.map_or(self.handled_ms, |ms| ms.max(self.handled_ms))
    }
}

impl State {
    /// The runs without a result.
    pub fn active_runs(&self) -> impl Iterator<Item = &RunRecord> {
        self.runs.values().filter(|run| run.result.is_none())
    }

    pub fn active_runs_of<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a RunRecord> {
        self.active_runs().filter(move |run| run.app == app)
    }

    pub fn active_cron_run<'a>(&'a self, app: &'a str, job: &str) -> Option<&'a RunRecord> {
        let is_job = |run: &&RunRecord| matches!(&run.kind, RunKind::Cron { name } if name == job);
        self.active_runs_of(app).find(is_job)
    }

    /// How long a run may take once it has started.
    pub fn run_timeout_ms(&self, run: &RunRecord) -> u64 {
        let Some(app) = self.apps.get(&run.app) else { return 0 };
        let Some(release) = app.releases.get(&run.release) else { return 0 };
        if let RunKind::Cron { name } = &run.kind
            && release.manifest.cron.get(name).is_some_and(CronJob::has_default_timeout)
        {
            let is_quick = app.cron.get(name).is_some_and(|it| it.quick_runs >= Some(QUICK_RUNS));
            return if is_quick { QUICK_CRON_TIMEOUT_MS } else { CRON_TIMEOUT_MS };
        }
        release.manifest.run_limits(&run.kind).map_or(0, |limits| limits.timeout_ms)
    }
}
