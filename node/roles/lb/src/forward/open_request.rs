//! Follows a request from the moment it is sent until its response head, and decides its outcome
//! if the client does not wait for that.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::state::instance::InFlight;
use crate::state::overload::admission::MIN_PATIENCE_MS;
use crate::state::overload::slots::Slot;
use crate::state::overload::window::{Entry, RouteKey};
use crate::state::shared::Shared;
use crate::state::snapshot::App;
use crate::state::upstream::link::Link;
use crate::state::upstream::{Connection, half_close};

/// A request hangs once it has taken this long, and ten times as long as usual.
const HANG: Duration = Duration::from_secs(4);
/// Bounds the wait for an instance to notice that a client has left.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct OpenRequest<'a> {
    /// Borrowed while the client waits, because all threads share the reference count.
    app: Cow<'a, Arc<App>>,
    entry: Entry,
    slot: Option<Slot>,
    /// The time of an upload depends on the client, so the window ignores it.
    is_measured: bool,
}

impl<'a> OpenRequest<'a> {
    pub fn new(
        app: &'a Arc<App>,
        route: RouteKey,
        mut slot: Option<Slot>,
        is_measured: bool,
        sent_at: Instant,
    ) -> Self {
        let granted = slot.as_mut().filter(|_| is_measured).and_then(|it| it.grant.entry.take());
        let sent_ms = app.lasting.queue.ms(sent_at);
        let entry = granted.unwrap_or(Entry { sent_ms, number: 0, route });
        Self { app: Cow::Borrowed(app), entry, slot, is_measured }
    }

    /// Called periodically while it waits. Returns whether it hangs.
    pub fn wait(&mut self, waited: Duration) -> bool {
        if !self.is_measured || (self.entry.number != 0 && waited < HANG) {
            return false;
        }
        let usual = self.app.lasting.queue.edit(|admission, _| {
            if self.entry.number == 0 {
                self.entry = admission.window.enter(self.entry.route, self.entry.sent_ms);
            }
            admission.window.usual(self.entry.route)
        });
        usual.is_some_and(|usual| waited >= HANG.max(usual * 10))
    }

    /// Reports that the client has left. Returns whether it did so because the request was late.
    pub fn leave(&self, client: IpAddr, waited: Duration) -> bool {
        let is_patient = waited >= Duration::from_millis(MIN_PATIENCE_MS);
        let queue = &self.app.lasting.queue;
        self.is_measured
            && is_patient
            && queue.edit(|admission, now_ms| admission.left_in_flight(client, self.entry, now_ms))
    }

    pub fn respond(mut self, is_served: bool, now: Instant) {
        let queue = &self.app.lasting.queue;
        if let Some(slot) = &self.slot {
            slot.set_answered();
        }
        if self.is_measured && (self.entry.number != 0 || queue.takes_sample(now)) {
            queue.edit(|admission, now_ms| admission.respond(self.entry, is_served, now_ms));
            self.entry.number = 0;
            queue.dispatch_all(&self.app);
        }
    }

    /// Closes the connection of a canceled request.
    pub fn cancel(mut self, connection: Box<Connection>) {
        if let Some(slot) = self.slot.take() {
            slot.abandon(connection);
        }
    }

    /// Waits for the response to an abandoned request, because the instance is still working on it.
    pub fn outlive_client(
        mut self,
        shared: &Arc<Shared>,
        at: InFlight,
        mut connection: Box<Connection>,
        until: Instant,
    ) {
        let shared = Arc::clone(shared);
        let request = OpenRequest {
            app: Cow::Owned(Arc::clone(&*self.app)),
            entry: self.entry,
            slot: self.slot.take(),
            is_measured: self.is_measured,
        };
        // The task now owns the entry in the window.
        self.entry.number = 0;
        tokio::spawn(async move {
            while Instant::now() < until {
                match timeout(Duration::from_secs(1), connection.stream.read(&mut [0; 1])).await {
                    Ok(Ok(1)) => {
                        shared.report_response(&at.instance, Instant::now());
                        return request.respond(false, Instant::now());
                    }
                    Ok(_) => return,
                    Err(_) => shared.report_waiting(&at.instance),
                }
            }
        });
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        if self.entry.number != 0 {
            self.app.lasting.queue.edit(|admission, _| admission.window.remove(self.entry));
        }
    }
}

impl Slot {
    /// Closes the connection of a request whose client has left. A congested instance may still
    /// work on the request, so the slot stays taken until it responds or closes.
    fn abandon(self, mut connection: Box<Connection>) {
        if self.instance.slots.is_congested() && matches!(connection.stream, Link::Http1(_)) {
            tokio::spawn(async move {
                let _ = timeout(ABANDON_TIMEOUT, half_close(&mut connection)).await;
                drop(self);
            });
        }
    }
}
