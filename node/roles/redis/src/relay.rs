//! Connects a client of this node to the primary of its app, and resumes its session after a
//! failover. A request is sent again only if the new primary confirms that it was not committed.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use rung_net::{Stream, serve_on};
use rung_proto::{NodeId, encoding};
use rung_resp::{Checkpoint, Labels};
use rung_transport::Traffic;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::delivery::{Delivery, Received};
use crate::link::{
    ACCEPTED, Frame, Frames, Header, MAX_OUTPUT_BYTES, Outcome, Purpose, Unanswered,
};
use crate::login::authenticate;
use crate::pending::{Pending, Recorder};
use crate::primary::{LOGIN_TIMEOUT, SLOW_CLIENT_TIMEOUT};
use crate::server::Shared;
use crate::term::Term;

/// How long a client waits for a primary.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A connection is closed after this many links in a row have failed quickly and without output,
/// because its own request may be the cause.
const MAX_FAILED_LINKS: u32 = 5;
const QUICK_FAILURE: Duration = Duration::from_secs(6);
const MIN_READ_BYTES: usize = 2 << 10;
const NO_PRIMARY: &[u8] = b"-LOADING no primary is available; see `ctl redis show`\r\n";

pub async fn serve(shared: &Arc<Shared>, mut client: TcpStream) -> io::Result<()> {
    let login = authenticate(&mut client, || shared.users());
    let Some((app, requests)) = timeout(LOGIN_TIMEOUT, login).await?? else { return Ok(()) };
    let (runtime, sequence) = (shared.runtime_of(&app), shared.sequence_of(&app));
    let relay = Relay { shared: Arc::clone(shared), app, sequence };
    let run = |client| async move { Box::pin(relay.run(client, requests.into())).await };
    serve_on(runtime, client, run).await?
}

struct Relay {
    shared: Arc<Shared>,
    app: String,
    /// The last commit that a client of the app on this node has seen.
    sequence: Arc<AtomicU64>,
}

/// The way to a primary.
enum Link {
    /// The session runs in the relay's task.
    Local(Arc<Term>, Purpose),
    Remote(Stream),
}

