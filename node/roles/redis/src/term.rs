//! One period in which a replica is the primary, as its connections see it.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rung_resp::Subscriber;
use rung_runtime::Activity;
use rung_scram::Users;
use tokio::io::AsyncRead;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use crate::gate::{Gate, Output};
use crate::link::{Frame, Frames, MAX_OUTPUT_BYTES, Outcome, Purpose, Unanswered};
use crate::primary::{Link, Primary};
use crate::receipts::Receipts;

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
    pub async fn barrier(&self) -> io::Result<()> {
        let closed = || io::Error::other("this replica is no longer the primary");
        let (waiter, released) = oneshot::channel();
        self.waiters.lock().as_mut().ok_or_else(closed)?.push(waiter);
        self.wake.notify_one();
        released.await.map_err(|_| closed())
    }

    /// Serves a link. If the future is dropped, its session executes nothing more.
    pub async fn serve(
        &self,
        users: Arc<Users>,
        purpose: Purpose,
        requests: impl AsyncRead + Unpin + Send,
        frames: &mut impl Frames,
    ) -> io::Result<()> {
        let (link, address, resume) = match purpose {
            Purpose::Session { connection, address, resume, subscriber } => {
                (Link { connection, subscriber, ..Link::default() }, address, resume)
            }
            Purpose::Recover(from) => return self.recover(from, frames).await,
        };
        let (stop, stopped) = watch::channel(());
        self.sessions.lock().insert(link.connection, (stop, link.clone()));
        let _registration = Registration(self, link.connection);
        if self.waiters.lock().is_none() {
            return Ok(());
        }
        let output = Output::default();
        let mut session = pin!(async {
            let gate = Gate::new(self, requests, &output);
            self.primary.serve(users, link.clone(), address, resume, gate).await;
            output.close();
            pending::<Infallible>().await
        });
        // Output that a round has released is still sent after a stop, but no request runs.
        let session = poll_fn(|cx| match stopped.has_changed() {
            Ok(false) => session.as_mut().poll(cx),
            _ => Poll::Pending,
        });
        tokio::select! {
            biased;
            never = session => match never {},
            result = self.pass_replies(&output, frames, &link, stopped.clone()) => result,
        }
    }

    /// Sends the committed output that an interrupted session's client has not received. That
    /// session executes nothing afterwards.
    async fn recover(&self, from: Unanswered, frames: &mut impl Frames) -> io::Result<()> {
        let session = self.sessions.lock().get(&from.connection).cloned();
        if let Some((stop, _)) = session {
            stop.send_replace(());
            stop.closed().await;
        }
        self.barrier().await?;
        let (output, outcome) = self.receipts().recover(from);
        let sequence = self.receipts().sequence();
        send(frames, Frame { output: &output, outcome, sequence, labels: None }).await
    }

    /// All output passes here: replies, errors, messages and invalidations.
    async fn pass_replies(
        &self,
        output: &Output,
        frames: &mut impl Frames,
        link: &Link,
        mut stopped: watch::Receiver<()>,
    ) -> io::Result<()> {
        let (mut buffer, mut total) = (Vec::new(), 0);
        let (mut guard, progress, mut pins) = (None, &link.progress, link.pinned.subscribe());
        loop {
            let pinned = tokio::select! {
                biased;
                _ = stopped.changed() => return Ok(()),
                () = poll_fn(|_| output.poll_take(&mut buffer)) => None,
                Ok(()) = pins.changed(), if self.can_hand_over.load(Ordering::Relaxed) => {
                    let Some(pinned) = pins.borrow_and_update().clone() else { continue };
                    Some(pinned)
                }
            };
            total += buffer.len() as u64;
            let (checkpoint, labels) = progress.after(total);
            let has_state = checkpoint.is_none() && progress.has_state();
            self.activity.update(&mut guard, has_state.then_some(Duration::ZERO));
            let is_last = buffer.is_empty() && pinned.is_none();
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
            tokio::select! {
                biased;
                sent = send(frames, Frame { output: &buffer, outcome, sequence, labels }) => sent?,
                _ = stopped.changed() => return Ok(()),
            }
            if is_last {
                self.moved.lock().extend(moved.map(|(subscriber, _)| subscriber.clone()));
                return Ok(());
            }
        }
    }
}

struct Registration<'a>(&'a Term, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.sessions.lock().remove(&self.1);
    }
}

/// Splits a frame that is too long.
async fn send(frames: &mut impl Frames, mut frame: Frame<'_>) -> io::Result<()> {
    while frame.output.len() > MAX_OUTPUT_BYTES {
        let (output, rest) = frame.output.split_at(MAX_OUTPUT_BYTES);
        let (outcome, sequence) = (Outcome::Continues, frame.sequence);
        frames.send(Frame { output, outcome, sequence, labels: None }).await?;
        frame.output = rest;
    }
    frames.send(frame).await
}
