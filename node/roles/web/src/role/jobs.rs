//! The first phase of a node's shutdown: jobs finish while everything else still serves.

use std::time::Duration;

use rung_proto::run::{RunKind, RunPhase, RunStatus};
use tokio::time::{Instant, timeout, timeout_at};

use super::WebRole;
use crate::InstanceSpec;

/// How long cron jobs and release commands may delay a shutdown.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the leader may take to record their results. It never does without a quorum.
const RESULT_TIMEOUT: Duration = Duration::from_secs(2);
/// The grace period of a Compose service without `stop_grace_period`.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether it is a worker. Other processes may need a Compose service, so one counts only if it has
/// a long grace period, and neither a domain nor a volume.
pub(crate) fn runs_jobs(spec: &InstanceSpec) -> bool {
    !spec.takes_requests()
        && (spec.service.as_ref())
            .is_none_or(|it| spec.volume.is_none() && it.stop_timeout > DEFAULT_STOP_TIMEOUT)
}

impl WebRole {
    /// Stops the workers within their `drain_timeout`, and starts none any more. Then waits for a
    /// moment at which no cron job or release command runs.
    pub async fn finish_jobs(&self) {
        let (started, mut workers) = (Instant::now(), Vec::new());
        self.desired.send_modify(|desired| workers = desired.omit_workers());
        let timeouts = workers.iter().filter_map(|it| Some(it.worker()?.drain_timeout_ms));
        // Their actors enforce the timeouts. This one holds for a process that survives SIGKILL.
        let limit = Duration::from_millis(timeouts.max().unwrap_or(0))
            .saturating_add(self.shared.config.policy.term_grace * 2);
        let mut status = self.status();
        let exited =
            status.wait_for(|all| !all.iter().any(|it| workers.iter().any(|w| w.id == it.id)));
        drop(timeout(limit, exited).await);

        let is_job = |run: &RunStatus| {
            let desired = self.desired.borrow();
            let kind = desired.spec(run.id).and_then(InstanceSpec::run_kind);
            matches!(kind, Some(RunKind::Cron { .. } | RunKind::Release))
        };
        let mut runs = self.runs();
        let ended =
            runs.wait_for(|all| !all.iter().any(|it| it.phase == RunPhase::Running && is_job(it)));
        drop(timeout_at(started + RUN_TIMEOUT, ended).await);
        let recorded =
            runs.wait_for(|all| !all.iter().any(|it| matches!(it.phase, RunPhase::Ended(_))));
        drop(timeout(RESULT_TIMEOUT, recorded).await);
    }
}
