//! The mesh as the network of groups.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use rung_proto::{Code, Failure, NodeId};
use rung_transport::{CallError, CallRefusal, Lane, Mesh, MeshStream, StreamKind, Traffic};
use tokio::time::{Instant, timeout};

use crate::consensus::Consensus;
use crate::error::Refusal;
use crate::network::{ByteStream, Network, NetworkError};
use crate::peer::MAX_STREAM_ANSWER;

/// The kind of the mesh's streams that carry snapshots.
pub const SNAPSHOT_STREAM: StreamKind = StreamKind(2);
/// The kind of the streams whose header is a [`Network::query`], and whose content is its response.
pub const QUERY_STREAM: StreamKind = StreamKind(17);
/// After this and two round trips, a query is repeated as a call: a data thread may be busy.
const QUERY_RETRY: Duration = Duration::from_millis(50);
/// Bounds the life of a query's stream.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The mesh as the network of groups: messages are calls of one service on the
/// control lane, snapshots are streams of [`SNAPSHOT_STREAM`].
#[derive(Clone)]
pub struct MeshNetwork {
    mesh: Mesh,
    service: u16,
}

impl MeshNetwork {
    /// Calls `service` of the other nodes. Their call handlers must pass the
    /// bodies of that service to [`crate::Consensus::handle`] in the order of
    /// their arrival, and their stream handlers [`SNAPSHOT_STREAM`] to
    /// [`crate::Consensus::serve_stream`] and [`QUERY_STREAM`] to [`Self::serve_query`].
    pub fn new(mesh: Mesh, service: u16) -> Self {
        Self { mesh, service }
    }

    /// Responds on the current runtime. A refusal ends the stream without a response.
    pub fn serve_query(consensus: &Consensus, from: NodeId, body: Bytes, mut stream: MeshStream) {
        let response = consensus.handle(from, body);
        tokio::spawn(timeout(QUERY_TIMEOUT, async move {
            stream.recv.read_to_end(0).await.ok()?;
            stream.send.write_chunk(response.await.ok()?).await.ok()
        }));
    }

    /// Returns `None` after any failure, and while the thread's connection is being dialed.
    async fn query_on_stream(&self, to: NodeId, body: Bytes) -> Option<Bytes> {
        let open = self.mesh.open(Traffic::QUERY, to, QUERY_STREAM, body, QUERY_TIMEOUT);
        let mut stream = open.now_or_never()?.ok()?;
        stream.send.finish().ok()?;
        let response = stream.recv.read_to_end(MAX_STREAM_ANSWER as usize).await.ok()?;
        (!response.is_empty()).then(|| response.into())
    }
}

impl From<MeshStream> for ByteStream {
    fn from(stream: MeshStream) -> Self {
        Self { send: Box::new(stream.send), receive: Box::new(stream.recv) }
    }
}

impl From<Refusal> for CallRefusal {
    fn from(refusal: Refusal) -> Self {
        let code = match &refusal {
            Refusal::Malformed(_) | Refusal::Impersonation => Code::IdentityRefused,
            Refusal::Generation => Code::WrongCluster,
            Refusal::UnknownGroup(_) => Code::NotFound,
            Refusal::Stopped(_) => Code::DiskFailed,
            Refusal::Returning | Refusal::LostHistory => Code::NoQuorum,
            Refusal::Snapshot(_) => Code::Overloaded,
        };
        let what = "a message between replicas was refused";
        CallRefusal::Failed(Failure::new(code, what).because(refusal))
    }
}

fn network_error(to: NodeId, error: &CallError) -> NetworkError {
    let what = error.to_string();
    match error {
        CallError::Refused(_) => NetworkError::Refused(to, what),
        CallError::Deadline | CallError::ConnectionLost => NetworkError::NoAnswer(to, what),
        CallError::UnknownPeer
        | CallError::QueueFull
        | CallError::Limit(_)
        | CallError::TooLarge { .. }
        | CallError::Unreachable(_) => NetworkError::Unreachable(to, what),
    }
}

impl Network for MeshNetwork {
    fn call(
        &self,
        to: NodeId,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        let (mesh, service) = (self.mesh.clone(), self.service);
        async move {
            let answer = mesh.call(to, Lane::Control, service, body, deadline).await;
            answer.map_err(|error| network_error(to, &error))
        }
        .boxed()
    }

    fn query(
        &self,
        to: NodeId,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, NetworkError>> {
        if !rung_transport::is_data_thread() {
            return self.call(to, body, deadline);
        }
        let (network, until) = (self.clone(), Instant::now() + deadline);
        async move {
            let wait = QUERY_RETRY + 2 * network.mesh.rtt(to).unwrap_or_default();
            match timeout(wait.min(deadline), network.query_on_stream(to, body.clone())).await {
                Ok(Some(response)) => Ok(response),
                _ => network.call(to, body, until - Instant::now()).await,
            }
        }
        .boxed()
    }

    fn post(&self, to: NodeId, body: Bytes) {
        // Heartbeats repair a loss.
        let _ = self.mesh.post(to, Lane::Control, self.service, body);
    }

    fn open_stream(
        &self,
        to: NodeId,
        header: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<ByteStream, NetworkError>> {
        let mesh = self.mesh.clone();
        async move {
            let stream = mesh.open(Traffic::TRANSFER, to, SNAPSHOT_STREAM, header, deadline).await;
            stream.map(ByteStream::from).map_err(|error| network_error(to, &error))
        }
        .boxed()
    }
}
