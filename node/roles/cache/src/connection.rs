//! One connection, of a client or of another node for one: reads requests, sends replies and
//! messages.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rung_net::Stream;
use tokio::sync::oneshot::error::RecvError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::channels::Message;
use crate::directory::{Directories, Directory};
use crate::links::{KEEPALIVE, Links};
use crate::server::Shared;
use crate::session::{Input, Session, Step, TRY_AGAIN, Waiting};
use crate::socket::Socket;
use crate::{frames, login, subscribers};

/// Bytes that are read at once at least, and at most when a client sends much.
const READ: usize = 4 * 1024;
const READ_MUCH: usize = 64 * 1024;
/// Replies longer than that are no reason to keep as much memory.
const KEPT: usize = 64 * 1024;
/// How long a command waits for a node that has its keys.
const PATIENCE: Duration = Duration::from_secs(8);
/// How soon such a command is tried again at the latest.
const RETRY: Duration = Duration::from_millis(25);
/// How often another node is informed that its command still waits for keys.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Serves a client until it goes.
pub fn serve(shared: Arc<Shared>, session: Session, stream: Stream) -> impl Future<Output = ()> {
    serve_socket(shared, session, Socket::Stream(stream))
}

pub async fn serve_socket(shared: Arc<Shared>, mut session: Session, stream: Socket) {
    let links = Links::new(Arc::clone(&shared));
    let mut connection = Connection {
        directories: shared.directories.subscribe(),
        shared,
        stream,
        links,
        input: Input::default(),
        read: 0,
        unsettled: None,
        last_keepalive: Instant::now(),
    };
    // Whatever ends a connection ends it alone.
    let mut killed = session.on_kill();
    let result = tokio::select! {
        biased;
        Some(()) = killed.recv() => Ok(()),
        result = connection.run(&mut session) => result,
    };
    if let Err(error) = result {
        tracing::debug!(role = "cache", %error, "a connection was closed");
    }
    connection.stream.close(0).await;
}

struct Connection {
    shared: Arc<Shared>,
    stream: Socket,
    links: Links,
    input: Input,
    /// Bytes that came last time.
    read: usize,
    directories: watch::Receiver<Directories>,
    /// Until when a command waits for a node that has its keys, unless the directory changes.
    unsettled: Option<(Arc<Directory>, Instant)>,
    last_keepalive: Instant,
}

/// The result of collecting the replies of other nodes.
enum Settled {
    Done,
    /// The last command must be routed again.
    Repeat,
    ClientGone,
}

impl Connection {
    async fn run(&mut self, session: &mut Session) -> io::Result<()> {
        loop {
            let mut step = session.process(&mut self.input);
            if !session.errands.list.is_empty() {
                match self.settle(session).await? {
                    Settled::Done => {}
                    Settled::Repeat => {
                        self.input.rewind();
                        step = Step::Unsettled;
                    }
                    Settled::ClientGone => return Ok(()),
                }
            }
            self.links.prune(&session.errands);
            match step {
                Step::Read => {
                    self.unsettled = None;
                    self.send(session).await?;
                    if !self.receive(session).await? {
                        return Ok(());
                    }
                }
                Step::Fetch(progress) => {
                    self.send(session).await?;
                    self.await_keys(session, progress).await?;
                }
                Step::Subscribed => {
                    if let Some(app) = &session.app {
                        subscribers::synchronize(&self.shared, app).await;
                    }
                }
                Step::Again | Step::Later => {
                    if session.reply.out.len() > KEPT {
                        self.send(session).await?;
                    }
                    tokio::task::yield_now().await;
                }
                Step::Wait(waiting) => {
                    self.send_replies(session, Some(self.input.offset(true))).await?;
                    let is_muted = waiting.is_muted;
                    if !self.wait(session, waiting).await? {
                        return Ok(());
                    }
                    if is_muted {
                        session.reply.out.clear();
                    }
                }
                Step::Login(login) => {
                    let app = login::check(&self.shared, &login).await;
                    let (is_muted, start) = (login.is_muted, session.reply.out.len());
                    session.logged_in(login, app);
                    if is_muted {
                        session.reply.out.truncate(start);
                    }
                }
                Step::Open(member) => {
                    // What was asked before need not wait for it.
                    self.send(session).await?;
                    match self.links.open(session, member).await {
                        Ok(()) => session.errands.opened(member, session.reply.protocol),
                        Err(_) => self.await_change(session).await?,
                    }
                }
                Step::Unsettled => {
                    self.send(session).await?;
                    self.await_change(session).await?;
                }
                Step::Close => return self.send_replies(session, None).await,
            }
        }
    }

