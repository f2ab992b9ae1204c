//! The actor that owns the name server and keeps its zones current.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_dns::{DnsError, DnsServer};
use rung_host::PORT_POLL_INTERVAL;
use rung_proto::{NodeId, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};
use tokio::task::AbortHandle;

use crate::{DnsRole, notify, starting, transfers, zones};

enum DnsMessage {
    /// The control state, the membership, the geolocation map or a TSIG secret has changed.
    InputChanged,
    /// A node has published its soft state, which rarely changes the zones.
    SoftStateChanged,
    /// Only while an additional address is closed.
    PollClosed,
    /// A thread of the server has exited, for this reason.
    Failed(String),
}

struct NameServer {
    role: Arc<DnsRole>,
    /// Holds the server while it waits for a failure.
    failure: Option<AbortHandle>,
    /// The load balancers that the served zones omit because they do not listen.
    closed: BTreeSet<(Role, NodeId)>,
}

pub fn spec(role: Arc<DnsRole>) -> ChildSpec {
    ChildSpec::actor("dns", move |cx| {
        cx.watch(role.host.control.watch_state(), || DnsMessage::InputChanged);
        cx.watch(role.geo.subscribe(), || DnsMessage::InputChanged);
        cx.watch(role.secrets.subscribe(), || DnsMessage::InputChanged);
        cx.watch(role.host.membership.watch(), || DnsMessage::InputChanged);
        cx.watch(role.host.soft.watch_mine(), || DnsMessage::SoftStateChanged);
        cx.watch(role.host.soft.watch_others(), || DnsMessage::SoftStateChanged);
        NameServer { role: Arc::clone(&role), failure: None, closed: BTreeSet::new() }
    })
}

impl Actor for NameServer {
    type Message = DnsMessage;

    async fn started(&mut self, cx: &Context<DnsMessage>) -> TaskResult {
        let started = DnsServer::start(self.role.config());
        if let Err(DnsError::Listen { address, source }) = &started {
            self.role.port.report_closed(*address, source.to_string()).await;
        }
        let server = Arc::new(started?);
        self.role.port.keep(Some(Arc::clone(&server)));
        self.update_zones();
        for (address, error) in server.closed() {
            self.role.port.report_closed(*address, error.to_string()).await;
        }
        if !server.closed().is_empty() {
            cx.every(PORT_POLL_INTERVAL, || DnsMessage::PollClosed);
        }
        self.failure = Some(cx.pipe(async move { DnsMessage::Failed(server.failed().await) }));
        self.role.host.soft.set_serving(Role::Dns, true);
        Ok(())
    }

    async fn handle(&mut self, message: DnsMessage, cx: &Context<DnsMessage>) -> TaskResult {
        match message {
            DnsMessage::InputChanged => self.update_zones(),
            DnsMessage::SoftStateChanged => {
                let host = &self.role.host;
                if starting::closed_balancers(host, &host.control.state()) != self.closed {
                    self.update_zones();
                }
            }
            DnsMessage::PollClosed => {
                if self.role.port.is_released().await {
                    // The supervisor starts it again, with that port.
                    cx.finish();
                }
            }
            DnsMessage::Failed(reason) => return Err(reason.into()),
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<DnsMessage>) {
        self.failure.iter().for_each(AbortHandle::abort);
        if let Some(server) = self.role.port.take().await {
            server.stop().await;
        }
    }
}

impl NameServer {
    fn update_zones(&mut self) {
        let (host, Some(server)) = (&self.role.host, self.role.port.server()) else { return };
        let state = host.control.state();
        let mut zones = zones::zones(host.id, &state, &host.membership.view());
        self.closed = starting::closed_balancers(host, &state);
        starting::omit(&mut zones, &self.closed, &state);
        zones.locations.geo.clone_from(&self.role.geo.borrow().map);
        transfers::add_to(&mut zones, host.id, &state, &self.role.secrets.borrow());
        let recipients = notify::recipients(host.id, &state, &zones.transfers);
        if let Err(error) = server.update(zones) {
            tracing::warn!(%error, "cannot update the zones; still serving the previous ones");
            return;
        }
        if *self.role.recipients.borrow() != recipients {
            self.role.recipients.send_replace(recipients);
        }
        if let Some(last) = state.proofs.values().map(|proof| proof.index).max() {
            host.soft.update(|mine| mine.proves_names = last);
        }
    }
}

/// Also runs when the actor is killed.
impl Drop for NameServer {
    fn drop(&mut self) {
        self.role.port.withdraw();
        self.role.host.soft.set_serving(Role::Dns, false);
    }
}
