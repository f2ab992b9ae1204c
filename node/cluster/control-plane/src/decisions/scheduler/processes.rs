//! The placement of web processes and workers, for all apps together.
//!
//! A [`Layout`] is built once per reconcile pass. It leaves every process on its node if it may
//! stay there, and chooses nodes for the missing ones. [`Layout::rebalance`] then adds a few
//! optional moves. The `web` and `worker` roles follow the processes.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use crate::decisions::instances::singleton;
use crate::decisions::rollout::probation::Trial;
use crate::queries::view::View;
use crate::state::rules::{Owners, rules};
use crate::state::{InstanceRecord, State};

mod distribute;
mod group;
mod host;
mod moves;
mod shortage;

pub(crate) use group::Group;
pub(crate) use host::{Host, Load};
pub use moves::planned_moves;
pub(crate) use shortage::after_deploy;
pub use shortage::shortages;

/// The roles that run processes. A *tier* is an index into this array.
const TIERS: [Role; 2] = [Role::Web, Role::Worker];
/// The number of groups that get additional nodes in one pass. The others wait for the next pass.
const MAX_SEARCHES: usize = 32;

/// The nodes on which the processes of all apps should run.
pub(crate) struct Layout<'a> {
    state: &'a State,
    view: &'a View,
    /// In join order. Groups refer to hosts by their index.
    pub hosts: Vec<Host<'a>>,
    /// Sorted by the app's name.
    pub groups: Vec<Group<'a>>,
    data_centers: usize,
}

impl<'a> Layout<'a> {
    pub fn new(state: &'a State, view: &'a View) -> Self {
        let dcs = state.data_centers();
        let mut hosts = Host::all(&dcs, state, view);
        let indexes = hosts.iter().enumerate().map(|(index, it)| (it.node.id, index)).collect();
        let mut by_app: BTreeMap<&str, Vec<&InstanceRecord>> = BTreeMap::new();
        for record in state.instances.values() {
            by_app.entry(&record.app).or_default().push(record);
        }
        let (mut groups, consumers) = (Vec::new(), singleton::consumers(view));
        for app in state.apps.values() {
            let mut kinds: BTreeMap<_, _> = app.processes().map(|it| (it, Vec::new())).collect();
            for record in by_app.remove(app.name.as_str()).unwrap_or_default() {
                kinds.entry(record.process.as_deref()).or_default().push(record);
            }
            for (process, instances) in kinds {
                let mut group = Group::new(app, process, instances, &dcs, view);
                group.is_singleton = singleton::is_singleton(&group, &consumers);
                if group.want == 0 {
                    let trial = Trial::of(&app.name, process, state);
                    group.want = trial.is_some_and(|it| it.needs_instance(app, &dcs)).into();
                }
                group.occupy(&mut hosts, &indexes, state, view);
                groups.push(group);
            }
        }
        let mut searches = 0;
        for group in &mut groups {
            group.add_distant_processes(&hosts);
            let is_short = group.is_short(&hosts);
            if is_short || group.on.values().sum::<u32>() > group.want {
                let may_search = is_short && searches < MAX_SEARCHES;
                distribute::distribute(group, &mut hosts, may_search);
                searches += usize::from(may_search && group.starts_processes(&hosts));
            }
        }
        Self { state, view, hosts, groups, data_centers: dcs.len() }
    }

    pub fn groups_of(&self, app: &str) -> &[Group<'a>] {
        let start = self.groups.partition_point(|it| it.app.name.as_str() < app);
        &self.groups[start..self.groups.partition_point(|it| it.app.name.as_str() <= app)]
    }

    /// Whether an app's web processes can run in the region of `dc`.
    pub fn can_serve_in(&self, app: &str, dc: &str) -> bool {
        let mut web = self.groups_of(app).iter().filter(|group| group.process.is_none());
        web.all(|group| group.can_run_in(dc, &self.hosts, self.state))
    }

    /// The number of a group's processes on each node, including data centers that the first
    /// deploy has not reached yet, but not those whose release has no such process.
    pub fn counts(&self, group: &Group) -> BTreeMap<NodeId, u32> {
        let mut counts = BTreeMap::new();
        for (index, count) in &group.on {
            let node = self.hosts[*index].node;
            if group.app.target(&node.dc).is_none_or(|it| group.app.has(it, group.process)) {
                counts.insert(node.id, *count);
            }
        }
        counts
    }

    /// The nodes that should have the `web` or the `worker` role.
    pub fn owners(&self, role: Role) -> BTreeSet<NodeId> {
        let tier = usize::from(role == Role::Worker);
        let needs_role = |host: &&Host| {
            let it = &host.tiers[tier];
            let is_pinned = it.is_pinned && (it.accepts || it.is_owner);
            it.may_keep && (it.planned > 0 || it.is_occupied || is_pinned)
        };
        let mut owners: Vec<&Host> = self.hosts.iter().filter(needs_role).collect();
        // A role is never released by its last owner, so that owner needs a successor to drain.
        let needs_owner = rules(role).owners != Owners::Processes { least: 0 }
            || self.groups.iter().any(|group| group.tier == tier)
            || self.hosts.iter().any(|host| host.tiers[tier].is_owner);
        if owners.is_empty() && needs_owner {
            let eligible = self.hosts.iter().filter(|host| {
                let it = &host.tiers[tier];
                it.accepts || (it.may_keep && it.is_owner && !host.node.cordoned)
            });
            owners.extend(eligible.min_by_key(|host| host.tiers[tier].penalty));
        }
        owners.into_iter().map(|host| host.node.id).collect()
    }
}

#[cfg(test)]
mod tests;
