//! Admits the clients of one port and starts the session of its protocol.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rung_net::{Counted, Service, Stream};
use tokio::net::TcpStream;

use crate::app::Shared;
use crate::socket::Socket;
use crate::{connection, memcached};

/// The protocol of a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Redis,
    /// Redis' protocol, for clients that expect Redis Cluster.
    Cluster,
    Memcached,
}

pub struct CacheService {
    pub shared: Arc<Shared>,
    pub protocol: Protocol,
}

impl Service for CacheService {
    type Permit = Counted;

    /// The limit counts the clients of all ports, but not the streams of other nodes.
    async fn admit(&self, _load: usize) -> Option<Counted> {
        let Shared { connections, limits, .. } = &*self.shared;
        let client = Counted::new(connections);
        if connections.load(Ordering::Relaxed) > limits.connections {
            self.shared.connections_refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(client)
    }

    fn refusal(&self) -> &'static str {
        match self.protocol {
            Protocol::Memcached => "ERROR Too many open connections\r\n",
            _ => "-ERR max number of clients reached\r\n",
        }
    }

    async fn serve(&self, stream: TcpStream, _client: Counted) {
        let shared = &self.shared;
        if self.protocol == Protocol::Memcached {
            if let Err(error) = memcached::serve(shared, stream).await {
                tracing::debug!(role = "cache", %error, "a connection was closed");
            }
            return;
        }
        let address = stream.peer_addr().map_or_else(|_| String::new(), |it| it.to_string());
        let mut session = connection::new_session(shared, address, None);
        let local = stream.local_addr().ok();
        session.local.info.local_address = local.map(|it| it.to_string()).unwrap_or_default();
        session.local.cluster = local.filter(|_| self.protocol == Protocol::Cluster);
        connection::serve(Arc::clone(shared), session, Socket::Stream(Stream::Tcp(stream))).await;
    }
}
