//! What nodes ask of each other about backups.

use std::time::Duration;

use bytes::Bytes;
use rung_control_plane::plan::no_backups;
use rung_control_plane::state::StoreKind;
use rung_host::Host;
use rung_host::clock::now_ms;
use rung_host::protocol::service;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_transport::{CallError, CallRefusal, IncomingCall, Lane};
use serde::{Deserialize, Serialize};

use crate::Backups;

/// The response to each is the node's clock.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRequest {
    /// Begin to upload everything that is pending.
    Flush,
    /// For the leader: begin a trial restore.
    Trial,
    /// Restore a store into a scratch directory.
    Verify { kind: StoreKind, folder: String },
}

pub(crate) async fn call(
    host: &Host,
    node: NodeId,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<u64, Failure> {
    let no_response = |why: &dyn std::fmt::Display| {
        let name = host.control.state().node_name(node);
        Failure::new(Code::Unreachable, format!("{name} did not respond")).because(why)
    };
    let body = Bytes::from(encoding::encode(request));
    match host.mesh.call(node, Lane::Calls, service::BACKUPS, body, timeout).await {
        Ok(response) => encoding::decode(&response).map_err(|error| no_response(&error)),
        Err(CallError::Refused(CallRefusal::Failed(failure))) => Err(failure),
        Err(error) => Err(no_response(&error)),
    }
}

pub(crate) async fn serve(backups: Backups, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let request = encoding::decode(&call.body).map_err(|error| {
        Failure::new(Code::Usage, "a request about backups cannot be read").because(error)
    })?;
    let clock = now_ms();
    match request {
        PeerRequest::Flush => backups.flushes.send_modify(|count| *count += 1),
        PeerRequest::Trial => {
            backups.trials.send(()).map_err(|_| {
                Failure::new(Code::Precondition, "the leader has not opened the backup target yet")
                    .next("try again in a few seconds")
            })?;
        }
        PeerRequest::Verify { kind, folder } => {
            let target = backups.target.borrow().clone().ok_or_else(no_backups)?;
            backups.restorer(kind)?.verify(target.repository.folder(&folder), None).await?;
        }
    }
    Ok(Bytes::from(encoding::encode(&clock)))
}
