//! A node's pool of sessions on one server, and its queue of waiting clients.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use rung_postgres::wire::Startup;
use tokio::sync::{OnceCell, oneshot};

use super::Shared;

const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds a server process's caches, and the delay until `ALTER DATABASE ... SET` applies.
const MAX_LIFETIME: Duration = Duration::from_secs(300);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A client that suits a session better may overtake those that arrived up to this much earlier,
/// and at most this many.
const MAX_OVERTAKE: (Duration, usize) = (Duration::from_millis(100), 256);

/// Startup parameters. They are a session's defaults, so only equal profiles share sessions.
pub struct Profile {
    pub startup: Startup,
    /// The server's response to the first login.
    pub greeting: OnceCell<BytesMut>,
}

/// The startup parameters that must be equal for clients to share a session.
pub fn shared_parameters(mut startup: Startup) -> Startup {
    startup.settings.retain(|(name, _)| name != "application_name");
    // Some drivers send them in random order.
    startup.settings.sort_by_key(|(name, _)| name.to_ascii_lowercase());
    startup
}

pub trait Session: Send + 'static {
    /// Whether its server still has the role for which it was chosen.
    fn is_current(&self, shared: &Shared) -> bool;
}

pub struct PooledSession<S: Session> {
    pub session: S,
    profile: Arc<Profile>,
    opened: Instant,
    /// The thread that polls its socket. Use from another one costs a wakeup per response.
    thread: ThreadId,
}

impl<S: Session> PooledSession<S> {
    pub fn new(session: S, profile: &Arc<Profile>) -> Box<Self> {
        let (profile, thread) = (Arc::clone(profile), thread::current().id());
        Box::new(Self { session, profile, opened: Instant::now(), thread })
    }

    pub fn suits(&self, profile: &Arc<Profile>, shared: &Shared) -> bool {
        Arc::ptr_eq(&self.profile, profile) && self.is_current(shared)
    }

    fn is_current(&self, shared: &Shared) -> bool {
        self.opened.elapsed() < MAX_LIFETIME && self.session.is_current(shared)
    }
}

struct Waiter<S: Session> {
    profile: Arc<Profile>,
    thread: ThreadId,
    since: Instant,
    grant: oneshot::Sender<Slot<S>>,
}

/// The use of a pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PoolLoad {
    /// The most clients that held or awaited a session at once since the previous sample.
    pub peak: usize,
    /// Sessions that are lent beyond the pool's size.
    pub excess: usize,
}

impl PoolLoad {
    /// Combines pools on different servers, which each have the whole budget.
    pub(super) fn max(self, other: Self) -> Self {
        Self { peak: self.peak.max(other.peak), excess: self.excess.max(other.excess) }
    }
}

struct State<S: Session> {
    size: usize,
    /// Overrides the size that requests specify.
    share: Option<usize>,
    /// See [`PoolLoad::peak`].
    peak: usize,
    /// Slots that are lent, plus idle sessions.
    used: usize,
    /// With the time of their release, oldest first.
    idle: VecDeque<(Box<PooledSession<S>>, Instant)>,
    waiters: VecDeque<Waiter<S>>,
    has_sweeper: bool,
}

impl<S: Session> State<S> {
    fn clients(&self) -> usize {
        self.used - self.idle.len() + self.waiters.len()
    }

    fn next_waiter(&mut self, session: Option<&PooledSession<S>>) -> Option<Waiter<S>> {
        let cutoff = self.waiters.front()?.since + MAX_OVERTAKE.0;
        let best = session.and_then(|session| {
            let early = self.waiters.iter().take(MAX_OVERTAKE.1).take_while(|it| it.since < cutoff);
            let suits = |waiter: &Waiter<S>| Arc::ptr_eq(&waiter.profile, &session.profile);
            let local = early.clone().position(|it| suits(it) && it.thread == session.thread);
            local.or_else(|| early.clone().position(suits))
        });
        self.waiters.remove(best.unwrap_or(0))
    }
}

pub struct Pool<S: Session>(Mutex<State<S>>);

impl<S: Session> Default for Pool<S> {
    fn default() -> Self {
        let (idle, waiters) = Default::default();
        Self(Mutex::new(State {
            size: 0,
            share: None,
            peak: 0,
            used: 0,
            idle,
            waiters,
            has_sweeper: false,
        }))
    }
}

/// The right to one server session. Dropping it returns it to the pool, with `session`.
pub struct Slot<S: Session> {
    pool: Option<Arc<Pool<S>>>,
    pub session: Option<Box<PooledSession<S>>>,
}

impl<S: Session> Drop for Slot<S> {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            pool.release(self.session.take());
        }
    }
}