    /// Waits until other nodes have the keys.
    async fn await_change(&mut self, session: &Session) -> io::Result<()> {
        let waiting = self.unsettled.take().filter(|(it, _)| Arc::ptr_eq(it, &session.directory));
        let waiting =
            waiting.unwrap_or_else(|| (Arc::clone(&session.directory), Instant::now() + PATIENCE));
        let until = self.unsettled.insert(waiting).1;
        let mut directories = self.shared.directories.subscribe();
        // One that changed just before is looked at again soon.
        let again = until.min(Instant::now() + RETRY);
        if timeout_at(again, directories.changed()).await.is_err() && Instant::now() >= until {
            return Err(io::Error::other("no node owns the keys"));
        }
        Ok(())
    }

    /// Waits for the next step of a handover, however long the whole takes.
    async fn await_keys(
        &mut self,
        session: &mut Session,
        mut progress: watch::Receiver<()>,
    ) -> io::Result<()> {
        let stalled = timeout(PATIENCE, progress.changed()).await;
        stalled
            .map_err(|_| io::Error::other("the handover has stalled"))?
            .map_err(io::Error::other)?;
        if session.has_versioned_origin() && self.last_keepalive.elapsed() > KEEPALIVE_INTERVAL {
            self.last_keepalive = Instant::now();
            session.reply.out.extend_from_slice(KEEPALIVE);
            self.send(session).await?;
        }
        Ok(())
    }

    /// Collects what other nodes reply.
    async fn settle(&mut self, session: &mut Session) -> io::Result<Settled> {
        self.links.send(&mut session.errands).await?;
        while let Some(errand) = session.errands.list.pop_front() {
            let mut replies = if errand.waits {
                self.send(session).await?;
                let mut ahead = BytesMut::new();
                let replies = self.links.replies(&mut session.errands, errand.parts, None);
                tokio::pin!(replies);
                let replies = loop {
                    tokio::select! {
                        replies = &mut replies => break replies?,
                        read = self.stream.read_buf(&mut ahead), if ahead.len() < READ_MUCH => {
                            if !matches!(read, Ok(1..)) {
                                return Ok(Settled::ClientGone);
                            }
                        }
                    }
                };
                self.input.buffer.extend_from_slice(&ahead);
                replies
            } else {
                let patience = Some(self.shared.limits.peer);
                self.links.replies(&mut session.errands, errand.parts, patience).await?
            };
            let is_refusal = |reply: &Vec<u8>| {
                frames::is_error(reply) && reply[1..].starts_with(TRY_AGAIN.as_bytes())
            };
            if errand.is_repeatable && replies.iter().any(is_refusal) {
                return Ok(Settled::Repeat);
            }
            if !errand.deferred.is_empty() && replies.iter().all(|it| frames::is_array(it)) {
                replies.push(session.exec_deferred(&errand.deferred));
            }
            if !errand.is_muted {
                errand.combine.write(&replies, &mut session.reply);
            }
            // A client that does not read must pause the owner instead of filling this buffer.
            if session.reply.out.len() > KEPT {
                self.send(session).await?;
            }
        }
        Ok(Settled::Done)
    }

    /// Sends the replies in one write, if the client takes them.
    async fn send(&mut self, session: &mut Session) -> io::Result<()> {
        self.send_replies(session, Some(self.input.offset(false))).await
    }

