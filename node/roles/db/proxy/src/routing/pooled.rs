//! A client that borrows a server session for each transaction.

use std::collections::{BTreeMap, HashMap};
use std::mem::{swap, take};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures_util::FutureExt;
use parking_lot::Mutex;
use rung_db_wire::{Place, Refused, SqlError, SqlState, WireStream, failed_request, fatal};
use rung_postgres::Connection;
use rung_postgres::wire::{Startup, is_one_request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use super::pool::{Pool, PoolLoad, PooledSession, Profile, Session, Slot, shared_parameters};
use super::progress::Progress;
use super::reads::Router;
use super::{
    READY, ServerSession, Shared, begin_with, close, last_words, new_relay, only_reads, place_of,
    progress_of,
};
use crate::protocol::{Catalog, End, Relay, ServerState, Tie, inspect_session};

/// How long a transaction waits for a server session.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a slot stays unused after the server has refused a session at `max_connections`.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a client reads from the primary after its replica has lagged.
const LAG_BACKOFF: Duration = Duration::from_secs(10);
/// How long a session counts toward its pool while the catalog is loading.
const CATALOG_GRACE: Duration = Duration::from_secs(1);
/// How long a client's next request may wait for a check of the schema's version.
const VERSION_CHECK: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 4096;
const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";
const PARSE_COMPLETE: &[u8] = b"1\0\0\0\x04";

/// What a node's pooled clients of one database share.
#[derive(Default)]
pub struct Pools {
    primary: Arc<Pool<Backend>>,
    replica: Arc<Pool<Backend>>,
    profiles: Mutex<HashMap<Startup, Weak<Profile>>>,
    /// Each pinned client holds a clone.
    pins: Mutex<BTreeMap<Tie, Arc<()>>>,
}

/// A session that serves whole transactions.
struct Backend {
    server: ServerSession,
    state: ServerState,
}

impl Session for Backend {
    fn is_current(&self, shared: &Shared) -> bool {
        self.server.is_current(shared)
    }
}

impl Pools {
    pub fn profile(&self, startup: Startup) -> Arc<Profile> {
        let startup = shared_parameters(startup);
        let mut profiles = self.profiles.lock();
        profiles.get(&startup).and_then(Weak::upgrade).unwrap_or_else(|| {
            let profile = Arc::new(Profile { startup: startup.clone(), greeting: OnceCell::new() });
            profiles.retain(|_, profile| profile.strong_count() > 0);
            profiles.insert(startup, Arc::downgrade(&profile));
            profile
        })
    }

    pub fn resize(&self, share: Option<usize>) -> PoolLoad {
        self.primary.resize(share).max(self.replica.resize(share))
    }

    fn pin(&self, tie: Tie) -> Arc<()> {
        Arc::clone(self.pins.lock().entry(tie).or_default())
    }

    /// The number of pinned clients for each reason.
    pub fn pinned(&self) -> Vec<(&'static str, usize)> {
        let pins = self.pins.lock();
        let counts = pins.iter().map(|(tie, pin)| (tie.text(), Arc::strong_count(pin) - 1));
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

pub(crate) struct PooledClient {
    shared: Arc<Shared>,
    progress: Arc<Progress>,
    profile: Arc<Profile>,
    relay: Relay,
    /// The pool size at login, which applies if pooling is turned off later.
    size: usize,
    lagged: Option<Instant>,
}

impl PooledClient {
    /// Returns the client and the response to its login. Only a new profile needs the server.
    pub async fn begin(
        shared: &Arc<Shared>,
        startup: Startup,
        size: usize,
        place: &Place,
    ) -> Result<(Self, BytesMut), Refused> {
        let progress = progress_of(shared, &startup.database);
        // Its session opens first, because those of the pool may fill the server.
        progress.catalog.latest();
        let (profile, relay) =
            (progress.pools.profile(startup.clone()), new_relay(shared, &startup));
        let client =
            Self { shared: Arc::clone(shared), progress, profile, relay, size, lagged: None };
        // Outside the pool, so that a login never waits for other clients' transactions.
        let deadline = Instant::now() + shared.config.limits.startup / 2;
        let login = async {
            let (pool, reads) = client.pool();
            let wait = deadline.saturating_duration_since(Instant::now());
            let (server, greeting) = client.open(reads, wait).await?;
            pool.adopt(shared, server);
            Ok::<_, Refused>(greeting)
        };
        let greeting = client.profile.greeting.get_or_try_init(|| login).await?;
        let name = startup.settings.iter().rfind(|(name, _)| name == "application_name");
        let name = name.map_or("", |(_, value)| value);
        let mut response = BytesMut::from(AUTHENTICATION_OK);
        response.extend_from_slice(&client.relay.memory().start_pooling(greeting, name));
        place.encode_key(None, &mut response);
        response.extend_from_slice(READY);
        Ok((client, response))
    }

    /// The pool for the next transaction, and whether it is that of a replica.
    fn pool(&self) -> (Arc<Pool<Backend>>, bool) {
        let (startup, pools) = (&self.profile.startup, &self.progress.pools);
        let reads = only_reads(startup)
            && self.lagged.is_none_or(|at| at.elapsed() > LAG_BACKOFF)
            && place_of(&self.shared, &startup.database).is_ok_and(|it| it.reads_at.is_some());
        (Arc::clone(if reads { &pools.replica } else { &pools.primary }), reads)
    }

    async fn open(
        &self,
        reads: bool,
        wait: Duration,
    ) -> Result<(Box<PooledSession<Backend>>, BytesMut), Refused> {
        let startup = self.profile.startup.clone();
        let login = begin_with(&self.shared, startup, Relay::default(), reads, wait);
        let (session, greeting) = Box::pin(login).await?;
        let backend = Backend { server: session, state: ServerState::new(&greeting) };
        Ok((PooledSession::new(backend, &self.profile), greeting))
    }

    /// Waits for a server session and attaches the client's state to it.
    async fn acquire(
        &self,
        pool: &Arc<Pool<Backend>>,
        reads: bool,
    ) -> Result<(Slot<Backend>, Box<PooledSession<Backend>>), Refused> {
        let shared = &self.shared;
        loop {
            let size = shared.pool_size(&self.profile.startup.database).unwrap_or(self.size);
            let granted = pool.request(size, &self.profile, |it| {
                1 + u8::from(self.relay.memory().was_last_on(&it.state))
            });
            let Ok(mut slot) = granted.await else { continue };
            let reused = slot.session.take().and_then(|mut it| {
                // An idle server only sends something when it exits.
                let is_silent = it.session.server.server.read(&mut [0]).now_or_never().is_none();
                (is_silent && it.suits(&self.profile, shared)).then_some(it)
            });
            let opened = match reused {
                Some(server) => Ok(server),
                None => {
                    pool.start_sweeper(shared);
                    self.open(reads, shared.config.limits.primary_wait).await.map(|it| it.0)
                }
            };
            match opened {
                Ok(mut server) => {
                    let has_version =
                        self.progress.catalog.latest().is_some_and(|it| it.version.is_some());
                    self.relay.memory().attach(take(&mut server.session.state), has_version);
                    return Ok((slot, server));
                }
                Err(Refused::ByServer(message)) if super::is_server_full(&message) => {}
                Err(refused) => return Err(refused),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    pub async fn serve(mut self, wire: WireStream, place: Place) {
        let (mut client, mut input) = wire.into_parts();
        let mut shutdown = self.shared.shutdown.subscribe();
        let mut stops =
            rung_postgres::when_woken(async { drop(shutdown.wait_for(|it| *it).await) });
        let mut router = Router::new(&self.shared, &self.profile.startup, None);
        let last_words = loop {
            if input.is_empty() {
                input.reserve(READ_BYTES);
                tokio::select! {
                    read = client.read_buf(&mut input) => if !matches!(read, Ok(1..)) { return },
                    () = &mut stops => break last_words(End::Asked),
                }
            }
            if input.starts_with(b"X") {
                return;
            }
            let served = match router.respond(&mut client, &mut input, &self.relay, &place).await {
                Ok(()) if !input.is_empty() => {
                    self.transaction(&mut client, &mut input, &mut router, &place).await
                }
                served => served,
            };
            if let Err(last_words) = served {
                break last_words;
            }
        };
        close(client, last_words).await;
    }

    /// Serves the client until it needs no session. An error is the connection's last message.
    async fn transaction(
        &mut self,
        client: &mut (impl AsyncRead + AsyncWrite + Unpin),
        input: &mut BytesMut,
        router: &mut Router,
        place: &Place,
    ) -> Result<(), Option<BytesMut>> {
        let (pool, reads) = self.pool();
        // A program that blocks in a prepare may hold all sessions through its other connections.
        if input.starts_with(b"P") && pool.is_exhausted() && self.relay.memory().defer_parse(input)
        {
            return respond(client, input, &[PARSE_COMPLETE, READY].concat()).await;
        }
        let mut canceled = place.cancellation().listen();
        let acquired = tokio::select! {
            biased;
            Ok(()) = canceled.changed() => {
                let message = "canceling statement due to user request";
                Err(Refused::ByNode(SqlError::new(SqlState::QUERY_CANCELED, message)))
            }
            acquired = timeout(WAIT_TIMEOUT, self.acquire(&pool, reads)) => {
                acquired.unwrap_or_else(|_| Err(self.timed_out()))
            }
        };
        let (mut slot, mut server) = match acquired {
            Ok((slot, server)) => (Some(slot), server),
            Err(Refused::ByNode(error)) if is_one_request(input) => {
                return respond(client, input, &failed_request(&error)).await;
            }
            Err(Refused::ByNode(error)) => return Err(Some(fatal(&error))),
            Err(Refused::ByServer(message)) => return Err(Some(message)),
        };
        let (mut _pin, mut grace) = (None, None);
        server.session.state = loop {
            let session = &mut server.session.server;
            swap(&mut session.relay, &mut self.relay);
            let end = Box::pin(super::relay(&self.shared, client, input, session, place)).await;
            swap(&mut session.relay, &mut self.relay);
            self.lagged = session.is_behind.then(Instant::now).or(self.lagged);
            match end {
                End::Idle => {}
                End::Moves => return Ok(()),
                end => return Err(last_words(end)),
            }
            if !self.relay.memory().is_between() {
                router.respond(client, input, &self.relay, place).await?;
                continue;
            }
            let catalog =
                match self.progress.catalog.latest().filter(|it| self.relay.memory().ran_on(it)) {
                    None => {
                        let grace = *grace.get_or_insert_with(|| Instant::now() + CATALOG_GRACE);
                        Box::pin(self.newer_catalog(client, input, &mut slot, grace)).await
                    }
                    known => known,
                };
            let Some(catalog) = catalog else { continue };
            inspect(client, &mut session.server, &self.relay, &catalog).await?;
            let mut memory = self.relay.memory();
            let detached = memory.detach();
            _pin = memory.tie().map(|tie| self.progress.pools.pin(tie));
            drop(memory);
            match detached {
                Some(state) => break state,
                // A pinned session leaves the pool, so that it cannot starve other clients.
                None => slot = None,
            }
        };
        match &mut slot {
            // A cancel request may still be on its way, and would hit the next client.
            _ if canceled.has_changed().unwrap_or(true) => {}
            Some(slot) => slot.session = Some(server),
            None => pool.adopt(&self.shared, server),
        }
        Ok(())
    }

    /// Waits for the catalog that can judge the last transaction. If a request arrives while it
    /// loads, this returns `None`, and the client continues on the same session.
    async fn newer_catalog(
        &self,
        client: &mut (impl AsyncRead + Unpin),
        input: &mut BytesMut,
        slot: &mut Option<Slot<Backend>>,
        grace: Instant,
    ) -> Option<Arc<Catalog>> {
        loop {
            slot.take_if(|_| Instant::now() >= grace);
            let request = async {
                // Otherwise a busy client would always be first, and never give up its session.
                sleep(VERSION_CHECK).await;
                input.reserve(READ_BYTES);
                if input.is_empty() {
                    let _ = client.read_buf(input).await;
                }
            };
            tokio::select! {
                Some(catalog) = self.progress.catalog.current() => return Some(catalog),
                () = request => break,
                () = sleep(CATALOG_GRACE) => {}
            }
        }
        self.relay.memory().tie_until_inspected(Tie::Function);
        None
    }

    fn timed_out(&self) -> Refused {
        self.shared.sessions_refused.fetch_add(1, Ordering::Relaxed);
        let message = format!("no server session became free within {WAIT_TIMEOUT:?}");
        let hint = "look for long transactions in pg_stat_activity, or raise [db] pool_size";
        Refused::ByNode(SqlError::new(SqlState::TOO_MANY_CONNECTIONS, message).hint(hint))
    }
}

/// Reads the state of an idle session from its server, if that may have changed.
pub(super) async fn inspect(
    client: &mut (impl AsyncWrite + Unpin),
    server: &mut Connection,
    relay: &Relay,
    catalog: &Catalog,
) -> Result<(), Option<BytesMut>> {
    match timeout(WAIT_TIMEOUT, inspect_session(server, relay, catalog)).await {
        Ok(Ok(notifications)) if notifications.is_empty() => Ok(()),
        Ok(Ok(notifications)) => respond(client, &mut BytesMut::new(), &notifications).await,
        _ => Err(relay.memory().tie().map(End::Tied).and_then(last_words)),
    }
}

/// Responds to the request in `input` without a server.
pub(super) async fn respond(
    client: &mut (impl AsyncWrite + Unpin),
    input: &mut BytesMut,
    response: &[u8],
) -> Result<(), Option<BytesMut>> {
    input.clear();
    client.write_all(response).await.map_err(|_| None)?;
    client.flush().await.map_err(|_| None)
}
