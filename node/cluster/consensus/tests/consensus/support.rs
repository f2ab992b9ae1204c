//! Nodes in one process: real meshes on 127.0.0.1, real files.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rung_consensus::{
    Committed, Group, GroupConfig, GroupStatus, ProposeError, SnapshotSource, StateMachine,
};
use rung_proto::{ClusterId, GroupId, NodeId};
use rung_test_nodes::BaseNode;
use rung_transport::CertificateAuthority;

pub const PATIENCE: Duration = Duration::from_secs(20);

/// Keeps all payloads in their order.
#[derive(Clone, Default)]
pub struct List(pub Arc<Mutex<Vec<Bytes>>>);

impl List {
    pub fn items(&self) -> Vec<Bytes> {
        self.0.lock().unwrap().clone()
    }
}

impl StateMachine for List {
    fn apply(&mut self, entries: &[Committed]) -> io::Result<Vec<Bytes>> {
        let mut items = self.0.lock().unwrap();
        let answers = entries.iter().map(|entry| {
            items.push(entry.payload.clone());
            Bytes::copy_from_slice(&(items.len() as u64).to_be_bytes())
        });
        Ok(answers.collect())
    }

    fn snapshot(&mut self) -> io::Result<SnapshotSource> {
        let mut bytes = Vec::new();
        for item in self.0.lock().unwrap().iter() {
            bytes.extend((item.len() as u32).to_be_bytes());
            bytes.extend_from_slice(item);
        }
        Ok(Box::new(io::Cursor::new(bytes)))
    }

    fn restore(&mut self, source: &mut dyn Read) -> io::Result<()> {
        let mut items = Vec::new();
        let mut size = [0; 4];
        loop {
            match source.read_exact(&mut size) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
            let mut item = vec![0; u32::from_be_bytes(size) as usize];
            source.read_exact(&mut item)?;
            items.push(Bytes::from(item));
        }
        *self.0.lock().unwrap() = items;
        Ok(())
    }
}

/// Several nodes that know each other's addresses.
pub struct Cluster {
    ca: CertificateAuthority,
    root: tempfile::TempDir,
    pub nodes: Vec<BaseNode>,
}

impl Cluster {
    pub fn start(count: u64) -> Self {
        Self::start_in(&std::env::temp_dir(), count)
    }

    pub fn start_in(parent: &Path, count: u64) -> Self {
        let ca = CertificateAuthority::create(ClusterId(1)).unwrap();
        let root = tempfile::tempdir_in(parent).unwrap();
        let mut cluster = Self { ca, root, nodes: Vec::new() };
        (1..=count).for_each(|id| cluster.start_node(id));
        cluster
    }

    pub fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub fn start_node(&mut self, id: u64) {
        let node = BaseNode::start(&self.ca, NodeId(id), &self.dir(id));
        for other in &self.nodes {
            other.mesh.set_peer(node.id, node.mesh.local_addr());
            node.mesh.set_peer(other.id, other.mesh.local_addr());
        }
        self.nodes.push(node);
    }

    pub async fn stop_node(&mut self, id: u64) {
        let at = self.nodes.iter().position(|node| node.id.0 == id).unwrap();
        self.nodes.remove(at).stop().await;
    }

    pub async fn stop_all(&mut self) {
        for node in self.nodes.drain(..) {
            node.stop().await;
        }
    }

    pub fn node(&self, id: u64) -> &BaseNode {
        self.nodes.iter().find(|node| node.id.0 == id).unwrap()
    }

    /// Makes a group on these nodes.
    pub async fn create(&self, config: &GroupConfig, voters: &[u64]) -> Vec<(Group, List)> {
        let ids: BTreeSet<NodeId> = voters.iter().map(|id| NodeId(*id)).collect();
        let mut opened = Vec::new();
        for id in &voters[1..] {
            let list = List::default();
            let consensus = &self.node(*id).consensus;
            opened.push((consensus.open(config.clone(), list.clone()).await.unwrap(), list));
        }
        let list = List::default();
        let consensus = &self.node(voters[0]).consensus;
        let group = consensus.create(config.clone(), list.clone(), &ids).await.unwrap();
        opened.insert(0, (group, list));
        opened
    }
}

/// A configuration with short timeouts.
pub fn quick(group: u64) -> GroupConfig {
    GroupConfig {
        heartbeat: Duration::from_millis(100),
        election: (Duration::from_millis(400), Duration::from_millis(800)),
        ..GroupConfig::new(GroupId(group), format!("test-{group}"))
    }
}

/// Waits until the group's state on this node is as wanted.
pub async fn wait_for(
    group: &Group,
    what: &str,
    wanted: impl Fn(&GroupStatus) -> bool,
) -> GroupStatus {
    let mut status = group.status();
    match tokio::time::timeout(PATIENCE, status.wait_for(&wanted)).await {
        Ok(found) => found.unwrap().clone(),
        Err(_) => panic!("{group:?} never {what}: {:?}", group.status().borrow()),
    }
}

/// The one of these groups that leads and whose lead a quorum confirms.
pub async fn leader(groups: &[(Group, List)]) -> &(Group, List) {
    let until = tokio::time::Instant::now() + PATIENCE;
    loop {
        for group in groups {
            let leads = group.0.status().borrow().is_leader();
            if leads && group.0.read_barrier(Duration::from_secs(2)).await.is_ok() {
                return group;
            }
        }
        assert!(
            tokio::time::Instant::now() < until,
            "nobody leads {groups:?}",
            groups =
                groups.iter().map(|(group, _)| group.status().borrow().clone()).collect::<Vec<_>>()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Proposes on whoever leads until it is known to be applied. Returns whether it
/// had to be asked again after an unknown outcome.
pub async fn propose(groups: &[(Group, List)], payload: impl Into<Bytes>) -> u64 {
    let payload = payload.into();
    let until = tokio::time::Instant::now() + PATIENCE;
    loop {
        let mut last = None;
        for (group, _) in groups {
            match group.propose(payload.clone(), Duration::from_secs(5)).await {
                Ok(applied) => return applied.index,
                Err(error @ (ProposeError::NotLeader { .. } | ProposeError::NoQuorum { .. })) => {
                    last = Some(error);
                }
                Err(error) => panic!("a proposal failed: {error}"),
            }
        }
        assert!(tokio::time::Instant::now() < until, "no proposal was taken: {last:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
