//! Whether new stores can fail over yet. Each starts with its primary as the only voter.

use rung_api::soft::CopyKind;
use rung_proto::NodeId;

use super::{copies, postgres, voter_count};
use crate::queries::roles::candidates;
use crate::queries::view::View;
use crate::state::{DatabaseRecord, ShardRecord, State, StoreKind};

pub(crate) struct MissingVotes {
    pub summary: String,
    /// Whether waiting can help. It cannot if only nodes that are down are missing.
    pub is_pending: bool,
}

/// A shard of these stores that lacks votes, preferably one that will get them.
pub(crate) fn missing_votes(stores: &[String], state: &State, view: &View) -> Option<MissingVotes> {
    let stores = stores.iter().filter_map(|name| state.databases.get(name));
    let missing = stores.flat_map(|store| {
        store.shards.values().filter_map(move |shard| of_shard(store, shard, state, view))
    });
    missing.min_by_key(|it| !it.is_pending)
}

pub(super) fn of_shard(
    store: &DatabaseRecord,
    shard: &ShardRecord,
    state: &State,
    view: &View,
) -> Option<MissingVotes> {
    let voters = view.primary(shard.group).map_or(&[][..], |(_, primary)| &primary.voters);
    let votes = |node: &&NodeId| {
        view.is_up(**node)
            && view.copy(**node, shard.group).is_some_and(|it| {
                it.voters.contains(node)
                    && !it.is_changing
                    && (it.kind == CopyKind::Witness || view.is_current(**node, shard.group))
            })
    };
    let have = voters.iter().filter(votes).count();
    let mut members = copies(shard, state);
    members.extend(shard.witness);
    // The scheduler may not have assigned all replicas yet.
    let mut hosts = candidates(store.kind.role(), state, view);
    hosts.retain(|it| store.kind != StoreKind::Postgres || postgres::can_run(it.id, shard, view));
    let expected = |members: usize, hosts: usize| {
        voter_count(members.max(state.replica_count(store).min(hosts)))
    };
    let down = state.nodes.keys().filter(|node| !view.is_up(**node)).count();
    let wanted = expected(members.len(), hosts.len() + down);
    let reachable = expected(members.iter().filter(|it| view.is_up(**it)).count(), hosts.len());
    (have < wanted).then(|| MissingVotes {
        summary: format!("{} has {have} of {wanted} voters", store.name),
        is_pending: have < reachable,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decisions::databases::tests::with_database;
    use crate::samples::kill;

    #[test]
    fn an_unfinished_change_is_awaited_and_a_node_that_is_down_is_not() {
        let (machine, mut view) = with_database(&["east"; 3]);
        let is_pending = |view: &View| {
            missing_votes(&["photos".to_owned()], &machine.state, view).map(|it| it.is_pending)
        };
        assert_eq!(is_pending(&view), None);
        view.soft.get_mut(&NodeId(3)).unwrap().databases[0].is_changing = true;
        assert_eq!(is_pending(&view), Some(true));
        kill(&mut view, 3);
        assert_eq!(is_pending(&view), Some(false));
    }
}
