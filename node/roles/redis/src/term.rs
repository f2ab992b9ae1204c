//! One period in which a replica is the primary, as its connections see it.

use std::collections::HashMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rung_net::Stream;
use rung_resp::{Checkpoint, Labels, Subscriber};
use rung_runtime::Activity;
use rung_scram::Users;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use crate::link::{Frame, MAX_OUTPUT_BYTES, Outcome, Unanswered};
use crate::primary::{Link, Primary, SLOW_CLIENT_TIMEOUT};
use crate::receipts::Receipts;

/// The buffer between a connection and its session, in each direction.
pub const PIPE_BYTES: usize = MAX_OUTPUT_BYTES;
pub const MIN_READ_BYTES: usize = 2 << 10;
/// Connections stop reading requests while more effects than this await their commit.
const MAX_PENDING_BYTES: usize = 4 << 20;
/// How long a session may take to notice that its connection is closed.
const SESSION_STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a handover waits for slow subscribers, which are then closed.
const SUBSCRIBER_TIMEOUT: Duration = Duration::from_secs(1);

/// Output that awaits a round. A send releases it, and a drop discards it.
pub type Waiter = oneshot::Sender<()>;

/// The leader works in rounds. Each takes the effects so far and commits them, or confirms its
/// leadership if there are none. Output is released by a round that started after it was produced.
pub struct Term {
    pub primary: Primary,
    /// Wakes the leader for a requested round.
    pub wake: Notify,
    /// The waiters of the next round. `None` when the term is closed.
    waiters: Mutex<Option<Vec<Waiter>>>,
    receipts: Mutex<Receipts>,
    /// By connection. A send stops the session, which holds the receiver until it has stopped.
    sessions: Mutex<HashMap<u64, (watch::Sender<()>, Link)>>,
    activity: Activity,
    /// Whether the cluster has reached [`crate::HAND_OVER_FORMAT`].
    pub can_hand_over: AtomicBool,
    /// The subscribers whose relays have all of their output.
    moved: Mutex<Vec<Subscriber>>,
    is_ending: AtomicBool,
}

impl Term {
    pub fn new(primary: Primary, receipts: Receipts, activity: Activity) -> Self {
        Self {
            primary,
            wake: Notify::new(),
            waiters: Mutex::new(Some(Vec::new())),
            receipts: Mutex::new(receipts),
            sessions: Mutex::default(),
            activity,
            can_hand_over: AtomicBool::new(false),
            moved: Mutex::default(),
            is_ending: AtomicBool::new(false),
        }
    }

