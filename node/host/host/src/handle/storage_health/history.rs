//! The counter of disk heartbeats, and what this node remembers of its peers' counters.

use std::collections::BTreeMap;

use rung_proto::{GroupId, NodeId, encoding};
use rung_wal::{Wal, WalError, Write};
use serde::{Deserialize, Serialize};

pub(super) use crate::cluster::protocol::{Runs, Stamp};

/// The history is metadata of this group, which has no Raft log.
const GROUP: GroupId = rung_wal::HEARTBEAT_GROUP;
const KEY: u8 = 0;
const MAX_RUNS: usize = 16;
/// The log limits metadata to 4 KiB.
const MAX_STORED_PEERS: usize = 64;

impl Runs {
    pub(super) fn current(&self) -> Option<Stamp> {
        self.recent.last().copied()
    }

    pub(super) fn begin(&mut self, id: u64) {
        self.recent.push(Stamp(id, self.current().map_or(1, |it| it.1 + 1)));
        self.recent.drain(..self.recent.len().saturating_sub(MAX_RUNS));
    }

    pub(super) fn advance(&mut self) {
        if let Some(Stamp(_, count)) = self.recent.last_mut() {
            *count += 1;
        }
    }

    pub(super) fn includes_run_of(&self, stamp: Stamp) -> bool {
        self.recent.iter().any(|it| it.0 == stamp.0)
    }

    /// Whether a peer that remembers `stamp` proves a loss that is not known yet.
    pub(super) fn lacks(&self, Stamp(id, count): Stamp) -> bool {
        let has = match self.recent.iter().find(|it| it.0 == id) {
            Some(run) => count <= run.1,
            None => self.recent.len() == MAX_RUNS && count < self.recent[0].1,
        };
        !has && !self.lost.contains(&id)
    }

    pub(super) fn accept_loss(&mut self, stamp: Stamp, next_run: u64) {
        self.lost.push(stamp.0);
        self.lost.drain(..self.lost.len().saturating_sub(MAX_RUNS));
        self.begin(next_run);
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct History {
    pub runs: Runs,
    pub peers: BTreeMap<NodeId, Stamp>,
    /// See [`super::Reversions::own`].
    pub reversion: Option<u64>,
}

impl History {
    /// A history that is missing or unreadable is empty, and so lacks what any peer remembers.
    pub fn load(wal: &Wal) -> Self {
        let state = wal.state(GROUP);
        state.meta.get(&KEY).and_then(|bytes| encoding::decode(bytes).ok()).unwrap_or_default()
    }

    pub fn store(
        &self,
        me: NodeId,
        wal: &Wal,
    ) -> impl Future<Output = Result<(), WalError>> + use<> {
        let mut peers = Vec::from_iter(self.peers.clone());
        peers.sort_by_key(|(peer, _)| peer.0 ^ me.0);
        let peers = peers.into_iter().take(MAX_STORED_PEERS).collect();
        let stored = Self { runs: self.runs.clone(), peers, reversion: self.reversion };
        let set = Write::SetMeta { key: KEY, value: encoding::encode(&stored).into() };
        let repair = wal.state(GROUP).corrupt.then_some(Write::DropGroup);
        wal.write(GROUP, repair.into_iter().chain([set]).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reverted_node_lacks_later_stamps_however_far_it_counts() {
        for restarts_after_snapshot in 0..3 {
            let mut runs = Runs::default();
            runs.begin(1);
            let mut snapshot = runs.clone();
            (0..restarts_after_snapshot).for_each(|run| runs.begin(10 + run));
            runs.advance();
            let remembered = runs.current().unwrap();
            snapshot.begin(2);
            (0..100).for_each(|_| snapshot.advance());
            assert!(snapshot.lacks(remembered));
            snapshot.accept_loss(remembered, 3);
            assert!(!snapshot.lacks(remembered));
        }
    }

    #[test]
    fn restarts_lose_nothing() {
        let (mut runs, mut stamps) = (Runs::default(), Vec::new());
        for id in 0..3 * MAX_RUNS as u64 {
            runs.begin(id);
            stamps.extend(runs.current());
            assert!(stamps.iter().all(|stamp| !runs.lacks(*stamp)));
        }
    }
}
