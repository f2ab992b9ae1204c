//! In-process nodes for the tests of roles: a real mesh on loopback, a log on disk, and consensus.

#![allow(clippy::disallowed_methods, reason = "tests have no supervisor")]

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_consensus::{
    ByteStream, Consensus, ConsensusConfig, MeshNetwork, QUERY_STREAM, SNAPSHOT_STREAM,
};
use rung_proto::{Generation, Incarnation, NodeId};
use rung_transport::{
    CallHandler, CallRefusal, CertificateAuthority, Handlers, IncomingCall, KeyPair, Mesh,
    MeshConfig, MeshLimits, MeshStream, NodeIdentity, PeerIdentity, StreamHandler, StreamKind,
};
use rung_wal::disk::RealDisk;
use rung_wal::{Wal, WalConfig};
use tokio::sync::mpsc;

/// The mesh service of Raft messages.
pub const RAFT_SERVICE: u16 = 3;

type Reply = BoxFuture<'static, Result<Bytes, CallRefusal>>;

/// The part of a node that all replicated roles need.
pub struct BaseNode {
    pub id: NodeId,
    pub mesh: Mesh,
    pub wal: Wal,
    pub consensus: Consensus,
    services: Arc<Services>,
}

/// These need the mesh, so they are set after it has started but before a peer knows its address.
#[derive(Default)]
struct Services {
    consensus: OnceLock<Consensus>,
    calls: OnceLock<CallHandler>,
    /// Indexed by the kind of stream.
    streams: [OnceLock<StreamHandler>; 32],
}

impl BaseNode {
    /// Starts a node on a new or an existing directory.
    pub fn start(ca: &CertificateAuthority, id: NodeId, dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let services = Arc::<Services>::default();
        let (for_calls, for_streams) = (Arc::clone(&services), Arc::clone(&services));
        let call: CallHandler = Arc::new(move |call| match for_calls.calls.get() {
            Some(serve) => serve(call),
            None => serve_raft(for_calls.consensus.get().unwrap(), call),
        });
        let stream: StreamHandler = Arc::new(move |from, kind, header, stream| {
            if kind == QUERY_STREAM {
                let consensus = for_streams.consensus.get().unwrap();
                return MeshNetwork::serve_query(consensus, from.node, header, stream);
            }
            if kind != SNAPSHOT_STREAM {
                let serve = for_streams.streams[usize::from(kind.0)].get().unwrap();
                return serve(from, kind, header, stream);
            }
            let consensus = for_streams.consensus.get().unwrap().clone();
            let stream = ByteStream::from(stream);
            tokio::spawn(async move { consensus.serve_stream(from.node, header, stream).await });
        });
        let mesh = start_mesh(ca, id, "dc", call, stream);
        let (wal, _) = Wal::open(Arc::new(RealDisk), WalConfig::new(dir.join("wal"))).unwrap();
        let config = ConsensusConfig {
            node: id,
            generation: Generation(1),
            dir: dir.join("groups"),
            disk: Arc::new(RealDisk),
            wal: wal.clone(),
            network: Arc::new(MeshNetwork::new(mesh.clone(), RAFT_SERVICE)),
        };
        let consensus = services.consensus.get_or_init(|| Consensus::start(config)).clone();
        Self { id, mesh, wal, consensus, services }
    }

    /// Takes over all calls. The handler passes those of Raft to [`serve_raft`].
    pub fn serve_calls(
        &self,
        serve: impl Fn(&Consensus, IncomingCall) -> Reply + Send + Sync + 'static,
    ) {
        let consensus = self.consensus.clone();
        assert!(self.services.calls.set(Arc::new(move |call| serve(&consensus, call))).is_ok());
    }

    /// Serves the role's streams of one kind.
    pub fn serve_streams(
        &self,
        kind: StreamKind,
        serve: impl Fn(PeerIdentity, Bytes, MeshStream) + Send + Sync + 'static,
    ) {
        let handler: StreamHandler =
            Arc::new(move |from, _, header, stream| serve(from, header, stream));
        assert!(self.services.streams[usize::from(kind.0)].set(handler).is_ok());
    }

    pub async fn stop(&self) {
        self.consensus.shutdown().await;
        self.mesh.close().await;
        let wal = self.wal.clone();
        tokio::task::spawn_blocking(move || wal.close()).await.unwrap();
    }
}

/// Gives each node the addresses of the others.
pub fn connect_all<'a>(nodes: impl Iterator<Item = &'a BaseNode> + Clone) {
    for node in nodes.clone() {
        for other in nodes.clone().filter(|other| other.id != node.id) {
            node.mesh.set_peer(other.id, other.mesh.local_addr());
        }
    }
}

pub fn serve_raft(consensus: &Consensus, call: IncomingCall) -> Reply {
    let reply = consensus.handle(call.from.node, call.body);
    Box::pin(async move { reply.await.map_err(Into::into) })
}

/// A mesh on a free port, for roles without consensus.
pub fn start_mesh(
    ca: &CertificateAuthority,
    id: NodeId,
    dc: &str,
    call: CallHandler,
    stream: StreamHandler,
) -> Mesh {
    let key = KeyPair::generate().unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let certificate = ca.sign(&key.to_csr().unwrap(), id, dc, Duration::from_secs(3600), now_ms);
    let identity = NodeIdentity::new(&key, certificate.unwrap(), ca.certificate_der().to_vec());
    let config = MeshConfig {
        bind: "127.0.0.1:0".parse().unwrap(),
        identity: identity.unwrap(),
        incarnation: Incarnation(1),
        generation: Generation(1),
        authorise: Arc::new(|_| Ok(())),
        accepts_previous: Arc::new(|| false),
        limits: MeshLimits::default(),
    };
    let handlers = Handlers {
        call,
        stream,
        datagram: mpsc::channel(1).0,
        join: Arc::new(|request, _| Box::pin(std::future::ready(Ok(request)))),
        closed: mpsc::channel(1).0,
    };
    Mesh::start(config, handlers).unwrap()
}
