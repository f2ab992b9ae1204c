//! What nodes ask of each other about backups.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_control_plane::plans::no_backups;
use rung_control_plane::state::StoreKind;
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_transport::{CallError, CallRefusal, IncomingCall, Lane};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Backups, Coverage};

pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The response is the node's clock, unless stated otherwise.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRequest {
    /// Begin to upload everything that is pending.
    Flush,
    /// For the leader: begin a trial restore.
    Trial,
    /// Restore a store into a scratch directory.
    Verify { kind: StoreKind, folder: String },
    /// Like `Verify`, but a sample suffices. The response is a [`Coverage`].
    Sample { kind: StoreKind, folder: String },
    /// Begin new base backups of a store.
    Repair { store: String },
}

pub(crate) async fn call<T: DeserializeOwned>(
    host: &Host,
    node: NodeId,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<T, Failure> {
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

/// Calls every node that is up, and returns the responses of those that succeed.
pub(crate) async fn broadcast(host: &Host, request: &PeerRequest) -> Vec<u64> {
    let (state, view) = (host.control.state(), host.view());
    let nodes = state.nodes.keys().filter(|node| view.is_up(**node));
    let calls = nodes.map(|node| call::<u64>(host, *node, request, PEER_TIMEOUT));
    join_all(calls).await.into_iter().flatten().collect()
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
        PeerRequest::Verify { kind: kind @ StoreKind::Volume, folder } => {
            let target = backups.target.borrow().clone().ok_or_else(no_backups)?;
            backups.restorer(kind)?.verify(target.repository.folder(&folder), None).await?;
        }
        PeerRequest::Verify { kind, folder } => {
            trial(&backups, kind, &folder, Coverage::Complete).await?;
        }
        PeerRequest::Sample { kind, folder } => {
            let covered = trial(&backups, kind, &folder, Coverage::Sample).await?;
            return Ok(Bytes::from(encoding::encode(&covered)));
        }
        PeerRequest::Repair { store } => backups.request_repair(&store),
    }
    Ok(Bytes::from(encoding::encode(&clock)))
}

async fn trial(
    backups: &Backups,
    kind: StoreKind,
    folder: &str,
    coverage: Coverage,
) -> Result<Coverage, Failure> {
    let target = backups.target.borrow().clone().ok_or_else(no_backups)?;
    let state = backups.host.control.state();
    let store = state.databases.values().find(|store| store.backup_folder() == folder);
    let store = store.ok_or_else(|| Failure::new(Code::NotFound, "the store was removed"))?;
    backups.restorer(kind)?.trial(target.repository.folder(folder), &store.name, coverage).await
}