impl Relay {
    async fn run(&self, mut client: TcpStream, mut requests: Vec<u8>) -> io::Result<()> {
        let address = client.peer_addr()?.to_string();
        let (mut resume, mut failed_links): (Option<(Checkpoint, Labels)>, _) = (None, 0);
        let mut subscriber = None;
        while failed_links < MAX_FAILED_LINKS {
            let mut connection = 0;
            let link = self.connect(|| {
                connection = rand::random();
                Purpose::Session {
                    connection,
                    address: address.clone(),
                    resume: resume.clone(),
                    subscriber,
                }
            });
            let Some(link) = link.await else {
                // A resumed client may not be waiting for a reply.
                return client.write_all(if resume.is_none() { NO_PRIMARY } else { b"" }).await;
            };
            let (began, pending) = (Instant::now(), Mutex::new(Pending::default()));
            let mut received = resume.map_or_else(Received::default, |(checkpoint, labels)| {
                let checkpoint = Some((Checkpoint { input: 0, ..checkpoint }, 0));
                // A subscriber continues only after another handover.
                let checkpoint = checkpoint.filter(|_| subscriber.is_none());
                Received { checkpoint, labels, ..Received::default() }
            });
            if !self.transfer(&mut client, (link, requests), &pending, &mut received).await? {
                break;
            }
            let is_unanswered = received.output == 0 && !pending.lock().is_empty();
            failed_links =
                if is_unanswered && began.elapsed() < QUICK_FAILURE { failed_links + 1 } else { 0 };
            subscriber = received.has_moved.then_some(connection);
            let recovered = received.has_moved
                || self.recover(&mut client, connection, &pending, &mut received).await?;
            let Some(checkpoint) = received.resume_point().filter(|_| recovered) else { break };
            let pending = std::mem::take(&mut *pending.lock());
            let Some(unanswered) = received.unanswered(pending, checkpoint) else { break };
            (requests, resume) = (unanswered, Some((checkpoint, received.labels)));
        }
        client.shutdown().await
    }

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
    async fn connect(&self, mut purpose: impl FnMut() -> Purpose) -> Option<(NodeId, Link)> {
        let attempts = async {
            loop {
                let node = self.primary_other_than(None).await;
                tokio::select! {
                    link = self.open(node, purpose()) => match link {
                        Ok(link) => return (node, link),
                        Err(error) => {
                            tracing::debug!(%node, %error, "cannot connect to the primary");
                        }
                    },
                    _ = self.primary_other_than(Some(node)) => continue,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        timeout(PRIMARY_TIMEOUT, attempts).await.ok()
    }

    async fn open(&self, node: NodeId, purpose: Purpose) -> io::Result<Link> {
        let config = &self.shared.config;
        if node == config.node {
            return Ok(Link::Local(self.shared.term_of(&self.app).await?, purpose));
        }
        let header = encoding::encode(&Header { app: self.app.clone(), purpose }).into();
        let traffic = Traffic::sessions(&self.app);
        let stream = config.mesh.open(traffic, node, config.stream_kind, header, OPEN_TIMEOUT);
        let mut link = Stream::Mesh(stream.await.map_err(io::Error::other)?);
        match timeout(OPEN_TIMEOUT, link.read_u8()).await?? {
            ACCEPTED => Ok(Link::Remote(link)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Relays a session, starting with some requests. Returns whether it was interrupted, as
    /// opposed to closed by either side.
    async fn transfer(
        &self,
        client: &mut TcpStream,
        (link, first): ((NodeId, Link), Vec<u8>),
        pending: &Mutex<Pending>,
        received: &mut Received,
    ) -> io::Result<bool> {
        let (from_client, to_client) = client.split();
        let mut requests = Recorder::new(first, from_client, pending, &self.sequence);
        let delivery = Delivery::new(to_client, pending, &self.sequence, received);
        let outcome = self.exchange(link, &mut requests, delivery, Outcome::ends_session).await?;
        Ok(outcome != Some(Outcome::Closed) && !requests.has_left)
    }

    /// Delivers the committed replies of an interrupted session. Returns whether no later request
    /// was committed.
    async fn recover(
        &self,
        client: &mut TcpStream,
        connection: u64,
        pending: &Mutex<Pending>,
        received: &mut Received,
    ) -> io::Result<bool> {
        for _ in 0..MAX_FAILED_LINKS {
            let input = received.checkpoint.map_or(0, |(checkpoint, _)| checkpoint.input);
            let (output, sent_after) = (received.output, pending.lock().sent_after());
            let from = Unanswered { connection, input, output, sent_after };
            let Some(link) = self.connect(|| Purpose::Recover(from)).await else { break };
            let delivery = Delivery::new(&mut *client, pending, &self.sequence, received);
            let is_last = |outcome| outcome != Outcome::Continues;
            let delivered = self.exchange(link, tokio::io::empty(), delivery, is_last);
            if let Some(outcome) = timeout(SLOW_CLIENT_TIMEOUT, delivered).await?? {
                return Ok(outcome != Outcome::Closed);
            }
        }
        Ok(false)
    }

    /// Passes requests to the primary and its output to the client, and returns the outcome of the
    /// last frame. Returns `None` if the link ends or the primary changes first.
    async fn exchange(
        &self,
        (node, link): (NodeId, Link),
        requests: impl AsyncRead + Unpin + Send,
        mut delivery: Delivery<'_, impl AsyncWrite + Unpin + Send>,
        is_last: fn(Outcome) -> bool,
    ) -> io::Result<Option<Outcome>> {
        let moved = self.primary_other_than(Some(node));
        let result = match link {
            Link::Local(term, purpose) => tokio::select! {
                biased;
                result = term.serve(self.shared.users(), purpose, requests, &mut delivery) => result,
                _ = moved => Ok(()),
            },
            Link::Remote(link) => {
                let (from_primary, to_primary) = tokio::io::split(link);
                tokio::select! {
                    biased;
                    result = receive(from_primary, &mut delivery, moved, is_last) => result,
                    never = forward(requests, to_primary) => match never {},
                }
            }
        };
        match result {
            Err(error) if delivery.has_failed => Err(error),
            _ => Ok(delivery.last.filter(|outcome| is_last(*outcome))),
        }
    }
}

async fn forward(
    mut requests: impl AsyncRead + Unpin,
    mut link: impl AsyncWrite + Unpin,
) -> Infallible {
    let mut buffer = Vec::new();
    loop {
        // The capacity follows the size of the last read.
        let capacity = (buffer.len() * 4).clamp(MIN_READ_BYTES, MAX_OUTPUT_BYTES);
        buffer.clear();
        buffer.shrink_to(capacity * 2);
        buffer.reserve(capacity);
        // A broken link also ends the replies.
        if !matches!(requests.read_buf(&mut buffer).await, Ok(1..))
            || link.write_all(&buffer).await.is_err()
        {
            break;
        }
    }
    let _ = link.shutdown().await;
    std::future::pending().await
}

/// Decodes frames until the last one, the end of the link, or `moved`.
async fn receive(
    mut link: impl AsyncRead + Unpin,
    frames: &mut impl Frames,
    moved: impl Future,
    is_last: fn(Outcome) -> bool,
) -> io::Result<()> {
    let (mut buffer, mut moved) = (Vec::new(), pin!(moved));
    loop {
        buffer.reserve(MIN_READ_BYTES);
        tokio::select! {
            biased;
            length = link.read_buf(&mut buffer) => if length? == 0 {
                return Ok(());
            },
            _ = &mut moved => return Ok(()),
        }
        let mut rest = &buffer[..];
        while let Some(frame) = Frame::decode(&mut rest)? {
            let outcome = frame.outcome;
            frames.send(frame).await?;
            if is_last(outcome) {
                return Ok(());
            }
        }
        let decoded = buffer.len() - rest.len();
        buffer.drain(..decoded);
        if buffer.is_empty() {
            buffer.shrink_to(2 * decoded.max(MIN_READ_BYTES));
        }
    }
}
