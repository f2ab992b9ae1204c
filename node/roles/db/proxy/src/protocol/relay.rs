//! What a node does between a client and a server: it passes on what they say, until one of
//! them goes. When that is the server, and nothing ties the session to it, another one can go
//! on.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rung_postgres::{LAST_CHANCE, when_woken};
use rung_runtime::{Activity, ActivityGuard};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::Notify;

use crate::protocol::answers::{Answers, Stop};
use crate::protocol::classifier::Tie;
use crate::protocol::memory::Memory;
use crate::protocol::spared::{Shelf, Spared};
use crate::protocol::told::Told;

/// How much is passed on at once.
const PIECE: usize = 16 * 1024;

/// Why the two speak no more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Client,
    Server,
    /// It was asked to end, and the client can be told why: the server owes it nothing.
    Asked,
    /// What the server has done last is not known to be on a majority of the copies, or not
    /// known at all, and the client is to be told.
    Unsure,
    /// The request failed on the coordinator, but another shard may have committed it.
    ShardUnsure,
    /// The server is gone, and no other one can go on.
    Tied(Tie),
    /// The server is gone or is to be left, and another one can go on.
    Moves,
    /// A pooled client is between two transactions, or the next request must be routed.
    Idle,
}

/// Called before each request, with whether it begins a transaction. If it returns a future, the
/// request waits for that, and runs on this server only if the result is true.
pub type Turn<'a> = dyn Fn(bool) -> Option<BoxFuture<'a, bool>> + Send + Sync + 'a;

/// A session in the eyes of the node between its two sides.
#[derive(Default)]
pub struct Relay {
    memory: Mutex<Memory>,
    /// Rung when a server has said something.
    told: Notify,
    /// Notified when a response arrives while a pooled client's next message waits.
    responded: Notify,
    /// Rises when the client has written, before it knows that this is done.
    writes: Arc<AtomicU64>,
    spared: Spared,
    activity: Activity,
    activity_guard: Mutex<Option<ActivityGuard>>,
}

impl Relay {
    /// One that counts what the client writes, and does not ask for what is on the shelf.
    pub fn new(writes: Arc<AtomicU64>, shelf: Arc<dyn Shelf>) -> Self {
        let mut memory = Memory::default();
        memory.timing.threshold = shelf.slow_threshold();
        Self { memory: Mutex::new(memory), writes, spared: Spared::new(shelf), ..Self::default() }
    }

    /// Records in `activity` when a switchover would close the session.
    #[must_use]
    pub fn with_activity(self, activity: Activity) -> Self {
        Self { activity, ..self }
    }

    fn track_activity(&self) {
        let memory = self.memory();
        let grace = match memory.tie() {
            None if memory.owes_nothing() => None,
            None | Some(Tie::Transaction) => Some(LAST_CHANCE),
            Some(_) => Some(Duration::ZERO),
        };
        self.activity.update(&mut self.activity_guard.lock(), grace);
    }

