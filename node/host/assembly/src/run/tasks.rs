//! What runs on every node for as long as it does, whatever roles it has.

mod control_replica;
mod links;
mod peers;
mod role_cpu;
mod round_trips;
mod sampler;
mod state_cache;

use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_host::Host;
use rung_host::cluster::follow;
use rung_host::cluster::protocol::LeaderRequest;
use rung_host::handle::role::endless;
use rung_host::leader::{self, request_actors};
use rung_proto::Role;
use rung_proto::format::FORMAT;
use rung_runtime::{ChildSpec, TaskResult};
use tokio::time::timeout;

use crate::admin::control_recovery;
use crate::inspect::log_follower;
use crate::node::Node;
use crate::run::{certificates, role_actor, seed};

/// How soon the leader is told again of a start that it does not know yet.
const ANNOUNCE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The actors that every node has.
pub(crate) fn specs(running: &Node) -> Vec<ChildSpec> {
    let (node, cluster) = (&running.host, running.host.cluster());
    let mut control = request_actors::specs(node.id, &node.request_actors, &node.leader_requests);
    control.extend([
        leader::spec(&cluster),
        node.leader_requests.scaling.spec(&cluster),
        task(node, "follow", follow_control),
        control_replica::spec(node),
        task(node, "generations", control_recovery::follow_generations),
    ]);
    let mut specs = vec![
        ChildSpec::group(role_actor::name(Role::Control), control).role(Role::Control),
        peers::spec(node),
        links::spec(node),
        round_trips::spec(node),
        state_cache::spec(node),
        sampler::spec(node),
        log_follower::spec(running),
        task(node, "removal", crate::run::removal::run),
        task(node, "announce", announce),
        task(node, "certificate", certificates::run),
        task(node, "releases", |node| async move {
            let control = node.control.clone();
            node.bundles.clone().keep_releases(control).await;
            Ok(())
        }),
    ];
    if node.seed.is_some() {
        specs.push(task(node, "seed", seed::run).transient());
    }
    specs
}

fn task<F>(
    node: &Arc<Host>,
    name: &str,
    run: impl Fn(Arc<Host>) -> F + Send + Sync + 'static,
) -> ChildSpec
where
    F: Future<Output = TaskResult> + Send + 'static,
{
    let node = Arc::clone(node);
    endless(name, move || run(Arc::clone(&node)))
}

async fn follow_control(node: Arc<Host>) -> TaskResult {
    let membership = node.membership.clone();
    let known = move || membership.view().active().map(|member| member.node).collect();
    follow::run(node.control.clone(), node.mesh.clone(), node.id, known).await;
    Ok(())
}

/// Tells the leader where this start of the node is, until it knows.
async fn announce(node: Arc<Host>) -> TaskResult {
    let request = LeaderRequest::Started {
        node: node.id,
        incarnation: node.incarnation,
        mesh: node.addresses.mesh,
        admin: node.addresses.admin,
        public: node.addresses.public,
        addresses: node.addresses.recorded.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: FORMAT,
    };
    let mut state = node.control.watch_state();
    let mut pause = ANNOUNCE.0;
    loop {
        let known = is_announced(&node, &state.borrow_and_update());
        if known {
            state.changed().await?;
            continue;
        }
        if let Err(failure) = node.ask_leader(&request).await {
            tracing::debug!(%failure, "the leader has not recorded this node's start yet");
        }
        // A node that follows late must not fill the log by repeating itself.
        let known = state.wait_for(|state| is_announced(&node, state));
        let _ = timeout(pause, known).await;
        pause = (pause * 2).min(ANNOUNCE.1);
    }
}

fn is_announced(node: &Host, state: &State) -> bool {
    let Some(record) = state.nodes.get(&node.id) else { return false };
    let has_addresses = record.addresses == node.addresses.recorded;
    record.incarnation > node.incarnation || record.incarnation == node.incarnation && has_addresses
}
