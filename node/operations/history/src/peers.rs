//! The calls by which nodes replicate history.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_api::{History, HistoryQuery};
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_series::{SegmentSummary, Want};
use rung_transport::{CallRefusal, IncomingCall};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Recorder;
use crate::placement::Holders;
use crate::report::Report;

/// Shorter than the time between two samples.
const PUSH_TIMEOUT: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_READ_ATTEMPTS: usize = 2;
const PULL_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PeerRequest {
    /// New frames. The response is the number that were accepted.
    Push(Vec<Bytes>),
    /// The response is a list of `SegmentSummary`.
    Summary,
    /// The response is a list of frames.
    Pull(Want),
    /// The response is a `Result<History, Failure>`.
    Query(HistoryQuery),
    /// The response is a `Report`.
    Report,
}

/// The other nodes that appear to be up  and have published their state.
pub fn reachable(host: &Host) -> Vec<NodeId> {
    let (members, others) =
        (host.membership.view(), Arc::clone(&host.soft.watch_others().borrow()));
    let records = |node: &NodeId| *node != host.id && others.contains_key(node);
    members.active().map(|member| member.node).filter(records).collect()
}

pub async fn push(host: &Host, node: NodeId, frames: &[Bytes]) -> Result<usize, Failure> {
    call(host, node, &PeerRequest::Push(frames.to_vec()), PUSH_TIMEOUT).await
}

pub async fn summary(host: &Host, node: NodeId) -> Result<Vec<SegmentSummary>, Failure> {
    call(host, node, &PeerRequest::Summary, PULL_TIMEOUT).await
}

pub async fn pull(host: &Host, node: NodeId, want: Want) -> Result<Vec<Bytes>, Failure> {
    call(host, node, &PeerRequest::Pull(want), PULL_TIMEOUT).await
}

pub async fn query(host: &Host, query: &HistoryQuery) -> Option<Result<History, Failure>> {
    read_from_holder(host, &PeerRequest::Query(query.clone())).await
}

pub async fn report(host: &Host) -> Option<Report> {
    read_from_holder(host, &PeerRequest::Report).await
}

/// `None` if this node is a holder itself, or none responds.
async fn read_from_holder<T: DeserializeOwned>(host: &Host, request: &PeerRequest) -> Option<T> {
    let (mut sources, reachable) = (Holders::now(host).sources_of(host.id), reachable(host));
    sources.retain(|node| reachable.contains(node));
    for node in sources.into_iter().take(MAX_READ_ATTEMPTS) {
        match call(host, node, request, READ_TIMEOUT).await {
            Ok(response) => return Some(response),
            Err(failure) => tracing::debug!(%failure, "history was not read"),
        }
    }
    None
}

async fn call<T: DeserializeOwned>(
    host: &Host,
    node: NodeId,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<T, Failure> {
    let failed = |why: String| {
        let name = host.control.state().node_name(node);
        Failure::new(Code::Unreachable, format!("{name} did not exchange history")).because(why)
    };
    host.ask(node, service::HISTORY, request, timeout)
        .await
        .map_err(|error| failed(error.to_string()))
}

pub async fn serve(recorder: Recorder, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    let request = encoding::decode(&call.body).map_err(|error| {
        Failure::new(Code::Usage, "a request about history cannot be read").because(error)
    })?;
    let response = match request {
        PeerRequest::Push(frames) => encoding::encode(&recorder.insert(frames).await?),
        PeerRequest::Query(query) => encoding::encode(&recorder.query_local(query).await),
        PeerRequest::Report => encoding::encode(&*recorder.report.borrow()),
        PeerRequest::Summary => {
            recorder.with_store(|store| encoding::encode(&store.summary())).await?
        }
        PeerRequest::Pull(want) => {
            let frames = recorder.with_store(move |store| store.supply(&want)).await?;
            encoding::encode(&Vec::from_iter(frames.into_iter().map(Bytes::from)))
        }
    };
    Ok(Bytes::from(response))
}