    async fn send_replies(&mut self, session: &mut Session, input: Option<u64>) -> io::Result<()> {
        if session.reply.out.is_empty() {
            return Ok(());
        }
        session.note_sent(input);
        let out = &mut session.reply.out;
        let sent = self.stream.try_write(out)?;
        if sent < out.len() {
            let rest = self.stream.write_all(&out[sent..], None);
            timeout(self.shared.limits.slow_client, rest).await??;
        }
        out.clear();
        out.shrink_to(KEPT);
        Ok(())
    }

    /// Waits for more requests; messages are sent meanwhile. False when the client has gone.
    async fn receive(&mut self, session: &mut Session) -> io::Result<bool> {
        self.input.tidy();
        let read_many = if self.read >= READ { READ_MUCH } else { READ };
        let missing = self.input.needed.saturating_sub(self.input.buffer.len());
        // A long one that was only announced gets its memory as it comes.
        self.input.buffer.reserve(missing.min(1024 * 1024).max(read_many));
        if session.app.is_none() {
            let reading = self.stream.read_buf(&mut self.input.buffer);
            self.read = timeout(self.shared.limits.login, reading).await??;
            return Ok(self.read > 0);
        }
        loop {
            let (has_links, messages) = (!session.errands.outboxes.is_empty(), session.messages());
            if messages.is_none() && !has_links {
                self.read = self.stream.read_buf(&mut self.input.buffer).await?;
                return Ok(self.read > 0);
            }
            tokio::select! {
                read = self.stream.read_buf(&mut self.input.buffer) => {
                    self.read = read?;
                    return Ok(self.read > 0);
                }
                Some(all) = next_messages(messages) => {
                    all.iter().for_each(|message| message.write(&mut session.reply));
                }
                // A node that has lost the role waits for its streams to close before it stops.
                Ok(()) = self.directories.changed(), if has_links => {
                    if let Some(app) = session.app.clone() {
                        session.follow_directory(&app.lock());
                    }
                    self.links.prune(&session.errands);
                }
            }
            if session.has_lost_messages() {
                return Err(io::Error::other("the client reads its messages too slowly"));
            }
            self.send(session).await?;
        }
    }

    /// Waits until there is something for a blocked command. False when the client has gone,
    /// or has to come again since another node has the keys.
    async fn wait(&mut self, session: &mut Session, waiting: Waiting) -> io::Result<bool> {
        let Waiting { number, mut answer, patience, keys, .. } = waiting;
        let patience = patience.unwrap_or(Duration::from_secs(u64::from(u32::MAX)));
        let is_over = tokio::time::sleep(patience);
        tokio::pin!(is_over);
        let scope = session.app.as_ref().map(|app| app.lock().scope).unwrap_or_default();
        let mut directories = self.shared.directories.subscribe();
        let mut ahead = BytesMut::new();
        let is_there = loop {
            tokio::select! {
                biased;
                reply = &mut answer => {
                    self.finish_wait(session, reply);
                    break true;
                }
                () = &mut is_over => {
                    if session.give_up(number) {
                        session.reply.null_array();
                    } else {
                        let reply = (&mut answer).await;
                        self.finish_wait(session, reply);
                    }
                    break true;
                }
                read = self.stream.read_buf(&mut ahead), if ahead.len() < READ_MUCH => {
                    if !matches!(read, Ok(1..)) {
                        session.give_up(number);
                        break false;
                    }
                }
                Ok(()) = directories.changed() => {
                    let name = session.app.as_ref().map_or("", |app| &app.name);
                    let now = Arc::clone(directories.borrow_and_update().of(name, scope));
                    let has_moved = keys.iter().any(|key| !now.is_here(key));
                    if has_moved && now.version().is_none() && session.give_up(number) {
                        break false;
                    }
                }
            }
        };
        self.input.buffer.extend_from_slice(&ahead);
        Ok(is_there)
    }

    /// A blocked command that a handover has interrupted gets no reply, and runs again.
    fn finish_wait(&mut self, session: &mut Session, reply: Result<Vec<u8>, RecvError>) {
        match reply {
            Ok(reply) => session.reply.out.extend_from_slice(&reply),
            Err(_) => self.input.rewind(),
        }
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
