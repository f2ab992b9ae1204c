//! Drops this node's replica of the control group when the group no longer includes it, and
//! rebuilds a voter's replica that is missing, is damaged or has diverged.
//!
//! It is excluded if the node was replaced while it was down, when the leader that opened the
//! replica died before adding it, or when the request to leave was lost. The replica's own log
//! cannot show any of these, so the actor queries the other members.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rung_consensus::{GroupRole, GroupStatus};
use rung_host::Host;
use rung_host::cluster::control::OUTDATED;
use rung_host::handle::storage_health::DIVERGED;
use rung_proto::Role;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("replica", move |cx| {
        let timer = cx.timer(|| Check);
        timer.set(CHECK_INTERVAL);
        ControlReplica { host: Arc::clone(&host), excluded_at: None, timer }
    })
}

struct Check;

struct ControlReplica {
    host: Arc<Host>,
    /// The replica's status when the previous check found it excluded from the group.
    excluded_at: Option<GroupStatus>,
    timer: Timer,
}

impl Actor for ControlReplica {
    type Message = Check;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Check, _: &Context<Check>) -> TaskResult {
        self.check().await?;
        self.timer.set(CHECK_INTERVAL);
        Ok(())
    }
}

impl ControlReplica {
    async fn check(&mut self) -> TaskResult {
        let (host, excluded_at) = (&self.host, self.excluded_at.take());
        let Some(group) = host.control.group() else { return rebuild(host).await };
        let status = group.status().borrow().clone();
        if let GroupRole::Stopped(why) = &status.role {
            if group.divergence().is_some() {
                return set_aside(host).await;
            }
            if !host.control.published().is_outdated() {
                // It neither votes nor follows. A restart finds out what is on the disk.
                tracing::error!(
                    why,
                    "the control group has stopped on this node; the process exits"
                );
                std::process::exit(1);
            }
            // The log is retained for a version that can read it.
            tracing::error!(
                why,
                "this version of Rung is too old for the control log; the node stops voting"
            );
            host.control.rest().await;
            host.report_broken(Role::Control, OUTDATED.to_owned());
            return Ok(());
        }
        if status.is_leader() || host.is_member().await != Some(false) {
            return Ok(());
        }
        // Excluded twice with no entry received in between: it is not being added right now, so
        // nothing depends on its log.
        if excluded_at.is_some_and(|at| (at.term, at.last) == (status.term, status.last)) {
            tracing::info!(
                "this node was excluded from the control group; continuing as a non-voter"
            );
            host.control.leave_group().await?;
            host.report_mended(Role::Control);
        } else {
            self.excluded_at = Some(status);
        }
        Ok(())
    }
}

async fn set_aside(host: &Host) -> TaskResult {
    let state = host.control.state();
    host.data.write_json(&format!("control/{DIVERGED}-{}.json", state.index), &*state)?;
    host.control.published().has_diverged.store(true, Ordering::Release);
    Ok(host.control.discard_log().await?)
}

/// Replaces the replica by an empty one once a leader with a quorum can fill it.
async fn rebuild(host: &Host) -> TaskResult {
    let control = &host.control;
    let is_due = || {
        control.group().is_none()
            && control.leadership().voters.contains(&host.id)
            && control.accepted_generation().is_none()
            && !control.published().is_outdated()
            && !control.published().has_diverged.load(Ordering::Acquire)
    };
    if !is_due() || host.is_member().await != Some(true) || !is_due() {
        return Ok(());
    }
    if control.cluster_key().is_none() {
        host.report_broken(Role::Control, "its cluster key is missing".to_owned());
        return Ok(());
    }
    tracing::warn!("rebuilding the control log from the leader");
    control.discard_log().await?;
    control.open().await?;
    host.report_mended(Role::Control);
    host.report_damage("the control log", "it could not be used", true);
    Ok(())
}
