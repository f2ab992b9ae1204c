//! Finds the replicas that a change concerns, so that idle ones are not woken.

use std::collections::BTreeSet;
use std::sync::Arc;

use rung_api::soft::NodeSoftState;
use rung_control_plane::State;
use rung_control_plane::state::StoreKind;
use rung_proto::GroupId;

use crate::local::tell::matters;
use crate::supervisor::Observed;

/// The groups whose inputs differ between two passes. `None` means all groups.
pub fn affected_groups(before: &Observed, now: &Observed) -> Option<BTreeSet<GroupId>> {
    let nodes = |it: &Observed| {
        let members = it.view.members.iter();
        Vec::from_iter(
            members.map(|(id, member)| (*id, member.state, it.view.soft.contains_key(id))),
        )
    };
    if !Arc::ptr_eq(&before.state, &now.state)
        || before.reports.len() != now.reports.len()
        || nodes(before) != nodes(now)
    {
        return None;
    }
    let mut groups = BTreeSet::new();
    for (old, new) in differing(&before.reports, &now.reports) {
        groups.extend(changed_on_node(old, new, &now.state)?);
    }
    Some(groups)
}

/// Whether a replica or a directory may have to change.
pub fn concerns_stores(before: &Observed, now: &Observed) -> bool {
    affected_groups(before, now).is_none_or(|groups| !groups.is_empty())
        || differing(&before.reports, &now.reports).any(|(old, new)| old.shards != new.shards)
}

/// Whether a directory may have to change. Rebuilding them visits every shard of the cluster, so
/// the progress of writes must not cause it.
pub fn concerns_routes(before: &Observed, now: &Observed) -> bool {
    affected_groups(before, now).is_none()
        || differing(&before.reports, &now.reports).any(|(old, new)| {
            old.shards != new.shards
                || differing(&old.databases, &new.databases).any(|(old, new)| matters(new, old))
        })
}

fn changed_on_node(
    old: &NodeSoftState,
    new: &NodeSoftState,
    state: &State,
) -> Option<Vec<GroupId>> {
    let outline = |it: &NodeSoftState| {
        let replicas = Vec::from_iter(it.databases.iter().map(|it| (it.group, it.generation)));
        (it.node, it.incarnation, it.buckets.len(), replicas)
    };
    if outline(old) != outline(new)
        || old.upgrade != new.upgrade
        || old.unreachable != new.unreachable
    {
        return None;
    }
    let buckets = differing(&old.buckets, &new.buckets).filter_map(|(_, bucket)| {
        Some(state.databases.get(&StoreKind::Files.name_for(&bucket.app))?.shards.get(&0)?.group)
    });
    Some(differing(&old.databases, &new.databases).map(|(_, it)| it.group).chain(buckets).collect())
}

fn differing<'a, T: PartialEq>(old: &'a [T], new: &'a [T]) -> impl Iterator<Item = (&'a T, &'a T)> {
    old.iter().zip(new).filter(|(old, new)| old != new)
}

#[cfg(test)]
mod tests {
    use rung_control_plane::View;

    use super::*;
    use crate::embedded::recover::tests::peer;

    #[test]
    fn a_write_wakes_one_replica_and_a_host_sample_none() {
        let (state, group) = (Arc::new(State::default()), GroupId(5));
        let observe = |edit: fn(&mut NodeSoftState)| {
            let mut node = peer(1, group);
            node.databases.extend(peer(1, GroupId(6)).databases.clone());
            edit(&mut node);
            Observed { state: Arc::clone(&state), view: View::default(), reports: vec![node] }
        };
        let after =
            |edit: fn(&mut NodeSoftState)| affected_groups(&observe(|_| {}), &observe(edit));
        assert_eq!(after(|node| node.host.cpu = 0.5), Some(BTreeSet::new()));
        assert_eq!(after(|node| node.databases[0].sequence += 1), Some([group].into()));
        assert_eq!(after(|node| node.databases[0].generation += 1), None);
        assert_eq!(after(|node| node.databases.clear()), None);
        let reroutes =
            |edit: fn(&mut NodeSoftState)| concerns_routes(&observe(|_| {}), &observe(edit));
        assert!(!reroutes(|node| node.databases[0].sequence += 1));
        assert!(reroutes(|node| node.databases[0].epoch += 1));
        assert!(reroutes(|node| node.databases[1].voters.push(rung_proto::NodeId(9))));
        assert!(reroutes(|node| node.databases.clear()));
    }
}
