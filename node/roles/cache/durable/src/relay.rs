//! Connects a client of this node to the primary of its app. No request is ever sent twice.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_net::Stream;
use rung_proto::{NodeId, encoding};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::server::{ACCEPTED, Header, Purpose, Shared};
use crate::term::{PIPE_BYTES, SLOW_CLIENT_TIMEOUT, read};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for a primary.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);
const NO_PRIMARY: &[u8] = b"-LOADING no primary is available; see `ctl redis show`\r\n";

pub async fn serve(shared: &Arc<Shared>, mut client: TcpStream) -> io::Result<()> {
    let login = rung_resp::authenticate(&mut client, || shared.users());
    let Some((app, requests)) = timeout(LOGIN_TIMEOUT, login).await?? else { return Ok(()) };
    let relay = Relay { shared, app, connection: rand::random() };
    let address = client.peer_addr()?.to_string();
    let Some((node, link)) = relay.connect(|| Purpose::Session { address: address.clone() }).await
    else {
        return client.write_all(NO_PRIMARY).await;
    };
    let Some(offset) = relay.transfer(&mut client, &requests, node, link).await? else {
        return Ok(());
    };
    // A pop may have been committed without its reply arriving, which would lose a job.
    if let Some((_, mut link)) = relay.connect(|| Purpose::Recover { offset }).await {
        timeout(SLOW_CLIENT_TIMEOUT, tokio::io::copy(&mut link, &mut client)).await??;
    }
    client.shutdown().await
}

struct Relay<'a> {
    shared: &'a Arc<Shared>,
    app: String,
    connection: u64,
}

impl Relay<'_> {
    /// Waits until a node other than `known` is believed to be the primary.
    async fn primary_other_than(&self, known: Option<NodeId>) -> NodeId {
        let mut apps = self.shared.apps.subscribe();
        loop {
            let primary = apps.borrow_and_update().by_name.get(&self.app).and_then(|it| it.primary);
            match primary {
                Some(node) if primary != known => return node,
                // The sender is part of `shared`.
                _ => _ = apps.changed().await,
            }
        }
    }

    /// A link that a primary has accepted.
    async fn connect(&self, purpose: impl Fn() -> Purpose) -> Option<(NodeId, Stream)> {
        let attempts = async {
            loop {
                let node = self.primary_other_than(None).await;
                tokio::select! {
                    link = self.open(node, purpose()) => match link {
                        Ok(link) => return (node, link),
                        Err(error) => tracing::debug!(%node, %error, "no link to the primary"),
                    },
                    _ = self.primary_other_than(Some(node)) => continue,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        timeout(PRIMARY_TIMEOUT, attempts).await.ok()
    }

    async fn open(&self, node: NodeId, purpose: Purpose) -> io::Result<Stream> {
        let header = Header { app: self.app.clone(), connection: self.connection, purpose };
        let config = &self.shared.config;
        let mut link = if node == config.node {
            let (mine, theirs) = tokio::io::duplex(PIPE_BYTES);
            tokio::spawn(Arc::clone(self.shared).serve_link(header, Stream::Pipe(theirs)));
            Stream::Pipe(mine)
        } else {
            let header = encoding::encode(&header).into();
            let stream = config.mesh.open_stream(node, config.stream_kind, header, OPEN_TIMEOUT);
            Stream::Mesh(stream.await.map_err(io::Error::other)?)
        };
        match timeout(OPEN_TIMEOUT, link.read_u8()).await?? {
            ACCEPTED => Ok(link),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Copies bytes until the link ends or the primary changes. Returns how many the client has
    /// received, or `None` if it has closed the connection.
    async fn transfer(
        &self,
        client: &mut TcpStream,
        first_requests: &[u8],
        node: NodeId,
        link: Stream,
    ) -> io::Result<Option<u64>> {
        let (mut from_client, mut to_client) = client.split();
        let (mut from_primary, mut to_primary) = tokio::io::split(link);
        let (mut has_left, mut received) = (false, 0);
        let requests = async {
            let mut buffer = first_requests.to_vec();
            while !has_left && to_primary.write_all(&buffer).await.is_ok() {
                has_left = !matches!(read(&mut from_client, &mut buffer).await, Ok(1..));
            }
            // A broken link also ends the replies.
            let _ = to_primary.shutdown().await;
            std::future::pending().await
        };
        let replies = async {
            let (mut buffer, mut moved) =
                (Vec::new(), std::pin::pin!(self.primary_other_than(Some(node))));
            loop {
                let length = tokio::select! {
                    biased;
                    length = read(&mut from_primary, &mut buffer) => length.unwrap_or(0),
                    _ = &mut moved => 0,
                };
                if length == 0 {
                    return io::Result::Ok(());
                }
                timeout(SLOW_CLIENT_TIMEOUT, to_client.write_all(&buffer)).await??;
                received += length as u64;
            }
        };
        tokio::select! {
            result = replies => result?,
            () = requests => {}
        }
        Ok((!has_left).then_some(received))
    }
}
