//! The door through which a copy gets its primary's log, and nothing else reaches it.
//!
//! A copy that has promised itself to a new primary confirms nothing more to the old one:
//! its gate is closed. Whoever comes then is let in and waits. PostgreSQL asks for more only
//! when it has replayed all that it has, so somebody who waits says that the copy stands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rung_proto::NodeId;
use rung_runtime::Task;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf};
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::failover::feedback;
use crate::server::cluster::Cluster;
use crate::server::socket::ServerSocket;

/// How soon a primary that cannot be reached is tried again.
const AGAIN: Duration = Duration::from_millis(50);
/// Opening a connection to a primary takes no longer.
const OPEN: Duration = Duration::from_secs(3);
/// How long a copy may take to write down what it has received when the gate closes.
const DRAIN: Duration = Duration::from_secs(5);
/// What somebody says before he is let through is shorter, in bytes.
const MAX_FIRST: usize = 16 * 1024;
const WAL_BUFFER_BYTES: usize = 64 << 10;

/// Whose log comes through.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Way {
    term: u64,
    node: NodeId,
}

#[derive(Clone, Copy, Default, Debug)]
struct State {
    way: Option<Way>,
    /// Connections that have been let through and have not ended at both sides.
    through: usize,
    waiting: usize,
    withholds_confirmations: bool,
}

/// The gate of one copy. It closes for good when it is dropped.
#[derive(Debug)]
pub struct Gate {
    state: watch::Sender<State>,
    _accepts: Task<()>,
}

impl Gate {
    pub fn new(listener: UnixListener, cluster: Arc<dyn Cluster>) -> Self {
        let state = watch::Sender::new(State::default());
        let accepts = rung_runtime::spawn(accept(listener, state.clone(), cluster));
        Self { state, _accepts: accepts }
    }

    /// From now on the log of that node's term comes through.
    pub fn open(&self, term: u64, node: NodeId) {
        self.state.send_if_modified(|state| {
            let way = Some(Way { term, node });
            std::mem::replace(&mut state.way, way) != way
        });
    }

    /// While this is false, new connections receive WAL but do not report its arrival.
    pub fn allow_confirmations(&self, allowed: bool) {
        self.state.send_modify(|state| state.withholds_confirmations = !allowed);
    }

    pub fn is_open(&self, term: u64) -> bool {
        self.state.borrow().way.is_some_and(|way| way.term == term)
    }

    /// Nothing comes through any more when this returns, and what had come is on the disk.
    pub async fn close(&self) {
        self.state.send_modify(|state| state.way = None);
        let _ = self.state.subscribe().wait_for(|state| state.through == 0).await;
    }

    /// Returns when the copy has replayed everything that it has.
    pub async fn asked(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.waiting > 0).await;
    }
}

/// Somebody at the gate, on one side of it or the other.
struct Caller<'a> {
    state: &'a watch::Sender<State>,
    is_through: bool,
}

impl<'a> Caller<'a> {
    fn new(state: &'a watch::Sender<State>) -> Self {
        state.send_modify(|state| state.waiting += 1);
        Self { state, is_through: false }
    }

    /// Lets him through if the way is still the same.
    fn pass(&mut self, way: Way) -> bool {
        self.is_through = self.state.send_if_modified(|state| {
            let may = state.way == Some(way);
            if may {
                (state.waiting, state.through) = (state.waiting - 1, state.through + 1);
            }
            may
        });
        self.is_through
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let is_through = self.is_through;
        self.state.send_modify(|state| match is_through {
            true => state.through -= 1,
            false => state.waiting -= 1,
        });
    }
}

async fn accept(listener: UnixListener, state: watch::Sender<State>, cluster: Arc<dyn Cluster>) {
    // They end with this task.
    let mut callers = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let (state, cluster) = (state.clone(), Arc::clone(&cluster));
                    let runtime = cluster.runtime();
                    let relay = async move {
                        // The replica reconnects if this fails.
                        let Ok(stream) = ServerSocket::new(stream) else { return };
                        serve(stream, &state, &*cluster).await;
                    };
                    callers.spawn_on(relay, &runtime);
                }
                Err(_) => sleep(AGAIN).await,
            },
            Some(_) = callers.join_next() => {}
        }
    }
}

