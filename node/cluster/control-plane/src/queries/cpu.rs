//! Attributes the CPU time that nodes have measured to roles, processes and shards. All amounts
//! are in thousandths of a core.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rung_api::soft::NodeSoftState;
use rung_proto::{NodeId, Role};

use crate::queries::view::View;
use crate::state::{DatabaseRecord, State};

/// A process that uses this much is taken to be limited by one thread.
pub const ONE_THREAD: RangeInclusive<u32> = 800..=1100;
/// A role or shard that uses less is idle.
pub const IDLE: f64 = 5.0;

/// One role on one node, with its part of the threads that all roles share.
#[derive(Clone, Copy, Default)]
pub struct RoleUse {
    pub total: f64,
    pub busiest_thread: u32,
}

pub struct HotPrimary<'a> {
    pub store: &'a DatabaseRecord,
    pub shard: u32,
    pub node: NodeId,
    pub cpu: f64,
}

/// The reports of the nodes that are up.
pub fn reports(view: &View) -> impl Iterator<Item = &NodeSoftState> {
    view.soft.values().map(|soft| &**soft).filter(|soft| view.is_up(soft.node))
}

/// The use of a role's own threads on a node.
pub fn measured(role: Role, node: &NodeSoftState) -> f64 {
    node.role_cpu.iter().find(|it| it.role == Some(role)).map_or(0.0, |it| it.millicpus.into())
}

/// Divides each node's shared threads among the roles, in proportion to the roles' own threads.
pub fn by_role(state: &State, view: &View) -> BTreeMap<(NodeId, Role), RoleUse> {
    // Shared threads serve the requests that a role's clients send from other nodes.
    let remote = Role::ALL.map(|role| {
        let (owners, others): (Vec<_>, Vec<_>) =
            reports(view).partition(|node| state.owns(node.node, role));
        let sent: f64 = others.iter().map(|node| measured(role, node)).sum();
        (role, sent / owners.len().max(1) as f64)
    });
    let mut uses = BTreeMap::new();
    for node in reports(view) {
        let threads = |role| node.role_cpu.iter().find(|it| it.role == role).copied();
        let weights = remote.map(|(role, sent)| {
            (role, measured(role, node) + if state.owns(node.node, role) { sent } else { 0.0 })
        });
        let sum = weights.iter().map(|(_, weight)| weight).sum::<f64>().max(IDLE);
        for (role, weight) in weights {
            let [own, shared] = [Some(role), None].map(|it| threads(it).unwrap_or_default());
            let total = f64::from(own.millicpus) + f64::from(shared.millicpus) * weight / sum;
            let is_main = weight > 0.0 && weights.iter().all(|(_, other)| *other <= weight);
            let shared_thread = if is_main { shared.busiest_thread } else { 0 };
            let busiest_thread = own.busiest_thread.max(shared_thread);
            uses.insert((node.node, role), RoleUse { total, busiest_thread });
        }
    }
    uses
}

/// The primaries that use at least a quarter as much as the hottest. A role's use of a node is
/// divided among its primaries there by their write rates.
pub fn hot_primaries<'a>(state: &'a State, view: &View) -> Vec<HotPrimary<'a>> {
    let mut led: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for store in state.databases.values().filter(|store| !store.is_inactive()) {
        for (shard, record) in &store.shards {
            let Some((node, _)) = view.primary(record.group) else { continue };
            let used = view.soft[&node].replica_use.iter().find(|it| it.group == record.group);
            let weight = 1.0 + used.map_or(0.0, |it| f64::from(it.write_rate));
            led.entry((node, store.kind.role())).or_default().push((store, *shard, weight));
        }
    }
    let mut primaries = Vec::new();
    for ((node, role), shards) in led {
        let unit = measured(role, &view.soft[&node]) / shards.iter().map(|it| it.2).sum::<f64>();
        for (store, shard, weight) in shards {
            primaries.push(HotPrimary { store, shard, node, cpu: weight * unit });
        }
    }
    let min = primaries.iter().map(|it| it.cpu / 4.0).fold(IDLE, f64::max);
    primaries.retain(|it| it.cpu >= min);
    primaries
}
