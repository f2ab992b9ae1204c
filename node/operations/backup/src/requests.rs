//! The requests of `ctl backup`.

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::BackupApi;
use rung_api::{BackupClaim, BackupSetup, BackupStatus};
use rung_control_plane::plans::no_backups;
use rung_host::handle::role::respond;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure};
use rung_repository::Repository;

use crate::peers::{self, PEER_TIMEOUT, PeerRequest};
use crate::{Backups, Catalog, restore, status};

pub(crate) async fn answer(
    backups: &Backups,
    endpoint: BackupApi,
    request: RoleRequest,
) -> Result<Bytes, Failure> {
    match endpoint {
        BackupApi::GetBackupStatus(it) => respond(&it, &current(backups)),
        BackupApi::ClaimBackupTarget(it) => {
            respond(&it, &claim(backups, request.body(&it)?).await?)
        }
        BackupApi::FlushBackups(it) => respond(&it, &flush(backups).await?),
        BackupApi::StartTrialRestore(it) => respond(&it, &trial(backups).await?),
        BackupApi::ForkDatabase(it) => {
            let fork = request.body(&it)?;
            fork.ttl_ms.ok_or_else(|| Failure::new(Code::Usage, "a fork needs `ttl_ms`"))?;
            respond(&it, &restore::request(backups, fork).await?)
        }
        BackupApi::RestoreApp(it) => {
            respond(&it, &restore::request(backups, request.body(&it)?).await?)
        }
    }
}

pub(crate) fn current(backups: &Backups) -> BackupStatus {
    status::status(&backups.host.control.state(), &backups.host.view(), now_ms())
}

/// A `keep_ms` of 0 means that the operator has not specified the retention.
async fn claim(backups: &Backups, setup: BackupSetup) -> Result<BackupClaim, Failure> {
    let state = backups.host.control.state();
    let cluster = &state.cluster;
    let repository =
        Repository::claim(&setup.target, &setup.secrets, cluster.id, &cluster.name).await?;
    let is_current = state.backup.as_ref().is_some_and(|record| record.target == setup.target);
    if setup.keep_ms == 0 && !is_current && !Catalog::times(&repository).await?.is_empty() {
        let what = format!("{} holds earlier backups of this cluster", setup.target.url);
        return Err(Failure::new(Code::Precondition, what)
            .because("a default retention period could delete some of them")
            .next("specify the retention period with --keep, such as --keep 30d"));
    }
    Ok(BackupClaim { target: setup.target, deletes_denied: repository.deletes_denied() })
}

/// The status has the latest clock of any node. A node that reports a backup as complete through
/// that time, by its own clock, has everything that was acknowledged before the request.
pub(crate) async fn flush(backups: &Backups) -> Result<BackupStatus, Failure> {
    let (host, mut status) = (&backups.host, current(backups));
    status.target.as_ref().ok_or_else(no_backups)?;
    // A node that does not respond uploads at its next interval.
    let clocks = peers::broadcast(host, &PeerRequest::Flush).await;
    status.now_ms = clocks.into_iter().fold(status.now_ms, u64::max);
    Ok(status)
}

/// The status has the leader's clock from before the trial.
async fn trial(backups: &Backups) -> Result<BackupStatus, Failure> {
    let (host, status) = (&backups.host, current(backups));
    status.target.as_ref().ok_or_else(no_backups)?;
    let leader = host.control.leadership().leader.ok_or_else(|| {
        Failure::new(Code::NoQuorum, "the control group has no leader").next("see `ctl status`")
    })?;
    let now_ms = peers::call(host, leader, &PeerRequest::Trial, PEER_TIMEOUT).await?;
    Ok(BackupStatus { now_ms, ..status })
}
