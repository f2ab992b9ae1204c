//! Opens streams to other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_budget::Budget;
use rung_proto::NodeId;

use super::{Inner, MAX_DEADLINE, Mesh};
use crate::data::{self, Traffic};
use crate::error::CallError;
use crate::frame::{LinkClass, MAX_STREAM_HEADER, encode_stream_start};
use crate::link::Link;
use crate::peer::{BulkLink, Peer};
use crate::stream::{MeshStream, StreamKind};

/// The handle of [`Mesh::dial_ahead`].
#[derive(Debug)]
pub struct SpareConnection(tokio::task::JoinHandle<()>);

impl Drop for SpareConnection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Mesh {
    /// Opens a data stream, without a round trip once there is a connection. The header has at
    /// most [`MAX_STREAM_HEADER`] bytes. A peer at its limit aborts the stream with
    /// [`crate::OVER_LIMIT`].
    ///
    /// # Errors
    /// See [`CallError`]. A node cannot open a stream to itself.
    pub async fn open(
        &self,
        traffic: Traffic,
        to: NodeId,
        kind: StreamKind,
        header: Bytes,
        deadline: Duration,
    ) -> Result<MeshStream, CallError> {
        let (start, deadline) = (stream_start(kind, &header)?, deadline.min(MAX_DEADLINE));
        let peer = self.inner.peer(to).ok_or(CallError::UnknownPeer)?;
        within(deadline, Box::pin(data::open(&self.inner, &peer, traffic, start, deadline / 2)))
            .await
    }

    /// Keeps a spare connection to a node of another data center, until the handle is dropped.
    /// HTTP streams use it instead of waiting two round trips for their own thread's handshake.
    pub fn dial_ahead(&self, to: NodeId) -> SpareConnection {
        let task = data::keep_spare(Arc::clone(&self.inner), to);
        SpareConnection(self.inner.runtime.spawn(task))
    }

    /// Opens a control stream. All of them share one connection on the core runtime, so use
    /// [`Mesh::open`] for anything that grows with an app's traffic or data.
    ///
    /// # Errors
    /// As [`Mesh::open`].
    pub async fn open_stream(
        &self,
        to: NodeId,
        kind: StreamKind,
        header: Bytes,
        deadline: Duration,
    ) -> Result<MeshStream, CallError> {
        let start = stream_start(kind, &header)?;
        let peer = self.inner.peer(to).ok_or(CallError::UnknownPeer)?;
        let open = async { MeshStream::start(self.inner.open_bi(&peer).await?, None, start).await };
        within(deadline.min(MAX_DEADLINE), open).await
    }

    /// The limit of streams of each class.
    pub fn budgets(&self) -> Vec<Arc<Budget>> {
        self.inner.data.budgets.streams.to_vec()
    }

    /// One of the mesh's data threads, for a task that only relays streams and never blocks.
    pub fn data_runtime(&self) -> tokio::runtime::Handle {
        self.inner.data.next_runtime().clone()
    }
}

fn stream_start(kind: StreamKind, header: &[u8]) -> Result<Bytes, CallError> {
    if header.len() > MAX_STREAM_HEADER {
        return Err(CallError::TooLarge { size: header.len(), limit: MAX_STREAM_HEADER });
    }
    Ok(encode_stream_start(kind.0, header))
}

async fn within(
    timeout: Duration,
    open: impl Future<Output = Result<MeshStream, CallError>>,
) -> Result<MeshStream, CallError> {
    tokio::time::timeout(timeout, open).await.unwrap_or_else(|_| {
        Err(CallError::Unreachable("no stream could be opened before the deadline".into()))
    })
}

impl Inner {
    pub(crate) async fn bulk_link(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
    ) -> Result<Arc<Link>, CallError> {
        match peer.bulk_link()? {
            BulkLink::Ready(link) => Ok(link),
            BulkLink::Waiting { link, dial } => {
                if dial {
                    self.start_dial(peer, LinkClass::Bulk);
                }
                let stopped = || CallError::Unreachable("the mesh was closed".into());
                link.await.map_err(|_| stopped())?
            }
        }
    }

    pub(crate) async fn open_bi(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
    ) -> Result<(quinn::SendStream, quinn::RecvStream), CallError> {
        let link = self.bulk_link(peer).await?;
        if let Ok(stream) = link.connection.open_bi().await {
            return Ok(stream);
        }
        // The connection closed before anything was sent, so a retry is safe.
        link.mark_closed();
        let link = self.bulk_link(peer).await?;
        let ended = |error| CallError::Unreachable(crate::tls::explain(&error));
        link.connection.open_bi().await.map_err(ended)
    }
}
