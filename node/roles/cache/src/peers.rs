//! The other nodes of the cluster, and request-response streams to their caches.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::{NodeId, encoding};
use rung_transport::{Mesh, MeshStream, StreamKind, Traffic};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A stream was not taken: there is no such app here, or no server.
pub const CODE_REFUSED: u32 = 1;
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// What a stream carries, other than commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Handover,
    Subscribers,
    /// The multiplexed sessions of many clients.
    Sessions,
}

/// What a stream begins with.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    pub app: String,
    /// Since when the node that is asked has its keys.
    pub epoch: u64,
    /// The version in which it replies.
    pub protocol: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<Purpose>,
    /// The node and the ID of the client whose commands follow, for CLIENT UNBLOCK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<(NodeId, u64)>,
}

impl Header {
    pub fn read(bytes: &[u8]) -> Option<Self> {
        encoding::decode(bytes).ok()
    }
}

/// Another node of the cluster, with or without the role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub node: NodeId,
    /// Its data center, unless that is this node's.
    pub remote_dc: Option<String>,
    /// Whether its clients and this node's use common keys when the scope is the data center.
    pub shares_keys: bool,
}

/// What the server needs to know about the cluster.
pub trait Peers: Send + Sync {
    /// All nodes except this one.
    fn all(&self) -> Vec<Peer>;
    /// Whether the failure detector reports the node as down or stopped.
    fn is_down(&self, node: NodeId) -> bool;
}

/// Opens streams to the caches of other nodes.
pub struct Network {
    pub mesh: Option<Mesh>,
    pub peers: Option<Arc<dyn Peers>>,
    pub stream_kind: StreamKind,
}

impl Network {
    pub fn all_peers(&self) -> Vec<Peer> {
        self.peers.as_ref().map(|peers| peers.all()).unwrap_or_default()
    }

    pub fn is_down(&self, node: NodeId) -> bool {
        self.peers.as_ref().is_none_or(|peers| peers.is_down(node))
    }

    /// Returns once the node is down, after one interval at the earliest.
    pub async fn until_down(&self, node: NodeId, interval: Duration) {
        tokio::time::sleep(interval).await;
        while !self.is_down(node) {
            rung_sched::tick(interval).await;
        }
    }

    pub async fn open(&self, node: NodeId, app: &str, purpose: Purpose) -> io::Result<MeshStream> {
        let (app, purpose) = (app.to_owned(), Some(purpose));
        let header = Header { app, epoch: 0, protocol: 2, purpose, client: None };
        let traffic = match purpose {
            Some(Purpose::Handover) => Traffic::bulk(&header.app),
            _ => Traffic::sessions(&header.app),
        };
        self.open_with(traffic, node, &header, OPEN_TIMEOUT).await
    }

    pub async fn open_with(
        &self,
        traffic: Traffic,
        node: NodeId,
        header: &Header,
        timeout: Duration,
    ) -> io::Result<MeshStream> {
        let mesh = self.mesh.as_ref().ok_or_else(|| io::Error::other("this node has no mesh"))?;
        let header = encoding::encode(header).into();
        let stream = mesh.open(traffic, node, self.stream_kind, header, timeout).await;
        stream.map_err(io::Error::other)
    }
}

/// Writes one length-prefixed message.
pub async fn send<T: Serialize>(stream: &mut MeshStream, message: &T) -> io::Result<()> {
    let body = encoding::encode(message);
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&body).await
}

/// Reads one message. Memory is allocated as its bytes arrive, not as its prefix claims.
pub async fn receive<T: DeserializeOwned>(stream: &mut MeshStream) -> io::Result<T> {
    let length = stream.read_u32().await?;
    let mut body = Vec::new();
    stream.take(length.into()).read_to_end(&mut body).await?;
    encoding::decode(&body).map_err(io::Error::other)
}
