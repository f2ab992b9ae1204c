//! Threads that own data connections: those of the roles, and the mesh's own.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::steering::data_socket;
use crate::endpoint;
use crate::link::CloseCode;
use crate::mesh::Inner;

/// The time for sending the packets that close a thread's connections.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(5);
/// As for the threads of roles, whose short requests run where they arrive.
const STACK_BYTES: usize = 8 << 20;

struct DataThread {
    index: usize,
    runtime: Handle,
    /// One for each mesh. Only tests have several.
    endpoints: Vec<(Weak<Inner>, quinn::Endpoint)>,
}

thread_local! {
    static CURRENT: RefCell<Option<DataThread>> = const { RefCell::new(None) };
}

/// Runs the main future of a single-threaded runtime. This thread then drives the data streams that
/// it opens, so they wake no other thread, and they end with `work`.
///
/// Number the threads of a pool consecutively: `index` selects the thread of the peer.
pub async fn run_data_thread<T>(index: usize, work: impl Future<Output = T>) -> T {
    CURRENT.set(Some(DataThread { index, runtime: Handle::current(), endpoints: Vec::new() }));
    let result = work.await;
    for (_, endpoint) in CURRENT.take().into_iter().flat_map(|thread| thread.endpoints) {
        endpoint.close((CloseCode::Done as u32).into(), b"the role has stopped");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
    }
    result
}

/// Whether this thread drives its own data connections, unlike the core runtime.
pub fn is_data_thread() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

/// The runtime of this thread, if it is a data thread.
pub(super) fn current_runtime() -> Option<Handle> {
    CURRENT.with_borrow(|thread| Some(thread.as_ref()?.runtime.clone()))
}

/// The endpoint from which this thread dials, and the slot that it requests.
///
/// All connections of a socket use one slot, because receive offload merges the packets of a pair
/// of addresses before they are steered.
pub(super) fn dialer(mesh: &Arc<Inner>) -> io::Result<(quinn::Endpoint, u16)> {
    CURRENT.with_borrow_mut(|thread| {
        let thread = thread.as_mut().ok_or_else(|| io::Error::other("the role has stopped"))?;
        let slot = u16::from(mesh.me.node.0 as u8).wrapping_add(thread.index as u16);
        let owner = Arc::downgrade(mesh);
        if let Some((_, endpoint)) = thread.endpoints.iter().find(|(it, _)| it.ptr_eq(&owner)) {
            return Ok((endpoint.clone(), slot));
        }
        let mut address: SocketAddr = mesh.local_addr;
        address.set_port(0);
        // With the node's key, this socket would reveal the reset tokens of the other sockets.
        let settings = endpoint::endpoint_config(&rand::random::<[u8; 32]>());
        let socket = data_socket(address, false)?;
        let endpoint = endpoint::on_socket(socket, settings, None, &mesh.shapes)?;
        thread.endpoints.push((owner, endpoint.clone()));
        Ok((endpoint, slot))
    })
}

/// The mesh's own threads. They serve incoming data connections, and dial for callers that are not
/// on a data thread. Dropping this stops them.
pub(crate) struct Threads {
    stop: watch::Sender<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Threads {
    pub fn start(count: u16) -> io::Result<(Self, Vec<Handle>)> {
        let mut started = Self { stop: watch::Sender::new(()), threads: Vec::new() };
        let mut runtimes = Vec::new();
        for index in 0..usize::from(count) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtimes.push(runtime.handle().clone());
            let mut stop = started.stop.subscribe();
            let thread = std::thread::Builder::new().name(format!("rung-mesh-{index}"));
            started.threads.push(thread.stack_size(STACK_BYTES).spawn(move || {
                let _ = runtime.block_on(run_data_thread(index, stop.changed()));
                runtime.shutdown_background();
            })?);
        }
        Ok((started, runtimes))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.send_replace(());
        for thread in self.threads.drain(..) {
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}
