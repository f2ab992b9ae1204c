//! Connects a client of the admin API to the node of a run.

use std::time::Duration;

use bytes::Bytes;
use rung_admin::Duplex;
use rung_control_plane::State;
use rung_host::cluster::protocol::STREAM_RUN;
use rung_proto::{Code, Failure, InstanceId};
use tokio::time::timeout;

use crate::WebRole;

/// Together they stay below the admin API's deadline.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const BUFFER_BYTES: usize = 256 << 10;

pub async fn connect(role: &WebRole, id: InstanceId) -> Result<Box<dyn Duplex>, Failure> {
    let host = &role.host;
    // Ids are never reused, so a missing run below `next_id` is not still to come.
    let is_settled = |state: &State| match state.runs.get(&id) {
        Some(run) => run.node.is_some() || run.result.is_some(),
        None => id.0 < state.next_id,
    };
    let mut states = host.control.watch_state();
    if timeout(PLACEMENT_TIMEOUT, states.wait_for(|state| is_settled(state))).await.is_err() {
        return Err(Failure::new(Code::Unreachable, format!("run {id} has no node yet"))
            .next("check the web nodes with `ctl status`"));
    }
    let state = host.control.state();
    let node = state.runs.get(&id).and_then(|run| run.node).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("no node has run {id}"))
            .next("`ctl logs APP` shows the output of earlier runs")
    })?;
    if node == host.id {
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        role.web.attach(id, server);
        return Ok(Box::new(client));
    }
    let header = Bytes::copy_from_slice(&id.0.to_be_bytes());
    match host.mesh.open_stream(node, STREAM_RUN, header, CONNECT_TIMEOUT).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => {
            let what = format!("{}, which has run {id}, is unreachable", state.node_name(node));
            Err(Failure::new(Code::Unreachable, what).because(error))
        }
    }
}
