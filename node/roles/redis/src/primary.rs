//! The key space on the primary, and the sessions of its clients.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rung_cache::Store;
use rung_resp::{
    Checkpoint, Connection, EventClasses, Labels, Refusal, Session, SessionProgress, State, Step,
    Subscriber, Transport, WriteHook, find_user, now, write_request,
};
use rung_scram::Users;
use tokio::sync::watch;

use crate::link::{MAX_OUTPUT_BYTES, Outcome};
use crate::record::PubSub;

pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
pub const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// How far uncommitted effects may exceed the memory limit. Connections stop reading much earlier,
/// so only short commands with huge effects get here.
const MAX_BACKLOG_BYTES: usize = 256 << 20;
const DISK_FULL: &str = "MISCONF the disk of the primary is almost full, so writes are disabled";
const BACKLOGGED: &str = "TRYAGAIN too many changes are waiting to be committed";

/// Executes the commands of one app on a store that records its effects. It neither logs them nor
/// delays replies: the caller must not pass on output before the effects so far are committed.
pub struct Primary {
    app: String,
    /// Not of `parking_lot`: [`Primary::access`] relies on poisoning.
    state: Mutex<State>,
    /// The passwords as of the newest connection.
    users: parking_lot::Mutex<Arc<Users>>,
    last_client: AtomicU64,
    /// The subscribers of the previous primary, by their connection there. They collect messages
    /// until their relays arrive.
    inherited: parking_lot::Mutex<HashMap<u64, Session>>,
    /// Wakes the subscribers for a handover.
    paused: watch::Sender<()>,
}

/// What a session and the sender of its frames share.
#[derive(Clone, Default)]
pub struct Link {
    pub(crate) connection: u64,
    /// The inherited subscriber that it continues.
    pub(crate) subscriber: Option<u64>,
    pub(crate) progress: SessionProgress,
    /// The content of the last [`Outcome::Pinned`] frame.
    pub(crate) pinned: watch::Sender<Option<(Vec<u8>, Outcome)>>,
    /// Set if the session ends for a handover.
    pub(crate) moved: Arc<std::sync::OnceLock<(Subscriber, Checkpoint)>>,
}

/// Removes a session from the key space when dropped, also if its future is.
struct Client<'a>(&'a Primary, Session);

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.1.leave(&mut self.0.lock());
    }
}

/// Refuses the writes that the log cannot take.
pub fn write_check(is_disk_full: bool) -> WriteHook {
    Box::new(move |store, _, _, _| {
        if is_disk_full {
            Err(Refusal::text(DISK_FULL))
        } else if store.effect_bytes().saturating_sub(store.config().limit) > MAX_BACKLOG_BYTES {
            Err(Refusal::text(BACKLOGGED))
        } else {
            Ok(())
        }
    })
}

impl Primary {
    pub fn new(app: &str, mut store: Store, scripts: impl Iterator<Item: AsRef<[u8]>>) -> Self {
        store.lead();
        let mut state = State::new(app, store, Arc::new(|_, _, _| ()));
        state.scripts.changes = Some(Vec::new());
        scripts.for_each(|source| _ = state.scripts.remember(source.as_ref()));
        // A resumed client may still use an ID from an earlier primary.
        let (last_client, users) = (AtomicU64::new(now() * 1_000), parking_lot::Mutex::default());
        let (app, (inherited, paused)) = (app.to_owned(), Default::default());
        Self { app, state: Mutex::new(state), users, last_client, inherited, paused }
    }

    fn new_session(&self) -> Session {
        Session::new(self.last_client.fetch_add(1, Ordering::Relaxed) + 1, String::new())
    }

    /// Takes over from the previous primary, before any command runs or key expires.
    pub(crate) fn inherit(&self, pubsub: &PubSub) {
        let mut state = self.lock();
        state.adopt_event_classes(1, EventClasses(pubsub.events));
        for subscriber in &pubsub.subscribers {
            let mut session = self.new_session();
            session.resubscribe(subscriber, &mut state);
            self.inherited.lock().insert(subscriber.connection, session);
        }
    }

    /// Drops the inherited subscribers whose relays have not arrived.
    pub(crate) fn drop_inherited(&self) {
        let sessions = std::mem::take(&mut *self.inherited.lock());
        sessions.into_values().for_each(|session| drop(Client(self, session)));
    }

