//! What the broker says to one session: never waiting for it, and bounded all the same.
//!
//! Jobs are sent while the link has room. Answers and confirms are always sent, and wait
//! here if it has none; who does not read them is not listened to (`serve.rs`), so there are
//! no more than it has asked for.

use std::collections::VecDeque;

use rung_runtime::Task;
use tokio::sync::mpsc;

use crate::link::{FromBroker, WAITING};
use crate::serve::Event;
use crate::session::SessionId;

/// Bodies that are on the way to one session, in bytes, if there is more than one.
const MOST_BYTES: usize = 4 << 20;
/// Room that is kept for answers and confirms.
const SPARE: usize = WAITING / 8;

#[derive(Debug)]
pub(crate) struct Outbox {
    pub link: u64,
    session: SessionId,
    to_session: mpsc::Sender<FromBroker>,
    waiting: VecDeque<FromBroker>,
    /// The sizes of what was sent last, and their sum.
    sizes: VecDeque<usize>,
    bytes: usize,
    /// Waits for free space in the link, and then sends [`Event::Room`].
    asked: Option<Task<()>>,
    events: mpsc::Sender<Event>,
}

impl Outbox {
    pub fn new(
        (session, link): (SessionId, u64),
        to_session: mpsc::Sender<FromBroker>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        let (waiting, sizes) = (VecDeque::new(), VecDeque::new());
        Self { link, session, to_session, waiting, sizes, bytes: 0, asked: None, events }
    }

    pub fn send(&mut self, message: FromBroker) {
        self.waiting.push_back(message);
        self.flush();
    }

    /// Sends what waits, as far as there is room.
    pub fn flush(&mut self) {
        while let Some(message) = self.waiting.pop_front() {
            let size = size_of(&message);
            match self.to_session.try_send(message) {
                Ok(()) => {
                    self.sizes.push_back(size);
                    self.bytes += size;
                }
                Err(mpsc::error::TrySendError::Full(message)) => {
                    self.waiting.push_front(message);
                    return self.ask(WAITING / 2);
                }
                // Whoever listens for the session's words notices that it has gone.
                Err(mpsc::error::TrySendError::Closed(_)) => self.waiting.clear(),
            }
        }
        self.forget_read();
    }

    /// What was read is not on the way any more.
    fn forget_read(&mut self) {
        let queued = self.to_session.max_capacity() - self.to_session.capacity();
        while self.sizes.len() > queued {
            self.bytes -= self.sizes.pop_front().unwrap_or(0);
        }
    }

    /// Whether a job can be sent now. If not, [`Event::Room`] tells when it can.
    pub fn takes_job(&mut self) -> bool {
        if !self.waiting.is_empty() || self.to_session.capacity() <= SPARE {
            self.ask(WAITING / 2);
            return false;
        }
        if self.bytes > MOST_BYTES {
            self.forget_read();
            if self.bytes > MOST_BYTES {
                self.ask(WAITING);
                return false;
            }
        }
        true
    }

    fn ask(&mut self, room: usize) {
        if self.asked.is_some() {
            return;
        }
        let (to_session, events) = (self.to_session.clone(), self.events.clone());
        let (session, link) = (self.session, self.link);
        self.asked = Some(rung_runtime::spawn(async move {
            // If the session or the broker has gone, nobody needs to know of any room.
            if to_session.reserve_many(room).await.is_ok() {
                let _ = events.send(Event::Room { session, link }).await;
            }
        }));
    }

    /// There is room.
    pub fn has_room(&mut self) {
        self.asked = None;
        self.flush();
    }
}

fn size_of(message: &FromBroker) -> usize {
    match message {
        FromBroker::Delivery { delivery, .. } => delivery.message.body.len(),
        _ => 0,
    }
}
