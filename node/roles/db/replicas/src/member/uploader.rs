//! The actor that uploads a primary's off-site backup and reports its progress.

use std::sync::Arc;
use std::time::Duration;

use rung_backup::{Reporter, Target, UPLOAD_INTERVAL};
use rung_control_plane::state::DatabaseRecord;
use rung_postgres::{
    SHARD_RETENTION_MARGIN_MS, UploadOptions, UploadStatus, expire_cuts, shard_folder, upload,
};
use rung_repository::Repository;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::sync::watch;

use crate::member::Member;
use crate::member::cuts::Cutter;
use crate::member::handle::Replicas;

const RETENTION_INTERVAL: Duration = Duration::from_secs(3600);

/// `shard` is `None` unless the database uses Citus.
pub fn spec(
    replicas: &Replicas,
    target: &Target,
    database: &DatabaseRecord,
    shard: Option<u32>,
    member: &Member,
) -> ChildSpec {
    let backups = &replicas.storage.backups;
    let folder = target.repository.folder(&database.backup_folder());
    let options = UploadOptions {
        home: member.home.clone(),
        database: database.name.clone(),
        generation: member.group.id().0,
        lease: Arc::clone(&member.lease),
        folder: shard.map_or_else(|| folder.clone(), |shard| shard_folder(&folder, shard)),
        keep_ms: target.keep_ms.saturating_add(shard.map_or(0, |_| SHARD_RETENTION_MARGIN_MS)),
        cuts: shard.map(|_| folder.clone()),
        // Cuts start the rounds of a busy shard.
        interval: if shard.is_some() { UPLOAD_INTERVAL * 5 / 4 } else { UPLOAD_INTERVAL },
        upload_now: Arc::clone(&member.upload_now),
        repairs: backups.repairs(&database.name),
    };
    let (backups, target) = (backups.clone(), target.clone());
    let (replicas, uploads) = (replicas.clone(), member.uploads.clone());
    let create = move |cx: &Context<StatusChanged>| {
        let (sender, status) = watch::channel(UploadStatus::default());
        cx.watch(status.clone(), || StatusChanged);
        let mut options = options.clone();
        // A restart must not repeat earlier repairs.
        options.repairs.mark_unchanged();
        cx.spawn(upload(options.clone(), backups.flushes(), sender));
        uploads.send_replace(status.clone());
        if shard.unwrap_or(0) == 0 {
            cx.spawn(apply_retention(folder.clone(), target.keep_ms));
        }
        let cuts = (shard == Some(0)).then(|| {
            let (sender, cuts) = watch::channel(UploadStatus::default());
            let UploadOptions { database, home, .. } = options.clone();
            let cutter =
                Cutter { replicas: replicas.clone(), database, home, folder: folder.clone() };
            cx.spawn(cutter.run(sender));
            cx.watch(cuts.clone(), || StatusChanged);
            cuts
        });
        let reporter = backups.reporter(&options.database, shard.unwrap_or(0), &target);
        let (host, database) = (Arc::clone(&replicas.host), options.database);
        Uploader { host, database, status, cuts, reporter, reported: UploadStatus::default() }
    };
    ChildSpec::actor("uploader", create).never_give_up()
}

async fn apply_retention(folder: Repository, keep_ms: u64) {
    loop {
        if let Err(error) = expire_cuts(&folder, keep_ms).await {
            tracing::debug!(role = "db", %error, "expired cuts were not deleted");
        }
        tokio::time::sleep(RETENTION_INTERVAL).await;
    }
}

struct StatusChanged;

struct Uploader {
    host: Arc<rung_host::Host>,
    database: String,
    status: watch::Receiver<UploadStatus>,
    /// On a coordinator. Only cuts can be restored, so they are its progress.
    cuts: Option<watch::Receiver<UploadStatus>>,
    reporter: Reporter,
    reported: UploadStatus,
}

impl Actor for Uploader {
    type Message = StatusChanged;

    async fn handle(&mut self, _: StatusChanged, _: &Context<StatusChanged>) -> TaskResult {
        let mut status = self.status.borrow().clone();
        if let Some(cuts) = &self.cuts {
            let UploadStatus { complete_ms, point_ms, problem, .. } = cuts.borrow().clone();
            status = UploadStatus {
                complete_ms,
                point_ms,
                problem: status.problem.or(problem),
                ..status
            };
        }
        if status.divergences > self.reported.divergences {
            self.host.report_diverged_backup(&self.database);
        }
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
