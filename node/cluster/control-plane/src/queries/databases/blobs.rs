//! How the blobs of a bucket constrain its group. They bypass the Raft log, so a member that has
//! the whole log may still lack them.

use std::collections::BTreeSet;

use rung_api::soft::BucketStatus;
use rung_proto::NodeId;

use crate::queries::view::View;
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};

/// The reported blobs of one shard's members. For a store that is not a bucket, every member is
/// complete.
pub struct Blobs<'a> {
    app: Option<&'a str>,
    witness: Option<NodeId>,
    view: &'a View,
}

impl<'a> Blobs<'a> {
    pub fn of(shard: &ShardRecord, state: &'a State, view: &'a View) -> Self {
        let has_shard =
            |store: &&DatabaseRecord| store.shards.values().any(|it| it.group == shard.group);
        // A replica's report names the store, which avoids a search of all stores.
        let named =
            view.replicas(shard.group).find_map(|(_, it)| state.databases.get(&it.database));
        let store = named.filter(has_shard).or_else(|| state.databases.values().find(has_shard));
        let bucket = store.filter(|store| store.kind == StoreKind::Files);
        Self { app: bucket.map(|store| store.owner()), witness: shard.witness, view }
    }

    fn status(&self, node: NodeId) -> Option<&'a BucketStatus> {
        self.view.soft.get(&node)?.buckets.iter().find(|status| Some(&*status.app) == self.app)
    }

    /// Whether a node has all blobs but those of the last seconds and those that are lost on every
    /// node. A member can meet this while uploads continue.
    pub fn is_complete(&self, node: NodeId) -> bool {
        self.is_complete_through(node, 0)
    }

    fn is_complete_through(&self, node: NodeId, sequence: u64) -> bool {
        self.app.is_none()
            || self.status(node).is_some_and(|status| {
                status.complete_through >= Some(sequence) && status.missing <= status.unavailable
            })
    }

    /// Whether the group may change its voters. A working voter keeps its vote until the new
    /// voters are complete.
    pub fn allow_change(&self, working: &BTreeSet<NodeId>, to: &BTreeSet<NodeId>) -> bool {
        working.is_subset(to) || self.are_held_by(to, 0)
    }

    /// Whether a node that is no longer a member may go: the voters have every blob that it knows.
    pub fn allow_leaving(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        self.are_held_by(voters, self.status(node).map_or(0, |status| status.newest))
    }

    /// A voter that is down, or a witness, matters only for the majority.
    fn are_held_by(&self, voters: &BTreeSet<NodeId>, sequence: u64) -> bool {
        if self.app.is_none() {
            return true;
        }
        let up = voters.iter().copied().filter(|node| self.view.is_up(*node));
        let (complete, behind): (Vec<_>, Vec<_>) =
            up.partition(|node| self.is_complete_through(*node, sequence));
        complete.len() * 2 > voters.len() && behind.iter().all(|node| self.witness == Some(*node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{cluster, ids, kill};

    /// For each node from 1: `complete_through`, `missing` and `unavailable`. The newest is 10.
    fn view(reports: &[(Option<u64>, u64, u64)]) -> View {
        let mut view = crate::samples::view(&cluster(&["dc"; 4]).state);
        for (soft, &(complete_through, missing, unavailable)) in view.soft.values_mut().zip(reports)
        {
            let (app, newest, rest) = ("shop".to_owned(), 10, BucketStatus::default());
            soft.buckets =
                vec![BucketStatus { app, complete_through, newest, missing, unavailable, ..rest }];
        }
        view
    }

    fn blobs(view: &View) -> Blobs<'_> {
        Blobs { app: Some("shop"), witness: None, view }
    }

    #[test]
    fn a_member_is_complete_when_it_lacks_only_lost_blobs() {
        let view = view(&[(Some(10), 1, 1), (Some(3), 2, 1), (None, 0, 0)]);
        let complete = [1, 2, 3, 4].map(|node| blobs(&view).is_complete(NodeId(node)));
        assert_eq!(complete, [true, false, false, false]);
        assert!(Blobs { app: None, ..blobs(&view) }.is_complete(NodeId(4)));
    }

    #[test]
    fn a_working_voter_stays_until_the_others_are_complete() {
        let mut view =
            view(&[(Some(10), 0, 0), (Some(10), 0, 0), (Some(3), 7, 0), (Some(10), 0, 0)]);
        let (before, after) = (ids(&[1, 2, 3]), ids(&[2, 3, 4]));
        assert!(!blobs(&view).allow_change(&before, &after));
        assert!(blobs(&view).allow_change(&ids(&[2, 3]), &after));
        assert!(Blobs { witness: Some(NodeId(3)), ..blobs(&view) }.allow_change(&before, &after));
        kill(&mut view, 3);
        assert!(blobs(&view).allow_change(&before, &after));
    }

    #[test]
    fn a_former_member_stays_until_the_voters_have_its_newest_blob() {
        let allows = |through| {
            let view = view(&[(Some(10), 0, 0), (Some(through), 0, 0)]);
            blobs(&view).allow_leaving(NodeId(1), &ids(&[2]))
        };
        assert_eq!([allows(9), allows(10)], [false, true]);
    }
}
