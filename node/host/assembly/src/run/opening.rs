//! How a start opens this node's replica of the control group.

use std::time::Duration;

use rung_host::Host;
use rung_host::cluster::control::{GROUP, OUTDATED};
use rung_proto::{Code, Failure, Role};
use rung_wal::Recovery;

use crate::run::bootstrap::{Beginning, Creation};

/// Opens this node's replica of the control group, if it has one that works; the first
/// node of a cluster makes it.
///
/// # Errors
/// When the disk fails.
pub async fn open(host: &Host, beginning: &Beginning, recovery: &Recovery) -> Result<(), Failure> {
    if let Some(corruption) = &recovery.corruption
        && corruption.groups.contains(&GROUP)
    {
        let why = format!("{:?}", corruption.damages);
        tracing::error!(why, "the local control log is damaged; this node does not vote");
        host.report_broken(Role::Control, format!("its log is damaged: {why}"));
        return Ok(());
    }
    if let Some(creation) = &beginning.creation {
        host.control.keep_key(creation.key.clone())?;
        host.control.create().await?;
        return create_cluster(host, creation).await;
    }
    if let Some(generation) = host.control.accepted_generation() {
        let why = format!("this node is waiting for generation {generation} of the cluster");
        host.report_broken(Role::Control, why);
        return Ok(());
    }
    if host.consensus.has_replica(GROUP) {
        return match host.control.open().await {
            Err(failure) if failure.code == Code::DataCorrupt => {
                tracing::error!(%failure, "this node is not a control voter");
                host.report_broken(Role::Control, failure.to_string());
                Ok(())
            }
            // Whoever watches the replica says why it only follows.
            Err(_) if host.control.published().is_outdated() => {
                host.report_broken(Role::Control, OUTDATED.to_owned());
                Ok(())
            }
            other => other,
        };
    }
    Ok(())
}

async fn create_cluster(host: &Host, creation: &Creation) -> Result<(), Failure> {
    let group = host
        .control
        .group()
        .ok_or_else(|| Failure::new(Code::Internal, "the control group is not open"))?;
    let mut status = group.status();
    let led = status.wait_for(|status| status.is_leader());
    match tokio::time::timeout(Duration::from_secs(20), led).await {
        Ok(Ok(_)) => {}
        _ => return Err(Failure::new(Code::Internal, "the new control group has no leader")),
    }
    let proposed = host.control.propose(creation.command.clone(), &user_name(), None).await;
    match proposed {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::new(Code::Internal, "the cluster was not created")
            .because(format!("{error:?}"))),
    }
}

/// The user who runs this process, for the audit log.
fn user_name() -> String {
    format!("uid {}", rustix::process::getuid().as_raw())
}
