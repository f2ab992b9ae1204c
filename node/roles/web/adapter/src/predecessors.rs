//! Lets an instance with new variables check the instances that it replaces, on any node.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use rung_control_plane::decisions::rollout;
use rung_host::cluster::protocol::service;
use rung_proto::{Failure, InstanceId, NodeId, encoding};
use rung_transport::{IncomingCall, Lane};

use crate::WebRole;

const MAX_COMPARED: usize = 2;

pub fn serve(role: &Arc<WebRole>) -> Result<(), Failure> {
    let weak = Arc::downgrade(role);
    role.web.connect_predecessors(move |id| {
        let role = weak.upgrade()?;
        let state = role.host.control.state();
        let (old, view) = (rollout::predecessors(id, &state)?, role.host.view());
        let healthy = old.into_iter().filter(|it| view.is_healthy(it.node, it.id));
        let checks =
            healthy.take(MAX_COMPARED).map(|it| serves_page(Arc::clone(&role), it.node, it.id));
        Some(join_all(checks).map(|results| results.contains(&Some(true))).boxed())
    });
    let here = Arc::clone(role);
    let handler = rung_runtime::service(move |call: IncomingCall| {
        let (role, node) = (Arc::clone(&here), here.host.id);
        async move {
            let result = match encoding::decode(&call.body) {
                Ok(id) => serves_page(role, node, id).await,
                Err(_) => None,
            };
            Ok(Bytes::from(encoding::encode(&result)))
        }
    });
    role.host.serve_calls(service::INSTANCE_PAGE, "instance-page", handler)
}

/// `None` if the instance or its node is gone.
async fn serves_page(role: Arc<WebRole>, node: NodeId, id: InstanceId) -> Option<bool> {
    if node != role.host.id {
        let (body, timeout) = (Bytes::from(encoding::encode(&id)), rung_web::health::TIMEOUT * 2);
        let call = role.host.mesh.call(node, Lane::Calls, service::INSTANCE_PAGE, body, timeout);
        return encoding::decode(&call.await.ok()?).ok()?;
    }
    let state = role.host.control.state();
    let instance = state.instances.get(&id)?;
    let release = state.apps.get(&instance.app)?.releases.get(&instance.release)?;
    Some(role.web.serves_page(id, &release.manifest).await)
}