    /// Stops all commands, and ends the sessions of subscribers.
    pub(crate) fn pause(&self) {
        self.lock().is_paused = true;
        self.paused.send_replace(());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let (time, mut state) = (now(), self.state.lock().unwrap_or_else(PoisonError::into_inner));
        state.begin(time);
        state
    }

    /// Accesses the key space between two commands, transactions or scripts. Returns `None` after
    /// a command has panicked, because its effects may be incomplete.
    pub fn access<R>(&self, access: impl FnOnce(&mut State) -> R) -> Option<R> {
        let mut state = self.lock();
        (!self.state.is_poisoned()).then(|| access(&mut state))
    }

    /// Runs the session of a client, until `transport` is closed. It has yet to log in, unless it
    /// resumes an earlier session.
    pub async fn serve(
        &self,
        users: Arc<Users>,
        link: Link,
        from: String,
        resume: Option<(Checkpoint, Labels)>,
        transport: impl Transport,
    ) {
        *self.users.lock() = users;
        let session = match link.subscriber {
            Some(connection) => self.inherited.lock().remove(&connection),
            None => Some(self.new_session()),
        };
        // Only a closed connection tells a subscriber that it may have missed messages.
        let Some(session) = session else { return };
        let Client(_, session) = &mut Client(self, session);
        session.info.address = from;
        session.make_resumable(link.connection, link.progress.clone());
        let mut killed = session.on_kill();
        if let Some((checkpoint, labels)) = resume {
            session.restore(checkpoint, labels);
            session.enter(&self.app, &mut self.lock());
        }
        tokio::select! {
            biased;
            Some(()) = killed.recv() => {}
            result = Box::pin(self.run(session, &link, transport)) => if let Err(error) = result {
                tracing::debug!(%error, "a session was closed");
            }
        }
    }

    async fn run(
        &self,
        session: &mut Session,
        link: &Link,
        transport: impl Transport,
    ) -> io::Result<()> {
        let mut client = Connection::new(transport, LOGIN_TIMEOUT, SLOW_CLIENT_TIMEOUT);
        let (mut is_open, mut paused) = (true, self.paused.subscribe());
        while is_open {
            let step = {
                let mut state = session.user.is_some().then(|| self.lock());
                let is_paused = state.as_ref().is_some_and(|state| state.is_paused);
                (!is_paused).then(|| session.process(&mut client.input, state.as_deref_mut()))
            };
            let Some(step) = step else {
                return Self::finish(session, link, client).await;
            };
            match step {
                Step::Read => {
                    let paused = session.is_listening().then_some(&mut paused);
                    is_open = client.receive(session, paused).await?;
                }
                Step::Subscribed => {}
                Step::Again | Step::Later => {
                    client.send_if_full(session).await?;
                    tokio::task::yield_now().await;
                }
                Step::Wait(waiting) => {
                    if let Some(pinned) = &waiting.pinned {
                        let (mut request, range) = (Vec::new(), client.input.last_range());
                        write_request(&mut request, pinned.args().from(0));
                        let outcome = Outcome::Pinned { start: range.start, end: range.end };
                        let fits = request.len() <= MAX_OUTPUT_BYTES;
                        link.pinned.send_replace(fits.then_some((request, outcome)));
                    }
                    let give_up = |number| self.lock().give_up(number);
                    is_open = client.wait(session, waiting, give_up).await?;
                }
                Step::Login(login) => {
                    let users = Arc::clone(&self.users.lock());
                    let user = find_user(users, &login).await.filter(|user| *user == self.app);
                    session.logged_in(login, user.as_deref().zip(Some(&mut *self.lock())));
                }
                Step::Close => return client.send_replies(session, None).await,
            }
        }
        Ok(())
    }

    /// Ends a session of a paused key space. Its relay resumes it in the next term.
    async fn finish(
        session: &mut Session,
        link: &Link,
        mut client: Connection<impl Transport>,
    ) -> io::Result<()> {
        if !session.is_listening() {
            client.send(session).await?;
            client.while_open(std::future::pending::<()>()).await;
        } else if let Some(moved) = session.hand_over(&client.input) {
            client.send(session).await?;
            link.moved.get_or_init(|| moved);
        }
        Ok(())
    }
}
