//! The sockets through which a server reaches the primaries of its database's shards.
//!
//! Only the servers' system user can open them, and they admit only this database and its two
//! roles. A session never moves to another server: Citus reconnects and recovers.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::{FIRST_PORT, Login, QuorumBarrier, guard};
use crate::failover::lease::Lease;
use crate::server::cluster::Connection;
use crate::server::home::Home;
use crate::server::socket::ServerSocket;
use crate::server::when_woken::when_woken;
use crate::server::wire::{
    CANCEL, CancelKey, HEADER, MAX_READ, PROTOCOL, Startup, UNSURE, header, put,
};
use crate::{Problem, SUPERUSER};

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// PostgreSQL's own limit.
const MAX_STARTUP_BYTES: usize = 10_000;
const BUFFER_BYTES: usize = 16 << 10;
/// The coordinator enforces a client's timeouts. On a shard they would abort moves.
const FORCED_SETTINGS: [(&str, &str); 4] = [
    // A commit without a majority is recognized by its warning.
    ("client_min_messages", "notice"),
    ("synchronous_commit", "on"),
    ("statement_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
];

/// Precedes a prepare, because a propagated `SET` or a function can override [`FORCED_SETTINGS`].
const RESET: &[u8] = b"RESET synchronous_commit; RESET client_min_messages; ";
const RESET_RESPONSE: &[u8] = b"C\0\0\0\x0aRESET\0C\0\0\0\x0aRESET\0";

/// The state that both directions of a connection share.
#[derive(Default)]
struct Status {
    /// See [`Responses`]. A request clears both.
    is_idle: AtomicBool,
    is_ready: AtomicBool,
    /// The next response starts with [`RESET_RESPONSE`], which Citus does not expect.
    has_reset: AtomicBool,
}

/// A connection to a shard's primary.
pub struct Route {
    pub server: Connection,
    /// The primary's lease, if it is on this node. Another node checks its own.
    pub lease: Option<Arc<Lease>>,
    /// Resolves when the primary begins to step down.
    pub draining: BoxFuture<'static, ()>,
    /// Resolves when it can no longer commit.
    pub lost: BoxFuture<'static, ()>,
}

/// What an endpoint needs from its node.
pub trait Router: Send + Sync + 'static {
    /// Connects to a shard's primary, and waits a limited time for one.
    fn connect(&self, shard: u32, login: Login) -> BoxFuture<'_, io::Result<Route>>;

    /// Whether the endpoint's own server is a serving primary with a lease.
    fn is_primary(&self) -> bool;
}

/// The way from one replica to one shard.
#[derive(Clone)]
pub struct Endpoint {
    pub home: Home,
    pub database: String,
    pub shard: u32,
    pub router: Arc<dyn Router>,
    /// Shared by the endpoints of the replica.
    pub barrier: Arc<QuorumBarrier>,
}

impl Endpoint {
    /// Binds the socket.
    ///
    /// # Errors
    /// When the replica's directory does not exist yet.
    pub fn listen(&self) -> Result<UnixListener, Problem> {
        self.home.listen_as(&format!(".s.PGSQL.{}", FIRST_PORT + self.shard))
    }

    /// Serves one connection.
    ///
    /// # Errors
    /// When it is refused, or closed for a reason other than its client.
    pub async fn serve(self, client: UnixStream) -> io::Result<()> {
        let is_trusted = guard::is_trusted(&client);
        let mut client = ServerSocket::new(client)?;
        let packet = timeout(TIMEOUT, read_startup(&mut client)).await??;
        if let Some(key) = packet.strip_prefix(&CANCEL.to_be_bytes()).and_then(CancelKey::decode) {
            return timeout(TIMEOUT, self.cancel(key)).await?;
        }
        match self.open(&packet).await {
            Ok((route, login, first)) => {
                self.relay(client, route, (login, is_trusted), first).await
            }
            Err(error) => {
                let mut message = BytesMut::new();
                let fields = format!("SFATAL\0C08004\0Mshard {}: {error}\0\0", self.shard);
                put(&mut message, b'E', fields.as_bytes());
                client.write_all(&message).await.and(Err(error))
            }
        }
    }