/// Serves one connection to its end.
async fn serve(mut stream: ServerSocket, state: &watch::Sender<State>, cluster: &dyn Cluster) {
    let (mut first, mut watched) = (BytesMut::new(), state.subscribe());
    let mut caller = Caller::new(state);
    loop {
        let way = tokio::select! {
            opened = watched.wait_for(|state| state.way.is_some()) => {
                opened.ok().and_then(|state| state.way)
            }
            // He says who he is at once; after that only his end can be heard.
            read = stream.read_buf(&mut first) => match read {
                Ok(1..) if first.len() < MAX_FIRST => continue,
                _ => return,
            },
        };
        let Some(way) = way else { return };
        let connected = tokio::select! {
            connected = timeout(OPEN, cluster.connect(way.node, way.term)) => connected,
            // It may have died, and others lead by now.
            () = async { drop(watched.wait_for(|state| state.way != Some(way)).await) } => continue,
        };
        let mut primary = match connected.map_err(io::Error::from).flatten() {
            Ok(primary) => primary,
            Err(error) => {
                tracing::debug!(role = "db", %error, "the replica cannot reach its primary");
                sleep(AGAIN).await;
                continue;
            }
        };
        if !caller.pass(way) {
            continue;
        }
        let relayed = async {
            let (mut from_standby, mut to_standby) = tokio::io::split(&mut stream);
            let (from_primary, mut to_primary) = tokio::io::split(&mut primary);
            let wal = async {
                let mut wal = BufReader::with_capacity(WAL_BUFFER_BYTES, from_primary);
                copy_buf(&mut wal, &mut to_standby).await?;
                to_standby.shutdown().await
            };
            let feedback = async {
                let mut state = state.subscribe();
                let allowed =
                    async { drop(state.wait_for(|it| !it.withholds_confirmations).await) };
                feedback::withhold(first, &mut from_standby, &mut to_primary, allowed).await?;
                feedback::forward(from_standby, to_primary).await
            };
            tokio::try_join!(wal, feedback)
        };
        tokio::select! {
            // Whoever ends it knows why.
            _ = relayed => {}
            () = async { drop(watched.wait_for(|state| state.way != Some(way)).await) } => {}
        }
        drop(primary);
        // What was sent is still read, and written down before the other side ends.
        let drained = async {
            stream.shutdown().await?;
            let mut rest = [0; 4096];
            while stream.read(&mut rest).await? > 0 {}
            Ok::<_, io::Error>(())
        };
        let _ = timeout(DRAIN, drained).await;
        return;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures_util::future::BoxFuture;
    use tokio::io::duplex;
    use tokio::net::UnixStream;

    use super::*;
    use crate::server::cluster::Connection;

    /// Gives the other ends of connections to whoever looks.
    #[derive(Default)]
    struct Far(Mutex<Vec<(NodeId, u64, tokio::io::DuplexStream)>>);

    impl Cluster for Far {
        fn connect(&self, node: NodeId, term: u64) -> BoxFuture<'_, io::Result<Connection>> {
            let (near, far) = duplex(64);
            self.0.lock().unwrap().push((node, term, far));
            Box::pin(async { Ok(Box::new(near) as Connection) })
        }
    }

    async fn read(stream: &mut (impl AsyncReadExt + Unpin), length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await.unwrap();
        bytes
    }

    /// Reaches one node only.
    struct Dead(Far);

    impl Cluster for Dead {
        fn connect(&self, node: NodeId, term: u64) -> BoxFuture<'_, io::Result<Connection>> {
            match node {
                NodeId(1) => Box::pin(std::future::pending()),
                _ => self.0.connect(node, term),
            }
        }
    }

    #[tokio::test]
    async fn nobody_waits_for_a_primary_that_is_none_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let far = Arc::new(Dead(Far::default()));
        let gate = Gate::new(UnixListener::bind(&path).unwrap(), Arc::clone(&far) as _);
        gate.open(1, NodeId(1));
        let _copy = UnixStream::connect(&path).await.unwrap();
        gate.asked().await;
        let begun = tokio::time::Instant::now();
        gate.open(2, NodeId(2));
        while far.0.0.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        assert!(begun.elapsed() < OPEN);
    }

    #[tokio::test]
    async fn a_gate_that_has_closed_lets_nothing_more_through_and_nobody_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let far = Arc::new(Far::default());
        let gate = Gate::new(UnixListener::bind(&path).unwrap(), Arc::clone(&far) as _);
        let mut copy = UnixStream::connect(&path).await.unwrap();
        copy.write_all(b"who").await.unwrap();
        gate.asked().await;
        assert!(far.0.lock().unwrap().is_empty());
        gate.open(2, NodeId(7));
        assert!(gate.is_open(2) && !gate.is_open(1));
        copy.write_all(b" I am").await.unwrap();
        let (node, term, mut primary) = loop {
            let there = far.0.lock().unwrap().pop();
            match there {
                Some(there) => break there,
                None => tokio::task::yield_now().await,
            }
        };
        assert_eq!((node, term), (NodeId(7), 2));
        assert_eq!(read(&mut primary, 8).await, b"who I am");
        primary.write_all(b"log").await.unwrap();
        assert_eq!(read(&mut copy, 3).await, b"log");

        // It is closed when the copy has read everything and gone.
        let (closed, ()) = tokio::join!(timeout(DRAIN, gate.close()), async {
            assert_eq!(copy.read(&mut [0]).await.unwrap(), 0);
            drop(copy);
        });
        closed.unwrap();
        assert_eq!(primary.read(&mut [0]).await.unwrap(), 0);
        let _again = UnixStream::connect(&path).await.unwrap();
        gate.asked().await;
    }
}