    /// Prepares a planned handover: stops all commands, sends the subscribers their remaining
    /// messages, and requests the last round.
    pub async fn end(&self) {
        self.primary.drop_inherited();
        self.primary.pause();
        let _ = timeout(SUBSCRIBER_TIMEOUT, async {
            // A session leaves its channels before its last frame is sent.
            while self.primary.access(|state| state.channels.topics().next().is_some())
                == Some(true)
                || self.sessions.lock().values().any(|(_, link)| link.moved.get().is_some())
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
        self.is_ending.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// The subscribers for the last round, once that is due.
    pub fn take_moved(&self) -> Option<Vec<Subscriber>> {
        self.is_ending.load(Ordering::Relaxed).then(|| std::mem::take(&mut *self.moved.lock()))
    }

    /// Must be called before the round's effects are taken.
    pub fn take_waiters(&self, into: &mut Vec<Waiter>) {
        if let Some(waiters) = &mut *self.waiters.lock() {
            into.append(waiters);
        }
    }

    pub fn receipts(&self) -> MutexGuard<'_, Receipts> {
        self.receipts.lock()
    }

    /// Interrupts every session. Output that no round has released is dropped; the relay learns
    /// from the next primary what became of it.
    pub fn close(&self) {
        *self.waiters.lock() = None;
        self.sessions.lock().values().for_each(|(stop, _)| stop.send_replace(()));
    }

    /// Waits until everything executed so far is committed, and known to be the newest state.
    async fn barrier(&self) -> io::Result<()> {
        let closed = || io::Error::other("this replica is no longer the primary");
        let (waiter, released) = oneshot::channel();
        self.waiters.lock().as_mut().ok_or_else(closed)?.push(waiter);
        self.wake.notify_one();
        released.await.map_err(|_| closed())
    }

    /// Runs a client's session until either side closes it.
    pub async fn serve(
        &self,
        users: Arc<Users>,
        (link, from, resume): (Link, String, Option<(Checkpoint, Labels)>),
        stream: &mut Stream,
    ) {
        let (stop, stopped) = watch::channel(());
        self.sessions.lock().insert(link.connection, (stop, link.clone()));
        if self.waiters.lock().is_some() {
            let (mine, theirs) = tokio::io::duplex(PIPE_BYTES);
            let mut session = pin!(self.primary.serve(users, link.clone(), from, resume, theirs));
            let mut transfer = pin!(self.transfer(stream, mine, &link, stopped.clone()));
            let result = tokio::select! {
                biased;
                result = &mut transfer => {
                    let _ = timeout(SESSION_STOP_TIMEOUT, session).await;
                    result
                }
                () = &mut session => transfer.await,
            };
            if let Err(error) = result {
                tracing::debug!(%error, "a connection was closed");
            }
        }
        self.sessions.lock().remove(&link.connection);
    }

    /// Sends the committed output that an interrupted session's client has not received. That
    /// session executes nothing afterwards.
    pub async fn recover(&self, from: Unanswered, link: &mut Stream) -> io::Result<()> {
        let session = self.sessions.lock().get(&from.connection).cloned();
        if let Some((stop, _)) = session {
            stop.send_replace(());
            stop.closed().await;
        }
        self.barrier().await?;
        let (output, outcome) = self.receipts().recover(from);
        let pieces = output.chunks(MAX_OUTPUT_BYTES).map(|piece| (piece, Outcome::Continues));
        let (sequence, mut encoded) = (self.receipts().sequence(), Vec::new());
        for (output, outcome) in pieces.collect::<Vec<_>>().into_iter().chain([(&[][..], outcome)])
        {
            Frame { output, outcome, sequence, labels: None }.encode(&mut encoded);
            timeout(SLOW_CLIENT_TIMEOUT, link.write_all(&encoded)).await??;
        }
        Ok(())
    }

    async fn transfer(
        &self,
        stream: &mut Stream,
        pipe: DuplexStream,
        link: &Link,
        stopped: watch::Receiver<()>,
    ) -> io::Result<()> {
        let (from_client, to_client) = tokio::io::split(stream);
        let (from_session, to_session) = tokio::io::split(pipe);
        let requests = async {
            // The replies to the last requests are still sent.
            let _ = self.pass_requests(from_client, to_session).await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = self.pass_replies(from_session, to_client, link, stopped) => result,
            never = requests => never,
        }
    }

    async fn pass_requests(
        &self,
        mut client: impl AsyncRead + Unpin,
        mut session: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut buffer = Vec::new();
        while matches!(read(&mut client, &mut buffer).await, Ok(1..)) {
            if self.primary.access(|state| state.store.effect_bytes()) > Some(MAX_PENDING_BYTES) {
                self.barrier().await?;
            }
            session.write_all(&buffer).await?;
        }
        session.shutdown().await
    }

    /// All output passes here: replies, errors, messages and invalidations.
    async fn pass_replies(
        &self,
        mut session: impl AsyncRead + Unpin,
        mut client: impl AsyncWrite + Unpin,
        link: &Link,
        mut stopped: watch::Receiver<()>,
    ) -> io::Result<()> {
        let (mut buffer, mut encoded, mut total) = (Vec::new(), Vec::new(), 0);
        let (mut guard, progress, mut pins) = (None, &link.progress, link.pinned.subscribe());
        loop {
            let (length, pinned) = tokio::select! {
                biased;
                _ = stopped.changed() => return Ok(()),
                length = read(&mut session, &mut buffer) => (length?, None),
                Ok(()) = pins.changed(), if self.can_hand_over.load(Ordering::Relaxed) => {
                    let Some(pinned) = pins.borrow_and_update().clone() else { continue };
                    (0, Some(pinned))
                }
            };
            total += length as u64;
            let (checkpoint, labels) = progress.after(total);
            let has_state = checkpoint.is_none() && progress.has_state();
            self.activity.update(&mut guard, has_state.then_some(Duration::ZERO));
            let is_last = length == 0 && pinned.is_none();
            let moved =
                link.moved.get().filter(|_| is_last && self.can_hand_over.load(Ordering::Relaxed));
            let mut outcome = moved.map_or(Outcome::Closed, |(_, it)| Outcome::Moved(*it));
            if !is_last {
                outcome = checkpoint.map_or(Outcome::Continues, Outcome::Checkpoint);
                if let Some(pinned) = pinned {
                    (buffer, outcome) = pinned;
                }
                self.barrier().await?;
            }
            let sequence = self.receipts().sequence();
            Frame { output: &buffer, outcome, sequence, labels }.encode(&mut encoded);
            tokio::select! {
                biased;
                sent = timeout(SLOW_CLIENT_TIMEOUT, client.write_all(&encoded)) => sent??,
                _ = stopped.changed() => return Ok(()),
            }
            if is_last {
                self.moved.lock().extend(moved.map(|(subscriber, _)| subscriber.clone()));
                return Ok(());
            }
        }
    }
}

/// Replaces the contents of `buffer`. Its capacity follows the size of the last read.
pub async fn read(from: &mut (impl AsyncRead + Unpin), buffer: &mut Vec<u8>) -> io::Result<usize> {
    let capacity = (buffer.len() * 4).clamp(MIN_READ_BYTES, PIPE_BYTES);
    buffer.clear();
    buffer.shrink_to(capacity * 2);
    buffer.reserve(capacity);
    from.read_buf(buffer).await
}
