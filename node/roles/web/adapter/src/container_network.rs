//! Lets `ctl doctor` test the network on each node that runs containers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_api::{Finding, Severity};
use rung_host::cluster::protocol::service::CONTAINER_NETWORK;
use rung_host::finding;
use rung_proto::{Failure, NodeId, encoding};
use rung_transport::{IncomingCall, Lane};

use crate::WebRole;

const TIMEOUT: Duration = Duration::from_secs(8);

pub fn serve(role: &Arc<WebRole>) -> Result<(), Failure> {
    let here = Arc::clone(role);
    let handler = rung_runtime::service(move |_: IncomingCall| {
        let role = Arc::clone(&here);
        async move { Ok(Bytes::from(encoding::encode(&role.web.container_network_fault().await))) }
    });
    role.host.serve_calls(CONTAINER_NETWORK, "container-network", handler)
}

pub async fn findings(role: &WebRole) -> Vec<Finding> {
    let (state, view) = (role.host.control.state(), role.host.view());
    let mut nodes = BTreeSet::from([role.host.id]);
    for instance in state.instances.values() {
        let release =
            state.apps.get(&instance.app).and_then(|it| it.releases.get(&instance.release));
        let is_container = release
            .is_some_and(|it| it.manifest.project.is_some() || it.manifest.container().is_some());
        if is_container && view.is_up(instance.node) {
            nodes.insert(instance.node);
        }
    }
    let checks = nodes.into_iter().map(|node| check(role, node, state.node_name(node)));
    join_all(checks).await.into_iter().flatten().collect()
}

async fn check(role: &WebRole, node: NodeId, name: String) -> Option<Finding> {
    let result: Option<Option<(String, String)>> = if node == role.host.id {
        tokio::time::timeout(TIMEOUT, role.web.container_network_fault()).await.ok()
    } else {
        let call = role.host.mesh.call(node, Lane::Calls, CONTAINER_NETWORK, Bytes::new(), TIMEOUT);
        call.await.ok().and_then(|body| encoding::decode(&body).ok())
    };
    let (fault, next) = result.unwrap_or_else(|| {
        let fault = "the test of the network of containers did not finish";
        Some((fault.to_owned(), "run `ctl doctor` again".to_owned()))
    })?;
    Some(
        finding(Severity::Warning, "containers", format!("on {name}, {fault}"), &next)
            .on_node(&name),
    )
}
