//! Random changes of the cache nodes, which reach the nodes at different times or not at all.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::nodes::{Change, Nodes, members};
use crate::support::{Client, Random, Reply};

/// Keys that no test touches, so that a handover takes several batches.
const BALLAST: i64 = 3_000;

/// The first node changes its role like the others, but is never restarted.
pub struct Churn<'a> {
    nodes: &'a Nodes,
    random: Random,
    /// Members with their epochs.
    owners: BTreeMap<u64, u64>,
    epoch: u64,
    changes: usize,
    restarts: usize,
}

fn ballast_client(nodes: &Nodes) -> Client {
    let mut client = nodes.client(0);
    assert_eq!(client.ask("SELECT 15"), Reply::text("OK"));
    client
}

impl<'a> Churn<'a> {
    pub fn new(nodes: &'a Nodes, seed: u64) -> Self {
        let pairs: String = (0..BALLAST).map(|number| format!(" ballast-{number} x")).collect();
        assert_eq!(ballast_client(nodes).ask(&format!("MSET{pairs}")), Reply::text("OK"));
        let owners = [(1, 1), (2, 1), (3, 1)].into();
        Self { nodes, random: Random(seed), owners, epoch: 1, changes: 0, restarts: 0 }
    }

    /// Changes the members or restarts a node, without waiting for earlier handovers.
    pub fn step(&mut self) {
        if self.random.below(4) > 0 {
            for _ in 0..self.random.below(3) {
                let skipped = self.choose(None);
                self.nodes.apply(self.random.below(3), &skipped);
            }
            let change = self.choose(None);
            return self.announce(&change);
        }
        let node = 1 + self.random.below(2);
        // The node starts with the state that it had on its disk.
        let stale = self.nodes.change(&members(self.owners.clone()));
        let change = self.choose(Some(node as u64 + 1));
        self.announce(&change);
        self.nodes.stop_gracefully(node);
        self.nodes.start_node(node, &stale);
        self.nodes.apply(node, &change);
        self.restarts += 1;
    }

    fn choose(&mut self, without: Option<u64>) -> Change {
        let ids = loop {
            let mask = self.random.below(8);
            let ids = (1..=3).filter(|id| mask & (1 << (id - 1)) != 0 && Some(*id) != without);
            let ids: Vec<u64> = ids.collect();
            if !ids.is_empty() {
                break ids;
            }
        };
        self.epoch += 1;
        let epoch = |id| self.owners.get(&id).copied().unwrap_or(self.epoch);
        self.owners = ids.into_iter().map(|id| (id, epoch(id))).collect();
        self.changes += 1;
        self.nodes.change(&members(self.owners.clone()))
    }

    fn announce(&mut self, change: &Change) {
        let first = self.random.below(3);
        for node in first..first + 3 {
            self.nodes.apply(node % 3, change);
            // Replication lag of the control state.
            std::thread::sleep(Duration::from_millis(self.random.below(8) as u64));
        }
    }

    /// Checks that no untouched key was lost or duplicated.
    pub fn finish(self) {
        assert_eq!(ballast_client(self.nodes).ask("DBSIZE"), Reply::Int(BALLAST));
        assert!(self.restarts > 0, "the seed leads to no restart");
        println!("{} changes of members, {} restarts", self.changes, self.restarts);
    }
}
