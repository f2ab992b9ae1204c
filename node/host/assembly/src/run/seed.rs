//! Reconnects a member through `--join` when the addresses that it remembers have all changed.

use std::sync::Arc;
use std::time::Duration;

use rung_host::Host;
use rung_membership::Seed;
use rung_runtime::TaskResult;
use rung_transport::{JoinError, identify_seed};
use tokio::time::sleep;

/// The first and the longest pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Introduces the node at the address of `--join` to the membership protocol, until that node,
/// or every node of the cluster, is an active member.
pub async fn run(node: Arc<Host>) -> TaskResult {
    let Some(address) = &node.seed else { return Ok(()) };
    let mut pause = PAUSES.0;
    loop {
        let (view, state) = (node.membership.view(), node.control.state());
        let is_active = |id| view.active().any(|member| member.node == id);
        if state.index > 0 && state.nodes.keys().all(|id| is_active(*id)) {
            return Ok(());
        }
        match identify(&node, address).await {
            Ok(seed) if is_active(seed.node) => return Ok(()),
            Ok(seed) => node.membership.introduce(seed).await,
            Err(error @ JoinError::WrongCluster(_)) => {
                tracing::warn!(address, %error, "--join names a node of another cluster");
                return Ok(());
            }
            Err(error) => {
                tracing::debug!(address, %error, "the node specified by --join does not respond")
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

async fn identify(node: &Host, name: &str) -> Result<Seed, JoinError> {
    let resolved = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host(name)).await;
    let address = resolved.ok().and_then(|found| found.ok()?.next());
    let address = address.ok_or_else(|| JoinError::Unreachable("no such address".to_owned()))?;
    let node = identify_seed(address, node.identity().ca_hash(), CONNECT_TIMEOUT).await?;
    Ok(Seed { node, address })
}
