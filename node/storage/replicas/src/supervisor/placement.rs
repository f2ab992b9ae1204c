//! Decides whether this node creates, joins or leaves the group of a shard.

use rung_control_plane::View;
use rung_control_plane::state::ShardRecord;
use rung_proto::{GroupId, NodeId};

/// A change of this node's part in a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    Found,
    Join,
    Leave,
}

/// What an engine knows of its replica of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    pub exists: bool,
    /// Whether the control state is recent enough to show that the group does not exist.
    pub may_found: bool,
    /// Whether it is recent enough to show that another node is to create the group.
    pub may_abandon: bool,
    /// Whether the shard wants a replica on this node.
    pub may_join: bool,
    /// Whether the replica is useless, and [`is_removed`].
    pub may_leave: bool,
}

pub fn decide(me: NodeId, shard: &ShardRecord, facts: Facts) -> Option<Placement> {
    match (shard.founded, shard.founder == Some(me), facts.exists) {
        (false, true, false) if facts.may_found => Some(Placement::Found),
        (false, false, true) if facts.may_abandon => Some(Placement::Leave),
        (true, _, false) if facts.may_join => Some(Placement::Join),
        (true, _, true) if facts.may_leave => Some(Placement::Leave),
        _ => None,
    }
}

/// A replica is deleted only when the primary, in a term at least as recent as the replica's,
/// reports that this node is not a member. Until then the group may count on it. A replica that
/// knows no term cannot recognize a deposed primary, so a majority of the voters must report the
/// primary's term.
pub fn is_removed(me: NodeId, group: GroupId, term: u64, view: &View) -> bool {
    view.primary(group).is_some_and(|(node, primary)| {
        let is_member = primary.voters.contains(&me) || primary.learners.contains(&me);
        let up = primary.voters.iter().filter(|voter| view.is_up(**voter));
        let reports = up.filter_map(|voter| view.copy(*voter, group));
        let confirming = reports.filter(|it| it.epoch == primary.epoch).count();
        let is_recent =
            primary.epoch >= term && (term > 0 || confirming * 2 > primary.voters.len());
        node != me && !is_member && is_recent
    })
}

#[cfg(test)]
mod tests {
    use rung_api::NodeState;
    use rung_api::soft::{CopyKind, CopyState, CopyStatus, NodeSoftState};
    use rung_control_plane::queries::view::Liveness;
    use rung_proto::Incarnation;

    use super::*;

    const ME: NodeId = NodeId(1);

    fn shard(founder: u64, founded: bool) -> ShardRecord {
        ShardRecord {
            group: GroupId(7),
            citus_major: None,
            founder: Some(NodeId(founder)),
            founded,
            witness: None,
            preferred: None,
            generation: 1,
            recovery: None,
            retired: Vec::new(),
            slots: Vec::new(),
            origin: None,
            placement: Default::default(),
        }
    }

    /// Nodes 2, 3 and 4 vote and are in these terms. Node 2 reports that it is the primary.
    fn view(terms: [u64; 3]) -> View {
        let (mut view, voters) = (View::default(), [2, 3, 4].map(NodeId));
        for (node, epoch) in voters.into_iter().zip(terms) {
            let mut soft = NodeSoftState::new(node, Incarnation(1));
            soft.databases.push(CopyStatus {
                kind: if node == voters[0] { CopyKind::Primary } else { CopyKind::Replica },
                state: CopyState::Serving,
                epoch,
                voters: voters.to_vec(),
                ..CopyStatus::stopped("shop", 0, GroupId(7), 1)
            });
            view.soft.insert(node, soft.into());
            view.members.insert(node, Liveness { state: NodeState::Alive, since_ms: 0 });
        }
        view
    }

    #[test]
    fn a_replica_that_never_joined_leaves_unless_the_primary_is_deposed() {
        assert!(is_removed(ME, GroupId(7), 0, &view([2, 2, 1])));
        assert!(!is_removed(ME, GroupId(7), 0, &view([2, 3, 3])));
        assert!(!is_removed(ME, GroupId(7), 3, &view([2, 2, 2])));
        assert!(!is_removed(NodeId(3), GroupId(7), 0, &view([2, 2, 2])), "it is a voter");
    }

    #[test]
    fn a_store_is_founded_only_by_the_node_that_the_newest_state_names_and_once() {
        let decide = |founder, founded, facts| decide(ME, &shard(founder, founded), facts);
        let nothing = Facts::default();
        let current = Facts { may_found: true, may_abandon: true, ..nothing };
        assert_eq!(decide(1, false, current), Some(Placement::Found));
        assert_eq!(decide(1, false, nothing), None, "it may have been founded long ago");
        assert_eq!(decide(1, true, current), None, "it is no longer a replica");
        assert_eq!(decide(1, true, Facts { may_join: true, ..current }), Some(Placement::Join));
        let member = Facts { exists: true, ..current };
        assert_eq!(decide(2, false, member), Some(Placement::Leave), "another node founds it");
        assert_eq!(decide(2, false, Facts { may_abandon: false, ..member }), None);
        assert_eq!(decide(2, true, member), None);
        assert_eq!(decide(2, true, Facts { may_leave: true, ..member }), Some(Placement::Leave));
    }
}
