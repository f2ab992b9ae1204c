//! Copies of stores: made at once, and led by whoever is there.

use rung_proto::soft::{CopyKind, CopyState, CopyStatus};

use super::*;
use crate::queries::databases::copies;
use crate::state::ShardRecord;

impl World {
    /// What a node says of its copies.
    pub fn copies_on(&self, node: NodeId) -> Vec<CopyStatus> {
        let Some(follows) = self.nodes.get(&node).map(|node| &node.follows) else {
            return Vec::new();
        };
        let stores = follows.databases.values();
        let shards =
            stores.flat_map(|store| store.shards.values().map(move |shard| (store, shard)));
        let mut mine = Vec::new();
        for (store, shard) in shards {
            let members = members(shard, follows);
            if members.contains(&node) {
                let leads = members.iter().find(|member| self.answers(**member)) == Some(&node);
                let kind = if leads { CopyKind::Primary } else { CopyKind::Replica };
                mine.push(copy(&store.name, shard, kind, members));
            }
        }
        mine
    }
}

/// Who has a copy, the founder first.
fn members(shard: &ShardRecord, state: &State) -> Vec<NodeId> {
    let Some(founder) = shard.founder else { return Vec::new() };
    let copies = copies(shard, state);
    // A founder that is to go hands over first.
    let keeps = copies.contains(&founder) || !shard.founded;
    let others = copies.into_iter().filter(|node| *node != founder);
    keeps.then_some(founder).into_iter().chain(others).collect()
}

fn copy(name: &str, shard: &ShardRecord, kind: CopyKind, voters: Vec<NodeId>) -> CopyStatus {
    CopyStatus {
        database: name.to_owned(),
        shard: 0,
        group: shard.group,
        kind,
        state: CopyState::Serving,
        generation: 1,
        epoch: 1,
        sequence: 1,
        lag_ms: Some(0),
        voters,
        learners: Vec::new(),
        problem: None,
        snapshot_bytes: 0,
        last: None,
        sealed: None,
        archive: None,
        scrub: None,
    }
}
