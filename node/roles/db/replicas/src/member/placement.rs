//! Decides whether this node opens, keeps or deletes its replica of a database.

use rung_control_plane::View;
use rung_control_plane::queries::databases::postgres as plan;
use rung_control_plane::state::ShardRecord;
use rung_host::Host;
use rung_proto::{GroupId, NodeId};

use crate::member::Member;
use crate::member::manager::Observed;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// With `founds`, this node initializes the database.
    Open {
        founds: bool,
    },
    TakePart,
    Leave,
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Facts {
    is_open: bool,
    /// See [`Host::is_current`].
    is_current: bool,
    has_log: bool,
    is_wanted: bool,
    may_leave: bool,
}

/// `member` is the replica, if it is open.
pub fn action(host: &Host, shard: &ShardRecord, member: Option<&Member>, now: &Observed) -> Action {
    let facts = Facts {
        is_open: member.is_some(),
        is_current: host.is_current(&now.state),
        has_log: host.consensus.has_replica(shard.group),
        is_wanted: plan::copies(shard, &now.state, &now.view).contains(&host.id),
        may_leave: member
            .is_some_and(|member| may_leave(host.id, shard.group, member.term_number(), &now.view)),
    };
    decide(host.id, shard, facts)
}

fn decide(me: NodeId, shard: &ShardRecord, facts: Facts) -> Action {
    let founds = shard.founder == Some(me) && !shard.founded;
    match (facts.is_open, shard.founded) {
        // Once there is a Raft log, the log decides what the replica is.
        (false, _) if facts.has_log => Action::Open { founds },
        (false, false) if founds && facts.is_current => Action::Open { founds },
        (false, true) if facts.is_wanted && facts.is_current => Action::Open { founds },
        (true, false) if !founds && facts.is_current => Action::Leave,
        (true, true) if !facts.is_wanted && facts.may_leave => Action::Leave,
        (true, _) => Action::TakePart,
        (false, _) => Action::Nothing,
    }
}

/// A replica is deleted only when the primary, in a term at least as recent as the replica's,
/// reports that this node is not a member. A replica that knows no term cannot recognize a deposed
/// primary, so a majority of the voters must report the primary's term.
fn may_leave(me: NodeId, group: GroupId, term: u64, view: &View) -> bool {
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
                database: "shop".to_owned(),
                shard: 0,
                group: GroupId(7),
                kind: if node == voters[0] { CopyKind::Primary } else { CopyKind::Replica },
                state: CopyState::Serving,
                generation: 1,
                epoch,
                sequence: 0,
                lag_ms: None,
                voters: voters.to_vec(),
                learners: Vec::new(),
                problem: None,
                snapshot_bytes: 0,
                last: None,
                sealed: None,
                archive: None,
                scrub: None,
                abstains: false,
                is_unfit: false,
                blocker: None,
                is_changing: false,
            });
            view.soft.insert(node, soft.into());
            view.members.insert(node, Liveness { state: NodeState::Alive, since_ms: 0 });
        }
        view
    }

    #[test]
    fn a_replica_that_never_joined_leaves_unless_the_primary_is_deposed() {
        assert!(may_leave(ME, GroupId(7), 0, &view([2, 2, 1])));
        assert!(!may_leave(ME, GroupId(7), 0, &view([2, 3, 3])));
        assert!(!may_leave(ME, GroupId(7), 3, &view([2, 2, 2])));
        assert!(!may_leave(NodeId(3), GroupId(7), 0, &view([2, 2, 2])), "it is a voter");
    }

    #[test]
    fn a_database_is_made_only_by_whom_the_newest_state_says_and_once() {
        let decide = |founder, founded, facts| decide(ME, &shard(founder, founded), facts);
        let nothing = Facts::default();
        let current = Facts { is_current: true, ..nothing };
        assert_eq!(decide(1, false, current), Action::Open { founds: true });
        assert_eq!(decide(1, false, nothing), Action::Nothing, "it may have been made long ago");
        assert_eq!(decide(1, true, current), Action::Nothing, "it is no longer a replica");
        let wanted = Facts { is_wanted: true, ..current };
        assert_eq!(decide(1, true, wanted), Action::Open { founds: false });
        let has_log = Facts { has_log: true, ..nothing };
        assert_eq!(decide(2, true, has_log), Action::Open { founds: false });
        let member = Facts { is_open: true, ..current };
        assert_eq!(decide(2, false, member), Action::Leave, "another node initializes it");
        assert_eq!(decide(2, true, member), Action::TakePart);
        assert_eq!(decide(2, true, Facts { may_leave: true, ..member }), Action::Leave);
        let stays = Facts { may_leave: true, is_wanted: true, ..member };
        assert_eq!(decide(2, true, stays), Action::TakePart);
    }
}