    pub fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Passes on what client and server say until one of them is gone, or `ends` resolves and
    /// the server has answered everything, or `leaves` does and the session can move. `said`
    /// was received from the client and not passed on, also when this returns. Every request
    /// waits for its `turn`, if there is one.
    pub async fn run<C, S>(
        &self,
        client: &mut C,
        said: &mut BytesMut,
        server: S,
        ends: impl Future,
        leaves: impl Future,
        turn: Option<&Turn<'_>>,
    ) -> End
    where
        C: AsyncRead + AsyncWrite + Unpin,
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (from_client, to_client) = split(client);
        let (from_server, to_server) = split(server);
        let end = tokio::select! {
            biased;
            // Nothing more is said to a server that is known to be gone.
            end = self.answers(from_server, to_client) => end,
            end = self.requests(said, from_client, to_server, turn) => end,
            end = when_woken(self.last_moment(ends, leaves)) => end,
        };
        self.spared.end();
        if !matches!(end, End::Moves | End::Idle) {
            let mut memory = self.memory();
            memory.time_abandoned();
            self.spared.count(&mut memory);
        }
        if end == End::Moves {
            let mut again = self.memory().move_on();
            again.extend_from_slice(said);
            *said = again;
        }
        end
    }

    async fn last_moment(&self, ends: impl Future, leaves: impl Future) -> End {
        let (mut ends, mut leaves) = (pin!(ends), pin!(leaves));
        let (mut is_asked, mut is_left) = (false, false);
        loop {
            tokio::select! {
                _ = &mut ends, if !is_asked => is_asked = true,
                _ = &mut leaves, if !is_left => is_left = true,
                () = self.told.notified(), if is_asked || is_left => {}
            }
            let memory = self.memory();
            if is_asked && memory.owes_nothing() {
                return End::Asked;
            }
            if is_left && memory.may_move() {
                return End::Moves;
            }
        }
    }

    fn needs_routing(&self) -> bool {
        self.memory().needs_routing() && self.spared.routes_reads()
    }

    async fn requests(
        &self,
        said: &mut BytesMut,
        mut client: impl AsyncRead + Unpin,
        mut server: impl AsyncWrite + Unpin,
        turn: Option<&Turn<'_>>,
    ) -> End {
        // The caller has routed what it passes in.
        let mut is_routed = true;
        loop {
            if !std::mem::take(&mut is_routed) && !said.is_empty() && self.needs_routing() {
                return End::Idle;
            }
            if !said.is_empty() && self.spared.take(said, &self.memory).await {
                continue;
            }
            let turn = turn.filter(|_| !said.is_empty());
            if let Some(wait) = turn.and_then(|turn| turn(self.memory().is_between()))
                && !wait.await
            {
                return self.memory().end();
            }
            let Ok(length) = self.memory().hear(said) else { return End::Client };
            self.track_activity();
            let heard = said.split_to(length);
            if let Some(told) = Told::find(&heard) {
                self.memory().told = Some(told);
            }
            let (edited, is_stalled) = {
                let mut memory = self.memory();
                let is_stalled = memory.pooled.as_mut().is_some_and(|pooled| {
                    pooled.is_sending = true;
                    pooled.is_stalled
                });
                (memory.edited(&heard), is_stalled)
            };
            let sent = async {
                server.write_all(&edited).await?;
                server.flush().await
            };
            if !edited.is_empty() && sent.await.is_err() {
                // Why it ended is on its way to the client.
                return std::future::pending().await;
            }
            {
                let mut memory = self.memory();
                memory.pooled.iter_mut().for_each(|pooled| pooled.is_sending = false);
                if length > 0 && memory.is_idle() {
                    return End::Idle;
                }
            }
            if is_stalled {
                self.responded.notified().await;
                continue;
            }
            drop(edited);
            // While this part is alive, `reserve` cannot reuse the buffer.
            drop(heard);
            said.reserve(PIECE);
            match client.read_buf(said).await {
                Ok(0) | Err(_) => return End::Client,
                Ok(_) => rung_sched::count_request(std::time::Instant::now()),
            }
        }
    }

    async fn answers(
        &self,
        mut server: impl AsyncRead + Unpin,
        mut client: impl AsyncWrite + Unpin,
    ) -> End {
        let reused = self.memory().pooled.as_mut().map(|it| std::mem::take(it.buffer()));
        let (mut followed, mut input) = (Answers::default(), reused.unwrap_or_default());
        let mut cached = pin!(self.spared.next());
        loop {
            input.reserve(PIECE);
            let read = tokio::select! {
                biased;
                answer = &mut cached => {
                    cached.set(self.spared.next());
                    if self.give(&answer, &mut client).await.is_err() {
                        return End::Client;
                    }
                    if input.is_empty() && self.memory().is_idle() {
                        return End::Idle;
                    }
                    continue;
                }
                read = server.read_buf(&mut input) => read,
            };
            if !matches!(read, Ok(1..)) {
                return self.memory().end();
            }
            let (taken, said) = {
                let mut memory = self.memory();
                let Ok(taken) = followed.take(&input, &mut memory) else { return End::Server };
                memory.is_telling = true;
                if std::mem::take(&mut memory.has_written) {
                    self.writes.fetch_add(1, Ordering::AcqRel);
                }
                self.spared.count(&mut memory);
                (taken, memory.edited(&input[..taken.length]))
            };
            self.spared.hear(&said);
            let sent = async {
                client.write_all(&said).await?;
                client.flush().await
            };
            if sent.await.is_err() {
                return End::Client;
            }
            drop(said);
            input.advance(taken.length);
            let (told, is_idle) = {
                let mut memory = self.memory();
                memory.is_telling = followed.is_within();
                if let Some(is_stalled) = memory.pooled.as_ref().map(|it| it.is_stalled) {
                    // The next client must not receive the rest of a message.
                    memory.is_telling |= taken.stop.is_none() && !input.is_empty();
                    if is_stalled {
                        self.responded.notify_one();
                    }
                }
                (if memory.owes_nothing() { memory.told.take() } else { None }, memory.is_idle())
            };
            if let Some(Told { trace, text, since }) = told {
                self.spared.tell(trace, &text, since);
            }
            self.track_activity();
            match taken.stop {
                Some(Stop::Unsure) => return End::Unsure,
                Some(Stop::ShardUnsure) => return End::ShardUnsure,
                Some(Stop::Moves) => return End::Moves,
                Some(Stop::NotRestored) => return End::Tied(Tie::Setting),
                None if is_idle => {
                    let mut memory = self.memory();
                    if let Some(pooled) = &mut memory.pooled {
                        *pooled.buffer() = input;
                    }
                    return End::Idle;
                }
                None => self.told.notify_one(),
            }
        }
    }

    /// Gives a client the answer that somebody else got.
    async fn give(&self, answer: &[u8], mut client: impl AsyncWrite + Unpin) -> io::Result<()> {
        let (rows, _) = answer.split_at(answer.len().saturating_sub(1));
        let status = self.memory().status();
        client.write_all(rows).await?;
        client.write_all(&[status]).await?;
        client.flush().await?;
        self.memory().is_telling = false;
        self.track_activity();
        self.told.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{DuplexStream, duplex};

    use super::*;

    const READY: &[u8] = b"Z\0\0\0\x05I";
    const QUERY: &[u8] = b"Q\0\0\0\x06;\0";

    async fn read(stream: &mut DuplexStream, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn a_session_ends_or_moves_only_when_the_server_owes_nothing() {
        for expected in [End::Asked, End::Moves] {
            let (mut client, mut near) = duplex(1024);
            let (far, mut server) = duplex(1024);
            let (ends, leaves) = (Notify::new(), Notify::new());
            let (relay, mut said) = (Relay::default(), BytesMut::from(QUERY));
            let run =
                relay.run(&mut near, &mut said, far, ends.notified(), leaves.notified(), None);
            let story = async {
                assert_eq!(read(&mut server, QUERY.len()).await, QUERY);
                if expected == End::Asked { &ends } else { &leaves }.notify_one();
                client.write_all(QUERY).await.unwrap();
                assert_eq!(read(&mut server, QUERY.len()).await, QUERY);
                server.write_all(&[READY, &READY[..5]].concat()).await.unwrap();
                assert_eq!(read(&mut client, 6).await, READY);
                server.write_all(&READY[5..]).await.unwrap();
                assert_eq!(read(&mut client, 6).await, READY);
            };
            let (end, ()) = tokio::join!(run, story);
            assert_eq!(end, expected);
        }
    }

    #[tokio::test]
    async fn what_a_server_says_last_reaches_a_client_whom_it_owes_an_answer() {
        let last = b"T\0\0\0\x04E\0\0\0\x13VFATAL\0C57P01\0\0";
        for (asks, expected) in [(true, End::Server), (false, End::Moves)] {
            let last = if asks { &last[..] } else { &last[5..] };
            let (mut client, mut near) = duplex(1024);
            let (far, mut server) = duplex(1024);
            let (relay, mut said) = (Relay::default(), BytesMut::new());
            if asks {
                client.write_all(QUERY).await.unwrap();
            }
            let run = relay.run(&mut near, &mut said, far, pending::<()>(), pending::<()>(), None);
            let story = async {
                if asks {
                    read(&mut server, QUERY.len()).await;
                }
                server.write_all(last).await.unwrap();
                drop(server);
            };
            let (end, ()) = tokio::join!(run, story);
            assert_eq!(end, expected);
            if asks {
                assert_eq!(read(&mut client, last.len()).await, last);
            }
        }
    }

    #[tokio::test]
    async fn a_session_that_is_tied_to_its_server_ends_with_it() {
        let (mut client, mut near) = duplex(1024);
        let (far, mut server) = duplex(1024);
        let (relay, mut said) = (Relay::default(), BytesMut::new());
        client.write_all(b"Q\0\0\0\x0dLISTEN a\0").await.unwrap();
        let run = relay.run(&mut near, &mut said, far, pending::<()>(), pending::<()>(), None);
        let story = async {
            read(&mut server, 14).await;
            server.write_all(READY).await.unwrap();
            read(&mut client, READY.len()).await;
            drop(server);
        };
        let (end, ()) = tokio::join!(run, story);
        assert_eq!(end, End::Tied(Tie::Listens));
    }

    #[tokio::test]
    async fn what_a_killed_server_was_asked_has_no_known_outcome() {
        let (_client, mut near) = duplex(1024);
        let (far, mut server) = duplex(1024);
        let (relay, mut said) = (Relay::default(), BytesMut::from(QUERY));
        let run = relay.run(&mut near, &mut said, far, pending::<()>(), pending::<()>(), None);
        let story = async {
            read(&mut server, QUERY.len()).await;
            drop(server);
        };
        assert_eq!(tokio::join!(run, story).0, End::Unsure);
    }
}
