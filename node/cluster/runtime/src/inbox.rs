//! Bounded inboxes in front of ractor's unbounded mailboxes.
//!
//! A message occupies a slot from the moment it is accepted until its handler begins. The inbox
//! outlives the actor. Messages accepted while the actor restarts are delivered to its next
//! life; those in the mailbox of a crashed life are dropped, so delivery is at most once.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use ractor::{ActorId, ActorRef, MessagingErr};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::actor::Mail;

pub(crate) type Slot = OwnedSemaphorePermit;

/// Why a message was not accepted. The message is returned.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError<M> {
    #[error("the inbox is full with {capacity} messages; try again later")]
    Full { message: M, capacity: u64 },
    #[error("the actor is not running now")]
    NotRunning(M),
}

impl<M> SendError<M> {
    pub fn into_message(self) -> M {
        match self {
            SendError::Full { message, .. } | SendError::NotRunning(message) => message,
        }
    }
}

/// Why [`Inbox::call`] has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("the actor is not running; the request was not accepted")]
    NotRunning,
    #[error("the actor stopped or crashed before it replied; the outcome is unknown")]
    NoReply,
    #[error("the actor did not reply within {0:?}; the outcome is unknown")]
    Timeout(Duration),
}

/// The return path of an [`Inbox::call`].
#[derive(Debug)]
pub struct Reply<T>(oneshot::Sender<T>);

impl<T> Reply<T> {
    /// Sends the result. It is dropped if the caller has stopped waiting.
    pub fn send(self, result: T) {
        let _ = self.0.send(result);
    }

    /// Whether the caller has stopped waiting.
    pub fn is_abandoned(&self) -> bool {
        self.0.is_closed()
    }
}

enum Target {
    /// No supervisor has this actor.
    Closed,
    /// The actor is about to start or restart.
    Buffer(Vec<Mail>),
    Mailbox(ActorRef<Mail>),
}

/// An inbox without its message type.
pub(crate) struct Entrance {
    capacity: usize,
    slots: Arc<Semaphore>,
    handled: AtomicU64,
    /// The child that opened the inbox last. A successor opens it while its predecessor stops.
    owner: AtomicU64,
    target: Mutex<Target>,
}

impl Entrance {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        let (slots, handled) = (Arc::new(Semaphore::new(capacity)), AtomicU64::new(0));
        let (owner, target) = (AtomicU64::new(0), Mutex::new(Target::Closed));
        Arc::new(Self { capacity, slots, handled, owner, target })
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.capacity as u64
    }

    pub(crate) fn depth(&self) -> u64 {
        (self.capacity - self.slots.available_permits()) as u64
    }

    pub(crate) fn handled(&self) -> u64 {
        self.handled.load(Ordering::Relaxed)
    }

    pub(crate) fn count_handled(&self) {
        self.handled.fetch_add(1, Ordering::Relaxed);
    }

    /// Accepts messages for an actor that is about to start.
    pub(crate) fn open(&self, owner: u64) {
        let mut target = self.target.lock();
        self.owner.store(owner, Ordering::Relaxed);
        if !matches!(*target, Target::Buffer(_)) {
            *target = Target::Buffer(Vec::new());
        }
    }

    pub(crate) fn attach(&self, mailbox: ActorRef<Mail>) {
        let mut target = self.target.lock();
        if let Target::Buffer(buffered) = &mut *target {
            for mail in buffered.drain(..) {
                // The actor has not run yet, so its mailbox is open.
                let _ = mailbox.send_message(mail);
            }
        }
        *target = Target::Mailbox(mailbox);
    }

    /// Buffers messages for the next life.
    pub(crate) fn detach(&self, life: ActorId) {
        let mut target = self.target.lock();
        if matches!(&*target, Target::Mailbox(mailbox) if mailbox.get_id() == life) {
            *target = Target::Buffer(Vec::new());
        }
    }

    pub(crate) fn close(&self, owner: u64) {
        let mut target = self.target.lock();
        if self.owner.load(Ordering::Relaxed) == owner {
            let buffered = std::mem::replace(&mut *target, Target::Closed);
            drop((target, buffered));
        }
    }

    /// Returns the mail if it was refused.
    fn push(&self, mail: Mail) -> Option<Mail> {
        let mut target = self.target.lock();
        match &mut *target {
            Target::Closed => Some(mail),
            Target::Buffer(buffered) => {
                buffered.push(mail);
                None
            }
            Target::Mailbox(mailbox) => match mailbox.send_message(mail) {
                Err(MessagingErr::SendErr(mail)) => Some(mail),
                Ok(()) | Err(_) => None,
            },
        }
    }
}

/// The bounded, typed address of an actor. Clones are the same inbox.
///
/// It accepts messages from the moment its [`ChildSpec`](crate::ChildSpec) is given to a
/// supervisor until the actor is stopped for good.
pub struct Inbox<M> {
    entrance: Arc<Entrance>,
    message: PhantomData<fn(M)>,
}

impl<M> Clone for Inbox<M> {
    fn clone(&self) -> Self {
        Self { entrance: Arc::clone(&self.entrance), message: PhantomData }
    }
}

impl<M> std::fmt::Debug for Inbox<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Inbox({} of {})", self.entrance.depth(), self.entrance.capacity)
    }
}

impl<M: Send + 'static> Inbox<M> {
    pub fn new(capacity: usize) -> Self {
        Self { entrance: Entrance::new(capacity), message: PhantomData }
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    /// When the inbox is full or its actor is not running.
    pub fn try_send(&self, message: M) -> Result<(), SendError<M>> {
        match Arc::clone(&self.entrance.slots).try_acquire_owned() {
            Ok(slot) => self.push(message, slot),
            Err(_) => Err(SendError::Full { message, capacity: self.entrance.capacity() }),
        }
    }

    /// Sends a message, waiting for a free slot. Cancel safe.
    ///
    /// # Errors
    /// When the actor is not running.
    pub async fn send(&self, message: M) -> Result<(), SendError<M>> {
        match Arc::clone(&self.entrance.slots).acquire_owned().await {
            Ok(slot) => self.push(message, slot),
            Err(_) => Err(SendError::NotRunning(message)),
        }
    }

    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> M,
        timeout: Duration,
    ) -> Result<T, CallError> {
        let (reply, result) = oneshot::channel();
        let message = request(Reply(reply));
        let call = async {
            self.send(message).await.map_err(|_| CallError::NotRunning)?;
            result.await.map_err(|_| CallError::NoReply)
        };
        tokio::time::timeout(timeout, call).await.unwrap_or(Err(CallError::Timeout(timeout)))
    }

    /// Messages that wait for their handler.
    pub fn depth(&self) -> u64 {
        self.entrance.depth()
    }

    pub(crate) fn entrance(&self) -> Arc<Entrance> {
        Arc::clone(&self.entrance)
    }

    fn push(&self, message: M, slot: Slot) -> Result<(), SendError<M>> {
        let Some(Mail::Sent(message, _)) = self.entrance.push(Mail::Sent(Box::new(message), slot))
        else {
            return Ok(());
        };
        Err(SendError::NotRunning(*message.downcast().expect("it was boxed just above")))
    }
}