impl<S: Session> Pool<S> {
    /// The number of slots that clients hold.
    pub fn lent(&self) -> usize {
        let state = self.0.lock();
        state.used - state.idle.len()
    }

    pub fn is_exhausted(&self) -> bool {
        let state = self.0.lock();
        state.idle.is_empty() && state.used >= state.size.max(1)
    }

    /// Applies the node's share of a budget: closes the idle sessions beyond it, or admits waiting
    /// clients. With `None`, the next request specifies the size again.
    pub fn resize(self: &Arc<Self>, share: Option<usize>) -> PoolLoad {
        let mut state = self.0.lock();
        (state.share, state.size) = (share, share.unwrap_or(state.size));
        while state.used > state.size && state.idle.pop_front().is_some() {
            state.used -= 1;
        }
        let peak = std::mem::take(&mut state.peak).max(state.clients());
        let load = PoolLoad { peak, excess: state.used.saturating_sub(state.size) };
        let admitted = state.waiters.len().min(state.size.saturating_sub(state.used));
        state.used += admitted;
        drop(state);
        (0..admitted).for_each(|_| self.release(None));
        load
    }

    /// Requests a slot. It may come without a session, or with one that must be replaced. While
    /// the pool can grow, a session with a `preference` of zero is not used.
    pub fn request(
        self: &Arc<Self>,
        size: usize,
        profile: &Arc<Profile>,
        preference: impl Fn(&S) -> u8,
    ) -> oneshot::Receiver<Slot<S>> {
        let ((grant, granted), thread) = (oneshot::channel(), thread::current().id());
        let mut state = self.0.lock();
        let size = state.share.unwrap_or(size);
        state.size = size;
        state.peak = state.peak.max(state.clients() + 1);
        let idle = state.idle.iter().map(|(session, _)| session).enumerate();
        let suitable = idle.filter(|(_, it)| Arc::ptr_eq(&it.profile, profile));
        let best = suitable.max_by_key(|(_, it)| (preference(&it.session), it.thread == thread));
        let best = best.filter(|(_, it)| state.used >= size || preference(&it.session) > 0);
        let index = best.map(|(index, _)| index).or((state.used >= size).then_some(0));
        let session = index.and_then(|index| state.idle.remove(index)).map(|(it, _)| it);
        if session.is_none() && state.used >= size {
            // Before the queue grows, so that clients that have given up cannot fill it.
            if state.waiters.len() == state.waiters.capacity() {
                state.waiters.retain(|waiter| !waiter.grant.is_closed());
                let waiting = state.waiters.len();
                state.waiters.reserve(waiting);
            }
            let (profile, since) = (Arc::clone(profile), Instant::now());
            state.waiters.push_back(Waiter { profile, thread, since, grant });
        } else {
            state.used += usize::from(session.is_none());
            drop(state);
            let _ = grant.send(Slot { pool: Some(Arc::clone(self)), session });
        }
        granted
    }

    /// Takes back a session that was pinned, or closes it if the pool is full.
    pub fn adopt(self: &Arc<Self>, shared: &Arc<Shared>, session: Box<PooledSession<S>>) {
        self.0.lock().used += 1;
        self.start_sweeper(shared);
        self.release(Some(session));
    }

    fn release(self: &Arc<Self>, mut session: Option<Box<PooledSession<S>>>) {
        loop {
            let mut state = self.0.lock();
            let fits = state.used <= state.size;
            let Some(waiter) = fits.then(|| state.next_waiter(session.as_deref())).flatten() else {
                match session.filter(|_| fits) {
                    Some(session) => state.idle.push_back((session, Instant::now())),
                    None => state.used -= 1,
                }
                return;
            };
            drop(state);
            let slot = Slot { pool: Some(Arc::clone(self)), session };
            let Err(mut unwanted) = waiter.grant.send(slot) else { return };
            (unwanted.pool, session) = (None, unwanted.session.take());
        }
    }

    /// Closes idle sessions that have expired or whose server was replaced, until none is open.
    pub fn start_sweeper(self: &Arc<Self>, shared: &Arc<Shared>) {
        if std::mem::replace(&mut self.0.lock().has_sweeper, true) {
            return;
        }
        let (pool, shared) = (Arc::clone(self), Arc::clone(shared));
        tokio::spawn(async move {
            while pool.sweep(&shared) {
                tokio::time::sleep(SWEEP_INTERVAL).await;
            }
        });
    }

    fn sweep(&self, shared: &Shared) -> bool {
        let mut state = self.0.lock();
        let before = state.idle.len();
        state.idle.retain(|(it, since)| since.elapsed() < IDLE_TIMEOUT && it.is_current(shared));
        state.used -= before - state.idle.len();
        state.has_sweeper = state.used > 0;
        state.has_sweeper
    }
}
