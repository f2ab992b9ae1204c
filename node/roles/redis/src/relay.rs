//! Connects a client of this node to the primary of its app, and resumes its session after a
//! failover. A request is sent again only if the new primary confirms that it was not committed.

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]

use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rung_net::{Stream, serve_on};
use rung_proto::{NodeId, encoding};
use rung_resp::{Checkpoint, Labels};
use rung_transport::Traffic;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::link::{ACCEPTED, Frame, Header, Outcome, Purpose, Unanswered};
use crate::login::authenticate;
use crate::pending::Pending;
use crate::primary::{LOGIN_TIMEOUT, SLOW_CLIENT_TIMEOUT};
use crate::server::Shared;
use crate::term::{MIN_READ_BYTES, PIPE_BYTES, read};

/// How long a client waits for a primary.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A connection is closed after this many links in a row have failed quickly and without output,
/// because its own request may be the cause.
const MAX_FAILED_LINKS: u32 = 5;
const QUICK_FAILURE: Duration = Duration::from_secs(6);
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

/// What the client has received of the session on one link.
#[derive(Default)]
struct Received {
    output: u64,
    /// The last checkpoint, and the output before it.
    checkpoint: Option<(Checkpoint, u64)>,
    labels: Labels,
    /// The last blocked request that must be sent again in another form, with its offsets.
    pinned: Option<(Range<u64>, Vec<u8>)>,
    /// Whether it has ended with [`Outcome::Moved`].
    has_moved: bool,
}

impl Received {
    fn resume_point(&self) -> Option<Checkpoint> {
        self.checkpoint.filter(|(_, output)| *output == self.output).map(|(it, _)| it)
    }

    /// The requests after a checkpoint, as the next primary must run them.
    fn unanswered(&mut self, pending: Pending, checkpoint: Checkpoint) -> Option<Vec<u8>> {
        let mut requests = pending.into_requests(checkpoint.input)?;
        if let Some((range, pinned)) = self.pinned.take()
            && range.start == checkpoint.input
        {
            let length = usize::try_from(range.end.checked_sub(range.start)?).ok()?;
            requests = [&pinned, requests.get(length..)?].concat();
        }
        Some(requests)
    }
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
            let Some((node, link)) = link.await else {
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
            let session = (node, link, requests);
            if !self.transfer(&mut client, session, &pending, &mut received).await? {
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
    async fn connect(&self, mut purpose: impl FnMut() -> Purpose) -> Option<(NodeId, Stream)> {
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

    async fn open(&self, node: NodeId, purpose: Purpose) -> io::Result<Stream> {
        let (header, config) = (Header { app: self.app.clone(), purpose }, &self.shared.config);
        let mut link = if node == config.node {
            let (mine, theirs) = tokio::io::duplex(PIPE_BYTES);
            tokio::spawn(Arc::clone(&self.shared).serve_link(header, Stream::Pipe(theirs)));
            Stream::Pipe(mine)
        } else {
            let header = encoding::encode(&header).into();
            let traffic = Traffic::sessions(&self.app);
            let stream = config.mesh.open(traffic, node, config.stream_kind, header, OPEN_TIMEOUT);
            Stream::Mesh(stream.await.map_err(io::Error::other)?)
        };
        match timeout(OPEN_TIMEOUT, link.read_u8()).await?? {
            ACCEPTED => Ok(link),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Relays a session, starting with some requests. Returns whether it was interrupted, as
    /// opposed to closed by either side.
    async fn transfer(
        &self,
        client: &mut TcpStream,
        (node, link, mut buffer): (NodeId, Stream, Vec<u8>),
        pending: &Mutex<Pending>,
        received: &mut Received,
    ) -> io::Result<bool> {
        let (mut from_client, to_client) = client.split();
        let (from_primary, mut to_primary) = tokio::io::split(link);
        let mut has_left = false;
        let requests = async {
            while !has_left {
                pending.lock().push(&buffer, self.sequence.load(Ordering::Relaxed));
                if to_primary.write_all(&buffer).await.is_err() {
                    // A broken link also ends the replies.
                    return std::future::pending().await;
                }
                has_left = !matches!(read(&mut from_client, &mut buffer).await, Ok(1..));
            }
            let _ = to_primary.shutdown().await;
            std::future::pending().await
        };
        let is_last = |outcome| matches!(outcome, Outcome::Closed | Outcome::Moved(_));
        let outcome = tokio::select! {
            biased;
            outcome = self.deliver((node, from_primary), to_client, pending, received, is_last) => {
                outcome?
            }
            never = requests => never,
        };
        Ok(outcome != Some(Outcome::Closed) && !has_left)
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
            let is_last = |outcome| outcome != Outcome::Continues;
            let delivered = self.deliver(link, &mut *client, pending, received, is_last);
            if let Some(outcome) = timeout(SLOW_CLIENT_TIMEOUT, delivered).await?? {
                return Ok(outcome != Outcome::Closed);
            }
        }
        Ok(false)
    }

    /// Sends the output of frames to the client, and returns the outcome of the last one. Returns
    /// `None` if the link ends or the primary changes first.
    async fn deliver(
        &self,
        (node, mut link): (NodeId, impl AsyncRead + Unpin),
        mut client: impl AsyncWrite + Unpin,
        pending: &Mutex<Pending>,
        received: &mut Received,
        is_last: impl Fn(Outcome) -> bool,
    ) -> io::Result<Option<Outcome>> {
        let (mut buffer, mut moved) = (Vec::new(), pin!(self.primary_other_than(Some(node))));
        loop {
            buffer.reserve(MIN_READ_BYTES);
            tokio::select! {
                biased;
                length = link.read_buf(&mut buffer) => if !matches!(length, Ok(1..)) {
                    return Ok(None);
                },
                _ = &mut moved => return Ok(None),
            }
            let mut rest = &buffer[..];
            while let Some(Frame { output, outcome, sequence, labels }) = Frame::decode(&mut rest)?
            {
                self.sequence.store(sequence, Ordering::Relaxed);
                if let Outcome::Pinned { start, end } = outcome {
                    received.pinned = Some((start..end, output.to_vec()));
                } else {
                    timeout(SLOW_CLIENT_TIMEOUT, client.write_all(output)).await??;
                    received.output += output.len() as u64;
                }
                if let Some(labels) = labels {
                    received.labels = labels;
                }
                if let Outcome::Checkpoint(checkpoint) | Outcome::Moved(checkpoint) = outcome {
                    received.has_moved = matches!(outcome, Outcome::Moved(_));
                    received.checkpoint = Some((checkpoint, received.output));
                    pending.lock().answered(checkpoint.input);
                }
                if is_last(outcome) {
                    return Ok(Some(outcome));
                }
            }
            let decoded = buffer.len() - rest.len();
            buffer.drain(..decoded);
            if buffer.is_empty() {
                buffer.shrink_to(2 * decoded.max(MIN_READ_BYTES));
            }
        }
    }
}
