//! Hands this node's keys to the others before it stops.

use std::time::Duration;

use rung_control_plane::decisions::placement;
use rung_proto::Role;
use tokio::time::{Instant, sleep};

use crate::CacheRole;

/// How long the leader may take to place the role elsewhere. It never does without a quorum.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit for everything; the process has 25 s to stop.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How long commands that other nodes have already sent here are still relayed.
const RELAY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);

/// Returns when the keys are on other nodes, or when no other node can take them.
pub async fn run(role: &CacheRole) {
    let (host, started) = (&role.host, Instant::now());
    let Some(server) = role.port.server() else { return };
    if server.figures().is_empty() {
        return;
    }
    // The leader moves the role away from a node that reports this, and does not assign it there.
    host.report_broken(Role::Cache, "the node is stopping".to_owned());
    loop {
        let is_member = server.directories().everywhere.here().is_some();
        if !is_member && !server.is_handing_over() {
            break;
        }
        if placement::role_owners(Role::Cache, &host.control.state(), &host.view()).is_empty() {
            return;
        }
        if started.elapsed() > if is_member { RELEASE_TIMEOUT } else { TIMEOUT } {
            tracing::warn!(role = "cache", "stopping before all keys were handed over");
            return;
        }
        sleep(POLL).await;
    }
    let drained = Instant::now();
    while server.has_peer_sessions() && drained.elapsed() < RELAY_TIMEOUT {
        sleep(POLL).await;
    }
}
