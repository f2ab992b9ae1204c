//! The I/O of one session: reads its requests, and sends its replies and messages.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::session::{Input, Session, Waiting};
use crate::state::channels::Message;

/// Bytes that are read at once at least, and at most when a client sends much.
const READ: usize = 4 * 1024;
const READ_MUCH: usize = 64 * 1024;
/// Replies longer than that are no reason to keep as much memory.
const KEPT: usize = 64 * 1024;

/// The byte stream of a [`Connection`].
pub trait Transport {
    /// Appends to `input`. Returns 0 once the peer has closed. Cancel safe.
    fn receive(&mut self, input: &mut BytesMut) -> impl Future<Output = io::Result<usize>> + Send;
    /// Writes all bytes within `limit`.
    fn send(&mut self, out: &[u8], limit: Duration) -> impl Future<Output = io::Result<()>> + Send;
}

impl Transport for DuplexStream {
    async fn receive(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        self.read_buf(input).await
    }

    async fn send(&mut self, out: &[u8], limit: Duration) -> io::Result<()> {
        timeout(limit, self.write_all(out)).await?
    }
}

/// Performs the [`Step`](crate::Step)s of a session. A result of false means that it must close.
pub struct Connection<T> {
    pub stream: T,
    pub input: Input,
    login_timeout: Duration,
    write_timeout: Duration,
    /// Bytes that came last time.
    read: usize,
}

impl<T: Transport> Connection<T> {
    pub fn new(stream: T, login_timeout: Duration, write_timeout: Duration) -> Self {
        Self { stream, input: Input::default(), login_timeout, write_timeout, read: 0 }
    }

    /// Sends the replies in one write, if the client takes them.
    pub async fn send(&mut self, session: &mut Session) -> io::Result<()> {
        self.send_replies(session, Some(self.input.offset(false))).await
    }

    /// The same if there are many. A client that does not read must not fill the buffer.
    pub async fn send_if_full(&mut self, session: &mut Session) -> io::Result<()> {
        if session.reply.out.len() > KEPT { self.send(session).await } else { Ok(()) }
    }

    /// `input` is the length of the requests that are answered, or `None` before closing.
    pub async fn send_replies(
        &mut self,
        session: &mut Session,
        input: Option<u64>,
    ) -> io::Result<()> {
        if session.reply.out.is_empty() {
            return Ok(());
        }
        session.note_sent(input);
        self.stream.send(&session.reply.out, self.write_timeout).await?;
        session.reply.out.clear();
        session.reply.out.shrink_to(KEPT);
        Ok(())
    }

    /// Sends the replies and waits for more requests, or for a change of `interrupt`. Messages are
    /// sent meanwhile.
    pub async fn receive<I>(
        &mut self,
        session: &mut Session,
        mut interrupt: Option<&mut watch::Receiver<I>>,
    ) -> io::Result<bool> {
        self.send(session).await?;
        self.input.tidy();
        let read_many = if self.read >= READ { READ_MUCH } else { READ };
        let missing = self.input.needed.saturating_sub(self.input.buffer.len());
        // A long one that was only announced gets its memory as it comes.
        self.input.buffer.reserve(missing.min(1024 * 1024).max(read_many));
        self.read = loop {
            let (buffer, messages) = (&mut self.input.buffer, session.listening.messages());
            if session.user.is_none() {
                break timeout(self.login_timeout, self.stream.receive(buffer)).await??;
            }
            if messages.is_none() && interrupt.is_none() {
                break self.stream.receive(buffer).await?;
            }
            tokio::select! {
                read = self.stream.receive(buffer) => break read?,
                Some(all) = next_messages(messages) => {
                    all.iter().for_each(|message| message.write(&mut session.reply));
                }
                Some(()) = async { interrupt.as_mut()?.changed().await.ok() } => return Ok(true),
            }
            if session.listening.has_lost() {
                return Err(io::Error::other("the client reads its messages too slowly"));
            }
            self.send(session).await?;
        };
        Ok(self.read > 0)
    }

    /// Awaits `future`, and buffers further requests meanwhile. `None` if the client has gone.
    pub async fn while_open<R>(&mut self, future: impl Future<Output = R>) -> Option<R> {
        let (mut future, mut ahead) = (pin!(future), BytesMut::new());
        let result = loop {
            tokio::select! {
                biased;
                result = &mut future => break result,
                read = self.stream.receive(&mut ahead), if ahead.len() < READ_MUCH => {
                    read.ok().filter(|bytes| *bytes > 0)?;
                }
            }
        };
        self.input.buffer.extend_from_slice(&ahead);
        Some(result)
    }

    /// Waits for the reply to a blocked command. `give_up` calls
    /// [`State::give_up`](crate::State::give_up).
    pub async fn wait(
        &mut self,
        session: &mut Session,
        waiting: Waiting,
        give_up: impl Fn(u64) -> bool,
    ) -> io::Result<bool> {
        self.send_replies(session, Some(self.input.offset(true))).await?;
        let Waiting { number, mut answer, patience, is_muted, pinned } = waiting;
        let patience = patience.unwrap_or(Duration::from_secs(u64::from(u32::MAX)));
        let outcome = async {
            match tokio::time::timeout(patience, &mut answer).await {
                Ok(reply) => Some(reply),
                Err(_) if give_up(number) => None,
                Err(_) => Some(answer.await),
            }
        };
        match self.while_open(outcome).await {
            Some(Some(Ok(reply))) => session.reply.out.extend_from_slice(&reply),
            // A command that was interrupted gets no reply, and runs again.
            Some(Some(Err(_))) => {
                if let Some(pinned) = pinned {
                    self.input.replace_last(pinned.args());
                }
                self.input.rewind();
            }
            Some(None) => session.reply.null_array(),
            None => {
                give_up(number);
                return Ok(false);
            }
        }
        if is_muted {
            session.reply.out.clear();
        }
        Ok(true)
    }
}

/// All messages that are queued for a client, once there is one.
async fn next_messages(messages: Option<&mut mpsc::Receiver<Message>>) -> Option<Vec<Message>> {
    let messages = messages?;
    let mut all = vec![messages.recv().await?];
    while let Ok(more) = messages.try_recv() {
        all.push(more);
    }
    Some(all)
}
