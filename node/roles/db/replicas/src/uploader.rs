//! The actor that uploads a primary's off-site backup and reports its progress.

use std::sync::Arc;

use rung_backup::{Backups, Reporter, Target, UPLOAD_INTERVAL};
use rung_control_plane::state::DatabaseRecord;
use rung_postgres::{UploadOptions, UploadStatus, upload};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;

use crate::member::Member;

pub fn spec(
    backups: &Backups,
    target: &Target,
    database: &DatabaseRecord,
    member: &Member,
) -> ChildSpec {
    let options = UploadOptions {
        home: member.home.clone(),
        database: database.name.clone(),
        generation: member.group.id().0,
        lease: Arc::clone(&member.lease),
        folder: target.repository.folder(&database.backup_folder()),
        keep_ms: target.keep_ms,
        interval: UPLOAD_INTERVAL,
        repairs: backups.repairs(&database.name),
    };
    let (backups, target) = (backups.clone(), target.clone());
    let create = move |cx: &Context<StatusChanged>| {
        let (sender, status) = watch::channel(UploadStatus::default());
        cx.watch(status.clone(), || StatusChanged);
        let mut options = options.clone();
        // A restart must not repeat earlier repairs.
        options.repairs.mark_unchanged();
        cx.spawn(upload(options.clone(), backups.flushes(), sender));
        let reporter = backups.reporter(&options.database, 0, &target);
        Uploader { status, reporter, reported: UploadStatus::default() }
    };
    ChildSpec::actor("uploader", create).never_give_up()
}

struct StatusChanged;

struct Uploader {
    status: watch::Receiver<UploadStatus>,
    reporter: Reporter,
    reported: UploadStatus,
}

impl Actor for Uploader {
    type Message = StatusChanged;

    async fn handle(&mut self, _: StatusChanged, _: &Context<StatusChanged>) -> TaskResult {
        let status = self.status.borrow().clone();
        self.reporter.pending(status.pending_bytes);
        if (status.complete_ms, &status.problem)
            != (self.reported.complete_ms, &self.reported.problem)
        {
            // This also clears the problem.
            if let Some(ms) = status.complete_ms {
                self.reporter.complete(ms, status.point_ms);
            }
            if let Some(problem) = &status.problem {
                self.reporter.failed(problem);
            }
        }
        self.reported = status;
        Ok(())
    }
}
