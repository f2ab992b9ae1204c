//! Three servers on a real mesh, with the test in the place of the control plane.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use rung_cache_server::{CODE_REFUSED, Directories, Directory, Member, Peer, Peers, Server, Tell};
use rung_proto::{ClusterId, NodeId};
use rung_test_nodes::start_mesh;
use rung_transport::{CertificateAuthority, Mesh, StreamHandler};
use tokio::runtime::Runtime;

use crate::support::{Client, add_apps, eventually, server_without_apps};

/// The server of a node, while it runs.
type Slot = Arc<Mutex<Option<Arc<Server>>>>;

fn get(slot: &Mutex<Option<Arc<Server>>>) -> Option<Arc<Server>> {
    slot.lock().unwrap().clone()
}

/// Methods that take a `node` count from 0; node IDs count from 1.
pub struct Nodes {
    servers: Vec<Slot>,
    meshes: Vec<Mesh>,
    accepted: [Arc<AtomicUsize>; 3],
    cluster: Arc<Mutex<Cluster>>,
    index: AtomicU64,
    /// A fourth node, which has died: who opens a stream to it hears nothing.
    _dead: Mesh,
    pub runtime: Runtime,
}

struct Cluster {
    down: BTreeSet<u64>,
    dcs: [&'static str; 4],
}

struct TestPeers(u64, Arc<Mutex<Cluster>>);

impl Peers for TestPeers {
    fn all(&self) -> Vec<Peer> {
        let dcs = self.1.lock().unwrap().dcs;
        let others = (1..).zip(dcs).filter(|(id, _)| *id != self.0);
        let peers = others.map(|(id, dc)| {
            let remote_dc = (dc != dcs[self.0 as usize - 1]).then(|| dc.to_owned());
            Peer { node: NodeId(id), shares_keys: remote_dc.is_none(), remote_dc }
        });
        peers.collect()
    }

    fn is_down(&self, node: NodeId) -> bool {
        self.1.lock().unwrap().down.contains(&node.0)
    }
}

fn mesh(ca: &CertificateAuthority, id: NodeId, server: Slot, accepted: Arc<AtomicUsize>) -> Mesh {
    let unanswered = Mutex::default();
    let stream: StreamHandler = Arc::new(move |_, _, header, mut stream| {
        let Some(server) = get(&server) else {
            if id != NodeId(4) {
                return stream.abort(CODE_REFUSED);
            }
            let mut unanswered: MutexGuard<'_, Vec<_>> = unanswered.lock().unwrap();
            return unanswered.push(stream);
        };
        accepted.fetch_add(1, Ordering::Relaxed);
        server.serve_stream(&header, stream);
    });
    start_mesh(ca, id, "dc", Arc::new(|_| panic!("unexpected call")), stream)
}

/// Takes messages to the other nodes, one after the other. A message on the channel `thread-name`
/// is replaced by the name of the publishing thread.
fn teller(all: &[Slot], here: &Slot) -> Tell {
    let others = all.iter().filter(|other| !Arc::ptr_eq(other, here));
    let others: Vec<Weak<_>> = others.map(Arc::downgrade).collect();
    let (messages, inbox) = std::sync::mpsc::channel::<(String, Vec<u8>, Vec<u8>)>();
    std::thread::spawn(move || {
        for (app, channel, text) in inbox {
            let others = others.iter().filter_map(Weak::upgrade).filter_map(|other| get(&other));
            others.for_each(|other| other.publish(&app, &channel, &text));
        }
    });
    Arc::new(move |app, channel, text| {
        let thread = std::thread::current();
        let text = if channel == b"thread-name" { thread.name().unwrap().as_bytes() } else { text };
        messages.send((app.to_owned(), channel.to_vec(), text.to_vec())).unwrap();
    })
}

pub fn members(nodes: impl IntoIterator<Item = (u64, u64)>) -> Vec<Member> {
    nodes.into_iter().map(|(node, epoch)| Member { node: NodeId(node), epoch }).collect()
}

/// The members of the cache at a control index.
#[derive(Clone)]
pub struct Change {
    members: Vec<Member>,
    index: u64,
}

impl Nodes {
    /// Three nodes, of which all have keys.
    pub fn start() -> Self {
        Self::with(&members([(1, 1), (2, 1), (3, 1)]), ["dc"; 3])
    }

    /// Three nodes, of which only one has keys.
    pub fn with_owner(id: u64) -> Self {
        Self::with(&members([(id, 1)]), ["dc"; 3])
    }

