//! One connection, of a client or of another node for one: reads requests, sends replies and
//! messages.

mod links;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rung_net::{Counted, Stream};
use rung_resp::{ReadAhead, Step, Waiting, frames};
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use self::links::{KEEPALIVE, Links};
use crate::app::{App, Shared};
use crate::directory::{Directories, Directory};
use crate::peers::{CODE_REFUSED, Header};
use crate::session::{Delay, Session, TRY_AGAIN, with_pinned_ids};
use crate::socket::{ClientSocket, Socket};
use crate::subscribers;

/// How much of an operator's command is on its way at a time.
const PIPE: usize = 64 * 1024;
/// How long a command waits for a node that has its keys.
const PATIENCE: Duration = Duration::from_secs(8);
/// How soon such a command is tried again at the latest.
const RETRY: Duration = Duration::from_millis(25);
/// How often another node is informed that its command still waits for keys.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A session for an app whose client has shown who it is, on this thread.
pub fn pipe(shared: &Arc<Shared>, app: Arc<App>) -> DuplexStream {
    let (mine, theirs) = tokio::io::duplex(PIPE);
    let session = new_session(shared, "ctl".to_owned(), Some(app));
    tokio::spawn(serve(Arc::clone(shared), session, Socket::Stream(Stream::Pipe(theirs))));
    mine
}

/// Runs the session of another node's client.
pub async fn serve_peer(shared: Arc<Shared>, header: Header, socket: Socket) {
    let Some(app) = shared.await_app(&header.app).await else {
        return socket.close(CODE_REFUSED).await;
    };
    let _counted = Counted::new(&shared.peer_sessions);
    let mut session = new_session(&shared, String::new(), Some(app));
    session.act_for(&header);
    serve(shared, session, socket).await;
}

pub fn new_session(shared: &Shared, address: String, app: Option<Arc<App>>) -> Session {
    let directory = Arc::clone(&shared.directories.borrow().near);
    Session::new(shared.next_client(), address, directory, app)
}

/// Serves a client until it goes.
pub async fn serve(shared: Arc<Shared>, mut session: Session, socket: Socket) {
    let socket = ClientSocket { socket, ahead: session.app.is_some().then(ReadAhead::default) };
    let mut connection = Connection {
        directories: shared.directories.subscribe(),
        client: rung_resp::Connection::new(socket, shared.limits.login, shared.limits.slow_client),
        links: Links::new(Arc::clone(&shared)),
        shared,
        unsettled: None,
        last_keepalive: Instant::now(),
    };
    // Whatever ends a connection ends it alone.
    let mut killed = session.local.on_kill();
    let result = tokio::select! {
        biased;
        Some(()) = killed.recv() => Ok(()),
        result = connection.run(&mut session) => result,
    };
    if let Err(error) = result {
        tracing::debug!(role = "cache", %error, "a connection was closed");
    }
    connection.client.stream.socket.close(0).await;
}

struct Connection {
    shared: Arc<Shared>,
    client: rung_resp::Connection<ClientSocket>,
    links: Links,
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
            let mut step = session.process(&mut self.client.input);
            if !session.errands.list.is_empty() {
                match self.settle(session).await? {
                    Settled::Done => {}
                    Settled::Repeat => {
                        self.client.input.rewind();
                        step = session.postpone(Delay::Unsettled);
                    }
                    Settled::ClientGone => return Ok(()),
                }
            }
            self.links.prune(&session.errands);
            match step {
                Step::Read => {
                    self.unsettled = None;
                    // A node that has lost the role waits for its streams to close before it stops.
                    let has_links = !session.errands.outboxes.is_empty();
                    let changes = has_links.then_some(&mut self.directories);
                    if !self.client.receive(&mut session.local, changes).await? {
                        return Ok(());
                    }
                }
                Step::Subscribed => {
                    if let Some(app) = &session.app {
                        subscribers::synchronize(&self.shared, app).await;
                    }
                }
                Step::Again | Step::Later => self.pause(session).await?,
                Step::Wait(waiting) => {
                    if !self.wait(session, waiting).await? {
                        return Ok(());
                    }
                }
                Step::Login(login) => {
                    let app = self.shared.login(&login).await;
                    if app.is_some() {
                        self.client.stream.ahead.get_or_insert_default();
                    }
                    session.logged_in(login, app);
                }
                Step::Close => return self.client.send_replies(&mut session.local, None).await,
            }
        }
    }

    /// Waits for what the next command needs, or lets other connections run.
    async fn pause(&mut self, session: &mut Session) -> io::Result<()> {
        let Some(delay) = session.delay.take() else {
            self.client.send_if_full(&mut session.local).await?;
            tokio::task::yield_now().await;
            return Ok(());
        };
        // What was asked before need not wait for it.
        self.client.send(&mut session.local).await?;
        match delay {
            Delay::Fetch(progress) => self.await_keys(session, progress).await,
            Delay::Open(member) if self.links.open(session, member).await.is_ok() => {
                session.errands.opened(member, session.local.reply.protocol);
                Ok(())
            }
            Delay::Open(_) | Delay::Unsettled => self.await_change(session).await,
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
            session.local.reply.out.extend_from_slice(KEEPALIVE);
            self.client.send(&mut session.local).await?;
        }
        Ok(())
    }

    /// Collects what other nodes reply.
    async fn settle(&mut self, session: &mut Session) -> io::Result<Settled> {
        self.links.send(&mut session.errands).await?;
        while let Some(errand) = session.errands.list.pop_front() {
            let mut replies = if errand.waits {
                self.client.send(&mut session.local).await?;
                let replies = self.links.replies(&mut session.errands, errand.parts, None);
                let Some(replies) = self.client.while_open(replies).await else {
                    return Ok(Settled::ClientGone);
                };
                replies?
            } else {
                let patience = Some(self.shared.limits.peer);
                self.links.replies(&mut session.errands, errand.parts, patience).await?
            };
            let is_refusal = |reply: &&Vec<u8>| {
                frames::is_error(reply) && reply[1..].starts_with(TRY_AGAIN.as_bytes())
            };
            if errand.is_repeatable
                && let Some(refusal) = replies.iter().find(is_refusal)
            {
                if let Some(pinned) = with_pinned_ids(self.client.input.last_args(), refusal) {
                    self.client.input.replace_last(pinned.args());
                }
                return Ok(Settled::Repeat);
            }
            if !errand.deferred.is_empty() && replies.iter().all(|it| frames::is_array(it)) {
                replies.push(session.exec_deferred(&errand.deferred));
            }
            if !errand.is_muted {
                errand.combine.write(&replies, &mut session.local.reply);
            }
            // A client that does not read must pause the owner instead of filling this buffer.
            self.client.send_if_full(&mut session.local).await?;
        }
        Ok(Settled::Done)
    }

    /// Waits until there is something for a blocked command. False when the client has gone.
    async fn wait(&mut self, session: &mut Session, waiting: Waiting) -> io::Result<bool> {
        let Some(app) = &session.app else { return Ok(false) };
        let give_up = |number| app.lock().keys.give_up(number);
        self.client.wait(&mut session.local, waiting, give_up).await
    }
}
