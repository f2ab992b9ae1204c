//! Renews this node's certificate before it expires, and when a corrected clock makes it invalid.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rung_host::cluster::protocol::{JoinRequest, LeaderAnswer, LeaderRequest, Welcome};
use rung_host::machine::clock::now_ms;
use rung_host::{Host, renewal_ms};
use rung_proto::{Code, Failure};
use rung_runtime::TaskResult;
use rung_transport::NodeIdentity;
use tokio::time::sleep;

use crate::run::bootstrap::{self, stored_contacts};

/// How soon a renewal that failed is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(5);
/// How often a node that hears of no other asks why.
const ALONE: Duration = Duration::from_secs(3);
/// Clocks that jump, and machines that sleep, are noticed this soon.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);
const FIRST_RETRY: Duration = Duration::from_millis(200);

/// Renews at two thirds of each certificate's life. Never ends.
pub async fn run(node: Arc<Host>) -> TaskResult {
    tokio::select! {
        result = keep_valid(&node) => result,
        () = notice_removal(&node) => Ok(()),
    }
}

/// Ends the process when the cluster says that it no longer knows this node. One
/// that was removed while it was down is told nothing else: no peer speaks to it.
async fn notice_removal(node: &Arc<Host>) {
    loop {
        rung_sched::tick(ALONE).await;
        let view = node.membership.view();
        if view.active().any(|member| member.node != node.id) {
            continue;
        }
        let identity = node.identity();
        let Ok(csr) = identity.key_pair().and_then(|keys| keys.to_csr()) else { continue };
        if let Err(failure) = renew_expired(node, csr, &identity).await
            && failure.code == Code::IdentityRefused
        {
            tracing::error!(%failure, code = %failure.code, "the cluster refuses this node");
            std::process::exit(1);
        }
    }
}

async fn keep_valid(node: &Arc<Host>) -> TaskResult {
    let mut backoff = FIRST_RETRY;
    loop {
        let identity = node.identity();
        let due = due_ms(&identity, rand::rng().random_range(0.0..1.0));
        loop {
            let now = now_ms();
            if now >= due || now < identity.not_before_ms() {
                break;
            }
            match Duration::from_millis(due - now) {
                left if left < LONGEST_SLEEP => sleep(left).await,
                _ => rung_sched::tick(LONGEST_SLEEP).await,
            }
        }
        match renew(node).await {
            Ok(()) => {
                tracing::info!("renewed this node's certificate");
                backoff = FIRST_RETRY;
                // A leader with a wrong clock signs one that is due at once.
                sleep(FIRST_RETRY).await;
            }
            Err(failure) => {
                tracing::warn!(%failure, "this node's certificate was not renewed");
                let left = node.identity().not_after_ms().saturating_sub(now_ms());
                sleep(Duration::from_millis(left / 4).clamp(FIRST_RETRY, backoff)).await;
                backoff = (backoff + FIRST_RETRY).min(TRY_AGAIN);
            }
        }
    }
}

/// Two thirds of the lifetime, less up to a tenth of it, so that certificates
/// that were made together are not renewed together.
fn due_ms(identity: &NodeIdentity, jitter: f64) -> u64 {
    renewal_ms(identity.signed_ms(), identity.not_after_ms(), jitter)
}

async fn renew(node: &Arc<Host>) -> Result<(), Failure> {
    let identity = node.identity();
    let keys = identity.key_pair().map_err(|error| internal(&error))?;
    let csr = keys.to_csr().map_err(|error| internal(&error))?;
    let is_valid = (identity.not_before_ms()..identity.not_after_ms()).contains(&now_ms());
    let welcome = if !is_valid {
        // After a cluster was off for longer than certificates live, or its clocks were corrected,
        // no node accepts another. Voters have the CA's key, and begin.
        match node.leader_requests.renew_own(node.id, &csr) {
            Ok(welcome) => welcome,
            Err(_) => renew_expired(node, csr, &identity).await?,
        }
    } else {
        let request = LeaderRequest::Renew { node: node.id, csr };
        match node.ask_leader(&request).await? {
            LeaderAnswer::Welcome(welcome) => *welcome,
            _ => return Err(internal(&"the leader sent an unexpected response")),
        }
    };
    let renewed = bootstrap::accept(&welcome, &keys, &node.data)?;
    node.use_identity(renewed);
    Ok(())
}

/// Without a valid certificate nobody speaks to this node, so it asks as a
/// joiner does; its key says who it is.
async fn renew_expired(
    node: &Host,
    csr: Vec<u8>,
    identity: &NodeIdentity,
) -> Result<Welcome, Failure> {
    let request = JoinRequest::Renew { node: node.id, csr, now_ms: now_ms() };
    let mut last = internal(&"no other node is known");
    let view = node.membership.view();
    let members = view.members.values().map(|member| (member.node, member.address));
    // A node that has just started knows no member yet, but where they were; one that ended
    // right after it had joined has no state, but whom it was told of then.
    let state = node.control.state();
    let recorded = state.nodes.values().map(|record| (record.id, record.mesh));
    let told = stored_contacts(&node.data).into_iter().map(|contact| (contact.node, contact.mesh));
    let others = members.chain(recorded).chain(told).filter(|(id, _)| *id != node.id);
    let addresses: BTreeSet<SocketAddr> = others.map(|(_, address)| address).collect();
    for address in node.seed.iter().cloned().chain(addresses.iter().map(SocketAddr::to_string)) {
        match bootstrap::send(&address, identity.ca_hash(), &request).await {
            Ok(welcome) => return Ok(welcome),
            Err((failure, _)) if failure.code == Code::IdentityRefused => return Err(failure),
            Err((failure, _)) => last = failure,
        }
    }
    Err(last)
}

fn internal(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, "the certificate cannot be renewed").because(error)
}