    pub fn with(members: &[Member], dcs: [&'static str; 3]) -> Self {
        let runtime = Runtime::new().unwrap();
        let _here = runtime.enter();
        let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
        let servers: Vec<Slot> = (0..3).map(|_| Arc::default()).collect();
        let dead = mesh(&ca, NodeId(4), Arc::default(), Arc::default());
        let accepted: [Arc<AtomicUsize>; 3] = Default::default();
        let meshes: Vec<Mesh> = (1..)
            .zip(&servers)
            .zip(accepted.clone())
            .map(|((id, server), accepted)| mesh(&ca, NodeId(id), Arc::clone(server), accepted))
            .collect();
        for mesh in &meshes {
            for (id, other) in (1..).zip(&meshes) {
                mesh.set_peer(NodeId(id), other.local_addr());
            }
            mesh.set_peer(NodeId(4), dead.local_addr());
        }
        let cluster = Cluster { down: [1, 2, 3, 4].into(), dcs: [dcs[0], dcs[1], dcs[2], dcs[0]] };
        let (cluster, index) = (Arc::new(Mutex::new(cluster)), AtomicU64::new(0));
        let nodes = Self { servers, meshes, accepted, cluster, index, _dead: dead, runtime };
        let change = nodes.change(members);
        (0..3).for_each(|node| nodes.start_node(node, &change));
        nodes.await_handover();
        nodes
    }

    /// Starts a node's server without keys.
    pub fn start_node(&self, node: usize, change: &Change) {
        let peers = Arc::new(TestPeers(node as u64 + 1, Arc::clone(&self.cluster)));
        let tell = teller(&self.servers, &self.servers[node]);
        let server = server_without_apps(Some(self.meshes[node].clone()), Some(peers), tell);
        self.apply_to(&server, node, change);
        add_apps(&server);
        *self.servers[node].lock().unwrap() = Some(Arc::new(server));
        self.set_down(node, false);
    }

    pub fn stop_node(&self, node: usize) {
        self.set_down(node, true);
        let server = self.servers[node].lock().unwrap().take();
        drop(server);
    }

    /// Waits as a node does that has lost the role, and stops it.
    pub fn stop_gracefully(&self, node: usize) {
        eventually("the node has drained", || {
            let server = self.server(node);
            !server.is_handing_over() && !server.has_peer_sessions()
        });
        self.stop_node(node);
    }

    /// What the failure detector reports.
    pub fn set_down(&self, node: usize, is_down: bool) {
        let (mut cluster, id) = (self.cluster.lock().unwrap(), node as u64 + 1);
        _ = if is_down { cluster.down.insert(id) } else { cluster.down.remove(&id) };
    }

    /// Commits a change, which no node knows yet.
    pub fn change(&self, members: &[Member]) -> Change {
        Change { members: members.to_vec(), index: self.index.fetch_add(1, Ordering::Relaxed) + 1 }
    }

    pub fn apply(&self, node: usize, change: &Change) {
        self.apply_to(&self.server(node), node, change);
    }

    fn apply_to(&self, server: &Server, node: usize, change: &Change) {
        let (id, dcs) = (NodeId(node as u64 + 1), self.cluster.lock().unwrap().dcs);
        let all = change.members.iter().copied();
        let near: Vec<_> = all.filter(|it| dcs[it.node.0 as usize - 1] == dcs[node]).collect();
        let mut directories = Directories::same(Directory::new(id, change.members.clone()));
        if !near.is_empty() && near != change.members {
            directories.near = Arc::new(Directory::new(id, near));
        }
        server.hand_over(&directories, change.index);
    }

    pub fn tell(&self, members: &[Member]) {
        self.tell_but(None, members);
    }

    /// Tells all nodes but one, which has died, which of them have keys.
    pub fn tell_but(&self, dead: Option<u64>, members: &[Member]) {
        let change = &self.change(members);
        (0..3).for_each(|node| self.set_down(node, Some(node as u64 + 1) == dead));
        std::thread::scope(|scope| {
            for node in (0..3).filter(|node| Some(*node as u64 + 1) != dead) {
                scope.spawn(move || self.apply(node, change));
            }
        });
    }

    pub fn await_handover(&self) {
        eventually("all keys have moved", || {
            self.servers.iter().filter_map(|it| get(it)).all(|server| !server.is_handing_over())
        });
    }

    pub fn server(&self, node: usize) -> Arc<Server> {
        get(&self.servers[node]).expect("the node runs")
    }

    pub fn accepted_streams(&self, node: usize) -> usize {
        self.accepted[node].load(Ordering::Relaxed)
    }

    pub fn client(&self, node: usize) -> Client {
        Client::new(&self.server(node))
    }
}

impl Drop for Nodes {
    /// A server and its mesh refer to each other, so its threads would outlive the test.
    fn drop(&mut self) {
        (0..self.servers.len()).for_each(|node| self.stop_node(node));
    }
}
