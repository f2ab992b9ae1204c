//! Commands about off-site backups and restored apps.

use rung_api::PendingRetention;
use rung_proto::Failure;

use super::Attempt;
use crate::state::command::BackupCommand;
use crate::state::{BackupRecord, Update, words};

const RETENTION_DELAY_MS: u64 = 86_400_000;

impl Attempt<'_> {
    pub(super) fn backup(&mut self, command: &BackupCommand) -> Result<(), Failure> {
        let current = self.machine.state.backup.clone();
        let record = match command {
            BackupCommand::Setup { target, secrets, keep_ms } => {
                self.machine.secrets.backup = Some(secrets.clone());
                // New credentials for the same target keep its history.
                let same = current.filter(|current| current.target == *target);
                Some(BackupRecord {
                    target: target.clone(),
                    keep_ms: *keep_ms,
                    pending_keep: same
                        .as_ref()
                        .filter(|it| it.keep_ms == *keep_ms)
                        .and_then(|it| it.pending_keep),
                    revision: self.index,
                    since_ms: same.as_ref().map_or(self.proposal.at_ms, |same| same.since_ms),
                    trial: same.and_then(|same| same.trial),
                })
            }
            BackupCommand::Retain { keep_ms } => current.map(|current| BackupRecord {
                keep_ms: *keep_ms,
                pending_keep: None,
                ..current
            }),
            BackupCommand::RetainLater { keep_ms } => current.map(|current| {
                let effective_ms = self.proposal.at_ms + RETENTION_DELAY_MS;
                // Repeating the request does not postpone it.
                let same = current.pending_keep.filter(|it| it.keep_ms == *keep_ms);
                let pending = same.unwrap_or(PendingRetention { keep_ms: *keep_ms, effective_ms });
                BackupRecord { pending_keep: Some(pending), ..current }
            }),
            BackupCommand::Stop => {
                self.machine.secrets.backup = None;
                None
            }
            BackupCommand::RecordTrial { revision, trial } => {
                let Some(current) = current.filter(|it| it.revision == *revision) else {
                    return Ok(());
                };
                let message = match trial.problems.first() {
                    None => format!(
                        "a trial restore of {} succeeded",
                        words::count(u64::from(trial.stores), "store")
                    ),
                    Some(problem) => format!("a trial restore failed: {problem}"),
                };
                self.event("backup-trial", message, None, None);
                Some(BackupRecord { trial: Some(trial.clone()), ..current })
            }
            BackupCommand::SetPaused { app, paused } => return self.set_paused(app, *paused),
            BackupCommand::StopApp { app } => return self.stop_for_restore(app),
            BackupCommand::EmptyCache { app } => return self.empty_cache(app),
            BackupCommand::PutApp(app) => return self.put_restored_app(app),
        };
        self.put(Update::Backup(record.map(Box::new)));
        Ok(())
    }
}
