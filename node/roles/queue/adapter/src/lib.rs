//! The role `queue` on a node: the brokers of the stores here, the AMQP port for the apps of
//! this node, and what `ctl` asks of queues. The stores themselves are in the care of
//! `rung_storage`.

mod admin;
mod broker_set;
mod brokers;
mod metrics;
mod port;
mod requests;
mod tell;
mod url;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_amqp::Server;
use rung_api::{Finding, Severity};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::STREAM_QUEUE;
use rung_host::machine::limits::{Usage, store_usage};
use rung_host::{Host, NodeRole, Port, PortSpec, finding};
use rung_proto::{Failure, Role};
use rung_runtime::ChildSpec;
use rung_storage::Storage;

use crate::brokers::Brokers;

const AMQP_PORT: PortSpec = PortSpec::loopback(5672);

/// A peer opened a stream to a broker, and there is no server here.
const CODE_NOT_SERVED: u32 = 1;

/// The queues of a node.
pub struct QueueRole {
    host: Arc<Host>,
    storage: Storage,
    brokers: Brokers,
    port: Port<Server>,
}

impl QueueRole {
    /// # Errors
    /// When there is one already, or it gets no thread.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Arc<Self>, Failure> {
        let role = Arc::new(Self {
            host: Arc::clone(host),
            storage: storage.clone(),
            brokers: Brokers::new(host.limits.data_threads)?,
            port: Port::new(Role::Queue),
        });
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_QUEUE, move |peer, header, mut stream| {
            match here.port.server() {
                Some(server) => server.serve_stream(peer, header, stream),
                None => stream.abort(CODE_NOT_SERVED),
            }
        })?;
        host.offers.client_ports.register(&role.port, AMQP_PORT.address(&host.settings));
        host.bindings.provide(Role::Queue, move |process| {
            let Some((password, amqp)) = process.password.zip(process.address) else {
                return Vec::new();
            };
            vec![("QUEUE_URL", url::of_process(process.app, process.instance, password, amqp))]
        });
        let here = Arc::downgrade(&role);
        host.offers.on_stop_deliveries(move |process| {
            if let Some(server) = here.upgrade().and_then(|role| role.port.server()) {
                server.hold(process);
            }
        });
        Ok(role)
    }
}

impl NodeRole for QueueRole {
    fn role(&self) -> Role {
        Role::Queue
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let brokers = broker_set::spec(Arc::clone(&self));
        vec![brokers.role(Role::Queue), port::spec(self).role(Role::Queue)]
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(self, request))
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![AMQP_PORT.address(&self.host.settings)]
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.findings()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        let mut findings = rung_storage::findings::stores(StoreKind::Queue, state, view);
        for (app, why) in self.brokers.blocked() {
            let what = format!("nothing can be published to the queues of {app}: {why}");
            let next = "free space on that disk, or let workers catch up";
            let store = StoreKind::Queue.name_for(&app);
            findings.push(finding(Severity::Problem, "queues", what, next).of_store(&store));
        }
        findings
    }

    fn limits(&self) -> Vec<Usage> {
        let Some(server) = self.port.server() else { return Vec::new() };
        let refused = server.counters().connections_refused;
        let max = port::max_connections(&self.host.limits);
        vec![store_usage("queue-connections", server.connections(), max, refused)]
    }

    fn metrics(&self, out: &mut String) {
        if let Some(server) = self.port.server() {
            metrics::clients(&server, out);
        }
        metrics::queues(&self.brokers, &self.host, out);
    }
}
