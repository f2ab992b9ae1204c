//! Admits client connections, so that one app cannot take all connections or file descriptors.
//!
//! The app is unknown when a connection is accepted, so the listener checks only the totals. The
//! first request charges the connection to its app, and later requests for the same app touch no
//! shared state.
//!
//! The kernel assigns the lowest free descriptor, so a socket's number is a lower bound of the
//! open files of the whole process.

use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rung_budget::{Permit, Tenant, min_free};
use tokio::net::TcpStream;

use crate::protocol::error_page::ErrorPage;
use crate::state::client_limit::ClientPermit;
use crate::state::metrics::count;
use crate::state::shared::Shared;
use crate::state::snapshot::App;

/// The lifetime of a connection that is accepted only to be sent a 503.
pub(crate) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Beyond this many such connections, new ones are closed without a response.
const MAX_REFUSING: usize = 1024;

const CLIENT_LIMIT: ErrorPage =
    ErrorPage::new(429, "Too many connections from this address").retry_after(1);

#[derive(Clone, Copy)]
enum Limit {
    Connections,
    OpenFiles,
}

impl Limit {
    /// Counts a refusal and returns its response.
    fn refuse(self, shared: &Shared) -> ErrorPage {
        let (counter, message) = match self {
            Self::Connections => (&shared.totals.refused, "The connection limit is reached"),
            Self::OpenFiles => (&shared.totals.out_of_files, "The open file limit is reached"),
        };
        count(counter);
        ErrorPage::new(503, message).retry_after(1)
    }
}

/// Descriptors that HTTP clients leave for the node's logs and stores.
fn reserved_files(shared: &Shared) -> u64 {
    (shared.config.limits.open_files / 16).min(1024)
}

/// An upper bound of the descriptors that were free when `socket` was opened.
pub(crate) fn free_files(shared: &Shared, socket: &TcpStream) -> u64 {
    shared.config.limits.open_files.saturating_sub(socket.as_raw_fd().unsigned_abs().into())
}

/// Refuses an app that holds more than its share of the descriptors.
pub(crate) fn check_files(shared: &Shared, app: &App, free: u64) -> Result<(), ErrorPage> {
    if free > shared.config.limits.open_files / 2 {
        return Ok(());
    }
    let requests = app.lasting.in_flight.load(Relaxed) as u64;
    let held = shared.app_connections.held_by(app.tenant).max(requests);
    if free < reserved_files(shared) + min_free(held) {
        return Err(Limit::OpenFiles.refuse(shared));
    }
    Ok(())
}

/// Counts a connection of `client`, if the app limits them.
pub(crate) fn client_permit(
    shared: &Shared,
    app: &App,
    client: IpAddr,
) -> Result<Option<ClientPermit>, ErrorPage> {
    let Some(max) = app.connections_per_ip else { return Ok(None) };
    app.lasting.clients.try_take(client, max).map(Some).ok_or_else(|| {
        count(&shared.totals.rate_limited);
        CLIENT_LIMIT
    })
}

/// One client connection's place under the limits. Its HTTP/2 streams share it.
pub(crate) struct ConnectionSlot {
    shared: Arc<Shared>,
    free_files: u64,
    /// The response to every request, if the connection exceeded a total when it was accepted.
    pub refusal: Option<ErrorPage>,
    /// Only the connection's own thread locks this.
    charge: Mutex<Option<Charge>>,
    must_close: AtomicBool,
}

struct Charge {
    tenant: Tenant,
    _app: Permit,
    _client: Option<ClientPermit>,
}

impl ConnectionSlot {
    /// Returns `None` if the connection must be closed without a response.
    pub fn take(shared: &Arc<Shared>, socket: &TcpStream) -> Option<Arc<Self>> {
        let (open, max) =
            (shared.connections.fetch_add(1, Relaxed), shared.config.limits.connections);
        let (free_files, reserved) = (free_files(shared, socket), reserved_files(shared));
        let exceeded = match free_files < reserved {
            true => Some(Limit::OpenFiles),
            false => (open >= max).then_some(Limit::Connections),
        };
        let slot = Arc::new(Self {
            shared: Arc::clone(shared),
            free_files,
            refusal: exceeded.map(|limit| limit.refuse(shared)),
            charge: Mutex::default(),
            must_close: AtomicBool::new(false),
        });
        (open < max + MAX_REFUSING && free_files >= reserved / 2).then_some(slot)
    }

    /// Whether a request was refused, so that the connection should free its place.
    pub fn must_close(&self) -> bool {
        self.must_close.load(Relaxed)
    }

    /// `client` is absent if the peer is a trusted proxy.
    pub fn charge(&self, app: &App, client: Option<IpAddr>) -> Result<(), ErrorPage> {
        let mut charge = self.charge.lock();
        if charge.as_ref().is_none_or(|charge| charge.tenant != app.tenant) {
            let new = self.new_charge(app, client);
            *charge = Some(new.inspect_err(|_| self.must_close.store(true, Relaxed))?);
        }
        Ok(())
    }

    fn new_charge(&self, app: &App, client: Option<IpAddr>) -> Result<Charge, ErrorPage> {
        if let Some(page) = self.refusal {
            return Err(page);
        }
        let shared = &*self.shared;
        let client = client.map_or(Ok(None), |client| client_permit(shared, app, client))?;
        check_files(shared, app, self.free_files)?;
        let permit = shared.app_connections.try_take(app.tenant, 1);
        let permit = permit.map_err(|_| Limit::Connections.refuse(shared))?;
        Ok(Charge { tenant: app.tenant, _app: permit, _client: client })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.shared.connections.fetch_sub(1, Relaxed);
    }
}
