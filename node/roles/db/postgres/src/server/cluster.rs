//! What a copy needs of others.

use std::io;

use futures_util::future::BoxFuture;
use rung_proto::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// What is connected to a server: a socket here, or a stream to another node.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

pub type Connection = Box<dyn Duplex>;

/// The way to other copies: the mesh, or what a test puts in its place.
pub trait Cluster: Send + Sync + 'static {
    /// Connects to the server on a node that leads in a term.
    fn connect(&self, node: NodeId, term: u64) -> BoxFuture<'_, io::Result<Connection>>;

    /// The runtime on which to open and relay the next connection.
    fn runtime(&self) -> tokio::runtime::Handle {
        tokio::runtime::Handle::current()
    }
}
