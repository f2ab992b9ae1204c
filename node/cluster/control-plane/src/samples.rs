//! Records for tests.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rung_api::NodeState;
use rung_api::soft::NodeSoftState;
use rung_bundle::{Instances, Manifest, Worker};
use rung_proto::format::FORMAT;
use rung_proto::{Digest, Incarnation, NodeId, Role};

use crate::apply::Machine;
use crate::queries::view::{Liveness, View};
use crate::state::command::{Answer, Command, Outcome, Proposal};
use crate::state::sealed::ClusterKey;
use crate::state::{ClusterRecord, NodeRecord, ReleaseRecord, State};

/// SplitMix64: the same numbers from the same seed, everywhere.
#[derive(Clone)]
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// From `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.next() % 100 < percent
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[(self.next() % items.len() as u64) as usize].clone()
    }
}

pub fn node(number: u64, dc: &str) -> NodeRecord {
    let address = IpAddr::V4(Ipv4Addr::from_bits(0x7f00_000a + number as u32));
    NodeRecord {
        id: NodeId(number),
        name: format!("n{number}"),
        dc: dc.to_owned(),
        mesh: SocketAddr::new(address, 7400),
        admin: SocketAddr::new(address, 7401),
        public: address,
        addresses: Vec::new(),
        pins: BTreeMap::new(),
        cordoned: false,
        draining: false,
        incarnation: Incarnation(1),
        version: "0.1.0".to_owned(),
        joined: 0,
    }
}

pub fn manifest(name: &str, instances: u32) -> Manifest {
    let text = "name = 'app'\ndomain = 'app.test'\n[web]\ncommand = './run'";
    let mut manifest = rung_bundle::parse_manifest(text).expect("a valid manifest");
    (manifest.name, manifest.domain) = (name.to_owned(), format!("{name}.test"));
    manifest.web.instances = Instances::fixed(instances);
    manifest
}

/// A release whose bundle's digest is all `byte`.
pub fn release(name: &str, byte: u8, instances: u32) -> ReleaseRecord {
    ReleaseRecord::new(Digest([byte; 32]), 1000, manifest(name, instances), 1)
}

/// The same with workers called `resize`, and queues for them.
pub fn with_workers(mut release: ReleaseRecord, instances: Instances) -> ReleaseRecord {
    let worker = Worker {
        command: "./resize".to_owned(),
        queue: "resize".to_owned(),
        queues: Vec::new(),
        has_queue_key: true,
        backlog: None,
        instances,
        target_wait_ms: 5_000,
        drain_timeout_ms: 600_000,
        auto_rollback: None,
        strategy: Default::default(),
        has_strategy_key: false,
        limits: Default::default(),
    };
    release.manifest.workers.insert("resize".to_owned(), worker);
    release
}

pub fn put_release(name: &str, number: u32, instances: u32) -> Command {
    let record = release(name, number as u8, instances);
    Command::PutRelease {
        app: name.to_owned(),
        release: number,
        digest: record.digest,
        size: record.size,
        manifest: Box::new(record.manifest),
    }
}

pub fn create_cluster(first: NodeRecord) -> Command {
    create_cluster_in(FORMAT, first)
}

/// One of a version that knows no newer format.
pub fn create_cluster_in(format: u32, first: NodeRecord) -> Command {
    Command::CreateCluster {
        cluster: ClusterRecord { name: "test".to_owned(), created_ms: 1, ..Default::default() },
        key: [first.id.0 as u8; 32],
        first: Box::new(first),
        ca_key: ClusterKey::from_bytes([1; 32]).seal("ca", b"key"),
        format,
    }
}

pub fn proposal(at_ms: u64, command: Command) -> Proposal {
    Proposal { at_ms, if_index: None, by: String::new(), command }
}

/// Applies commands at the indices that follow.
pub trait Applies {
    fn run(&mut self, command: Command) -> Outcome;
    fn done(&mut self, command: Command) -> Answer;
}

impl Applies for Machine {
    fn run(&mut self, command: Command) -> Outcome {
        let index = self.state.index + 1;
        self.apply(index, &proposal(1_000_000 + index, command)).0
    }

    fn done(&mut self, command: Command) -> Answer {
        self.run(command).expect("the command is carried out")
    }
}

/// A cluster of nodes n1, n2, ... that joined in this order.
pub fn cluster(dcs: &[&str]) -> Machine {
    let mut machine = Machine::default();
    let token = [9; 32];
    for (number, dc) in (1..).zip(dcs) {
        let node = node(number, dc);
        if number == 1 {
            machine.done(create_cluster(node));
            let expires_ms = u64::MAX;
            machine.done(Command::CreateToken { hash: token, expires_ms, uses: 1000 });
        } else {
            let key = [number as u8; 32];
            machine.done(Command::AdmitNode { token, key, node: Box::new(node) });
        }
    }
    machine
}

/// All nodes alive and up to date, and no voter yet.
pub fn view(state: &State) -> View {
    let soft = |node: NodeId| NodeSoftState {
        serving: vec![Role::Dns, Role::Lb, Role::Cdn],
        applied_index: state.index,
        generation: state.generation,
        ..NodeSoftState::new(node, Incarnation(1))
    };
    let alive = Liveness { state: NodeState::Alive, since_ms: 0 };
    View {
        now_ms: 2_000_000,
        members: state.nodes.keys().map(|id| (*id, alive)).collect(),
        soft: state.nodes.keys().map(|id| (*id, soft(*id).into())).collect(),
        ..View::default()
    }
}

/// Makes a node down for long enough to count as gone.
pub fn kill(view: &mut View, node: u64) {
    let long_ago = view.now_ms - 60_000;
    view.members.insert(NodeId(node), Liveness { state: NodeState::Down, since_ms: long_ago });
}

pub fn ids(numbers: &[u64]) -> std::collections::BTreeSet<NodeId> {
    numbers.iter().map(|number| NodeId(*number)).collect()
}
