//! The loopback ports through which apps and `ctl` reach the stores.
//!
//! Clients send their passwords there, so an address is returned only while this node holds it. A
//! process that starts while a port is closed gets the address of a standby relay instead, which
//! closes connections until the port is open, and then forwards them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rung_net::{Listener, PoolConfig, Service, WorkerPool};
use rung_proto::{Code, Failure, Role};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::machine::port::{Port, PortState};

/// How long a server may take to open its port after the first store of its kind was created.
const START_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RELAYED_CONNECTIONS: usize = 10_000;

/// The client ports of a node, by role.
#[derive(Default)]
pub struct ClientPorts {
    ports: Mutex<BTreeMap<Role, Arc<ClientPort>>>,
    /// A relay runs until the node stops, so no other program can take its address.
    relays: Mutex<BTreeMap<Role, (SocketAddr, WorkerPool)>>,
}

struct ClientPort {
    address: SocketAddr,
    state: watch::Receiver<PortState>,
}

impl ClientPort {
    fn held(&self) -> Option<SocketAddr> {
        self.state.borrow().is_open.then_some(self.address)
    }
}

impl ClientPorts {
    /// Registers the address on which the server of `port` listens while it runs.
    pub fn register<S>(&self, port: &Port<S>, address: SocketAddr) {
        let state = port.state.subscribe();
        self.ports.lock().insert(port.role, Arc::new(ClientPort { address, state }));
    }

    /// The address of a role, if this node holds it now.
    pub fn held(&self, role: Role) -> Option<SocketAddr> {
        self.get(role)?.held()
    }

    /// Signaled when the port of a role opens, closes or changes its owner.
    pub fn watch(&self, role: Role) -> Option<watch::Receiver<PortState>> {
        Some(self.get(role)?.state.clone())
    }

    /// Like [`Self::held`], but waits for a server that is starting.
    ///
    /// # Errors
    /// When the port is closed. The error names its owner.
    pub async fn address(&self, role: Role) -> Result<SocketAddr, Failure> {
        let what = format!("the {role} port of this node is closed");
        if let Some(mut state) = self.watch(role) {
            let settled = state.wait_for(|it| it.is_open || it.problem().is_some());
            let _ = tokio::time::timeout(START_TIMEOUT, settled).await;
            let problem = state.borrow().problem();
            if let Some(why) = problem {
                let next = "stop the program that listens there, or use another node";
                return Err(Failure::new(Code::PortTaken, what).because(why).next(next));
            }
        }
        self.held(role).ok_or_else(|| Failure::new(Code::Unreachable, what).next("`ctl doctor`"))
    }

    /// The address for a process that starts now: that of the role, or else of its standby relay.
    pub(crate) fn for_process(&self, role: Role) -> Result<Option<SocketAddr>, Failure> {
        let Some(port) = self.get(role) else { return Ok(None) };
        let address = port.held().map_or_else(|| self.relay(role, &port), Ok);
        address.map(Some).map_err(|error| {
            Failure::new(Code::Internal, format!("cannot start a relay for {role}")).because(error)
        })
    }

    #[tracing::instrument(skip(self, port), err(level = "warn"))]
    fn relay(&self, role: Role, port: &Arc<ClientPort>) -> io::Result<SocketAddr> {
        let mut relays = self.relays.lock();
        if let Some((address, _)) = relays.get(&role) {
            return Ok(*address);
        }
        let listener = Listener::bind(SocketAddr::new(port.address.ip(), 0))?;
        let address = listener.address();
        let pool =
            WorkerPool::start(PoolConfig { role: "standby", threads: 1, max_blocking_threads: 1 })?;
        pool.accept(listener, Relay(Arc::clone(port)));
        relays.insert(role, (address, pool));
        tracing::info!(%address, "new processes use a standby relay while the port is closed");
        Ok(address)
    }

    fn get(&self, role: Role) -> Option<Arc<ClientPort>> {
        self.ports.lock().get(&role).cloned()
    }
}

struct Relay(Arc<ClientPort>);

impl Service for Relay {
    type Permit = ();

    async fn admit(&self, load: usize) -> Option<()> {
        (load < MAX_RELAYED_CONNECTIONS).then_some(())
    }

    async fn serve(&self, mut client: TcpStream, (): ()) {
        let Some(address) = self.0.held() else { return };
        let Ok(mut server) = TcpStream::connect(address).await else { return };
        // Both ends notice a broken connection, and the server enforces the timeouts.
        let _ = server.set_nodelay(true);
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    }
}