    /// Returns with the first byte of the response. Another node refuses a stream only after it was
    /// opened, for example while its lease has lapsed.
    async fn open(&self, packet: &[u8]) -> io::Result<(Route, Login, u8)> {
        let (startup, login) = admit(packet, &self.database).ok_or(ErrorKind::PermissionDenied)?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut route = self.router.connect(self.shard, login).await?;
            let Route { server, lost, .. } = &mut route;
            let exchange = async {
                server.write_all(&startup.encode()).await?;
                server.flush().await?;
                server.read_u8().await
            };
            let response = tokio::select! {
                response = timeout(TIMEOUT, exchange) => response?,
                () = lost => Err(ErrorKind::ConnectionAborted.into()),
            };
            if response.is_ok() || Instant::now() > deadline {
                return Ok((route, login, response?));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn cancel(&self, key: CancelKey) -> io::Result<()> {
        let monitor = self.router.connect(self.shard, Login::Superuser).await?.server;
        if crate::server::cancel::may_cancel(monitor, None, key).await.map_err(io::Error::other)? {
            let mut server = self.router.connect(self.shard, Login::App).await?.server;
            crate::server::cancel::cancel(&mut server, key).await?;
        }
        Ok(())
    }

    async fn relay(
        &self,
        client: ServerSocket,
        route: Route,
        (login, is_trusted): (Login, bool),
        first: u8,
    ) -> io::Result<()> {
        let Route { server, lease, draining, lost } = route;
        let ((mut from_client, to_client), (from_server, mut to_server)) =
            (split(client), split(server));
        let from_server = AsyncReadExt::chain(io::Cursor::new([first]), from_server);
        let status = Status::default();
        let requests = async {
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
            let mut partial = BytesMut::new();
            while from_client.read_buf(&mut buffer).await? > 0 {
                if login == Login::Superuser && !is_trusted {
                    guard::filter(&mut partial, &mut buffer).or(Err(ErrorKind::InvalidData))?;
                }
                status.is_idle.store(false, Ordering::Relaxed);
                if status.is_ready.swap(false, Ordering::Relaxed) {
                    status.has_reset.store(insert_reset(&mut buffer), Ordering::Relaxed);
                }
                // After an asynchronous or canceled commit, a failover could still lose the decision.
                // Citus writes this short query at once, on an idle connection.
                if memchr::memmem::find(&buffer, b"COMMIT PREPARED ").is_some() {
                    self.barrier.wait(&self.home).await.map_err(io::Error::other)?;
                }
                if let Some(lease) = &lease {
                    lease.held().await;
                }
                // A server that is starting, stopping or cut off may act on commits that no majority
                // has, or roll back the prepared transactions of its successor.
                if !self.router.is_primary() {
                    // With a new session, because an open one briefly outlives a killed server.
                    QuorumBarrier::default().wait(&self.home).await.map_err(io::Error::other)?;
                }
                to_server.write_all_buf(&mut buffer).await?;
                to_server.flush().await?;
                buffer.reserve(BUFFER_BYTES);
            }
            to_server.shutdown().await
        };
        // Citus replaces a closed idle connection without an error for its client.
        let draining: BoxFuture<'_, ()> = match login {
            Login::App => draining,
            Login::Superuser => Box::pin(std::future::pending()),
        };
        tokio::select! {
            biased;
            ended = requests => ended,
            ended = forward_responses(from_server, to_client, &status, draining) => ended,
            () = when_woken(lost) => Err(ErrorKind::ConnectionAborted.into()),
        }
    }
}

async fn read_startup(client: &mut ServerSocket) -> io::Result<Vec<u8>> {
    let length = (client.read_u32().await? as usize).checked_sub(4);
    let mut packet =
        vec![0; length.filter(|it| *it <= MAX_STARTUP_BYTES).ok_or(ErrorKind::InvalidData)?];
    client.read_exact(&mut packet).await?;
    Ok(packet)
}

/// Parses a startup packet, and checks its role and database.
fn admit(packet: &[u8], database: &str) -> Option<(Startup, Login)> {
    let text = std::str::from_utf8(packet.strip_prefix(&PROTOCOL.to_be_bytes())?).ok()?;
    let (mut fields, mut startup) = (text.split('\0'), Startup::default());
    while let Some(name) = fields.next().filter(|name| !name.is_empty()) {
        let value = fields.next()?.to_owned();
        match name {
            "user" => startup.user = value,
            "database" => startup.database = value,
            _ => startup.settings.push((name.to_owned(), value)),
        }
    }
    startup
        .settings
        .extend(FORCED_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let login = match startup.user.as_str() {
        SUPERUSER => Login::Superuser,
        user if user == database => Login::App,
        _ => return None,
    };
    (startup.database == database).then_some((startup, login))
}

/// Inserts [`RESET`] if `request` is a query that prepares a transaction, and returns whether it did.
fn insert_reset(request: &mut BytesMut) -> bool {
    let Ok(Some((b'Q', length))) = header(request) else { return false };
    let query = &request[HEADER..];
    if query.len() != length || !query.starts_with(b"PREPARE TRANSACTION ") {
        return false;
    }
    let query = [RESET, query].concat();
    request.clear();
    put(request, b'Q', &query);
    true
}

async fn forward_responses(
    mut server: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    status: &Status,
    mut draining: BoxFuture<'_, ()>,
) -> io::Result<()> {
    let (mut responses, mut buffer, mut is_draining) =
        (Responses::default(), BytesMut::new(), false);
    while !(is_draining && status.is_idle.load(Ordering::Relaxed)) {
        buffer.reserve(BUFFER_BYTES);
        tokio::select! {
            () = &mut draining, if !is_draining => is_draining = true,
            read = server.read_buf(&mut buffer) => {
                if read? == 0 {
                    break;
                }
                if status.has_reset.load(Ordering::Relaxed) && RESET_RESPONSE.starts_with(&buffer) {
                    continue;
                }
                let has_reset = status.has_reset.swap(false, Ordering::Relaxed);
                if has_reset && buffer.starts_with(RESET_RESPONSE) {
                    buffer.advance(RESET_RESPONSE.len());
                }
                let length = responses.scan(&buffer).ok_or(ErrorKind::ConnectionAborted)?;
                status.is_idle.store(responses.is_idle, Ordering::Relaxed);
                status.is_ready.store(responses.is_ready, Ordering::Relaxed);
                client.write_all(&buffer[..length]).await?;
                buffer.advance(length);
            }
        }
    }
    Ok(())
}

/// Follows the messages of a server.
#[derive(Default)]
struct Responses {
    /// Bytes of the current message that have not been scanned.
    missing: usize,
    has_prepared: bool,
    /// Whether no transaction is open, or between its two phases.
    is_idle: bool,
    /// Whether the last message was ReadyForQuery.
    is_ready: bool,
}

impl Responses {
    /// Returns how many bytes can be forwarded. Returns `None` for a malformed message, and for a
    /// commit or prepare that stopped waiting for the majority, which Citus would count as done.
    fn scan(&mut self, input: &[u8]) -> Option<usize> {
        let mut scanned = 0;
        loop {
            let skipped = self.missing.min(input.len() - scanned);
            (self.missing, scanned) = (self.missing - skipped, scanned + skipped);
            let rest = &input[scanned..];
            let Some((kind, length)) = header(rest).ok()? else { return Some(scanned) };
            let needed = if b"CNZ".contains(&kind) && length <= MAX_READ { length } else { 0 };
            let Some(body) = rest.get(HEADER..HEADER + needed) else { return Some(scanned) };
            match kind {
                b'N' if memchr::memmem::find(body, UNSURE).is_some() => return None,
                b'C' => self.has_prepared = body.starts_with(b"PREPARE TRANSACTION"),
                _ => {}
            }
            self.is_idle = kind == b'Z' && body == b"I" && !self.has_prepared;
            self.is_ready = kind == b'Z';
            self.missing = HEADER + length;
        }
    }
}

/// Runs the parsers for the fuzzer.
pub fn parse_any(bytes: &[u8]) {
    let _ = admit(bytes, "shop");
    insert_reset(&mut BytesMut::from(bytes));
    let _ = guard::filter(&mut BytesMut::new(), &mut BytesMut::from(bytes));
    assert!(Responses::default().scan(bytes).is_none_or(|length| length <= bytes.len()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prepare_without_a_majority_is_never_acknowledged() {
        let (mut unsure, mut done) = (BytesMut::new(), BytesMut::new());
        put(&mut unsure, b'N', &[&b"SWARNING\0"[..], UNSURE, b"\0"].concat());
        put(&mut done, b'C', b"PREPARE TRANSACTION\0");
        put(&mut done, b'Z', b"I");
        let all = [&unsure[..], &done[..]].concat();
        for end in 0..=all.len() {
            assert_eq!(Responses::default().scan(&all[..end]), (end < unsure.len()).then_some(0));
        }
        let mut responses = Responses::default();
        assert_eq!((responses.scan(&done), responses.is_idle), (Some(done.len()), false));
        put(&mut done, b'C', b"COMMIT PREPARED\0");
        put(&mut done, b'Z', b"I");
        assert_eq!((responses.scan(&done), responses.is_idle), (Some(done.len()), true));
    }
}
