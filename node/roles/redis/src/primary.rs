//! The key space on the primary, and the sessions of its clients.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rung_cache::Store;
use rung_resp::{
    Checkpoint, Connection, Labels, Refusal, Session, SessionProgress, State, Step, WriteHook,
    find_user, now,
};
use rung_scram::Users;
use tokio::io::DuplexStream;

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
        Self { app: app.to_owned(), state: Mutex::new(state), users, last_client }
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

    /// Runs the session of a client, until `pipe` is closed. It has yet to log in, unless it
    /// resumes an earlier session.
    pub async fn serve(
        &self,
        users: Arc<Users>,
        (connection, progress): (u64, SessionProgress),
        from: String,
        resume: Option<(Checkpoint, Labels)>,
        pipe: DuplexStream,
    ) {
        *self.users.lock() = users;
        let id = self.last_client.fetch_add(1, Ordering::Relaxed) + 1;
        let Client(_, session) = &mut Client(self, Session::new(id, from));
        session.make_resumable(connection, progress);
        let mut killed = session.on_kill();
        if let Some((checkpoint, labels)) = resume {
            session.restore(checkpoint, labels);
            session.enter(&self.app, &mut self.lock());
        }
        tokio::select! {
            biased;
            Some(()) = killed.recv() => {}
            result = Box::pin(self.run(session, pipe)) => if let Err(error) = result {
                tracing::debug!(%error, "a session was closed");
            }
        }
    }

    async fn run(&self, session: &mut Session, pipe: DuplexStream) -> io::Result<()> {
        let mut client = Connection::new(pipe, LOGIN_TIMEOUT, SLOW_CLIENT_TIMEOUT);
        let mut is_open = true;
        while is_open {
            let step = {
                let mut state = session.user.is_some().then(|| self.lock());
                let is_paused = state.as_ref().is_some_and(|state| state.is_paused);
                (!is_paused).then(|| session.process(&mut client.input, state.as_deref_mut()))
            };
            let Some(step) = step else {
                // The term ends, and the relay resumes the session in the next one.
                client.send(session).await?;
                client.while_open(std::future::pending::<()>()).await;
                return Ok(());
            };
            match step {
                Step::Read => is_open = client.receive::<()>(session, None).await?,
                Step::Subscribed => {}
                Step::Again | Step::Later => {
                    client.send_if_full(session).await?;
                    tokio::task::yield_now().await;
                }
                Step::Wait(waiting) => {
                    let give_up = |number| self.lock().give_up(number);
                    is_open =
                        client.wait(session, waiting, give_up, std::future::pending()).await?;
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
}
