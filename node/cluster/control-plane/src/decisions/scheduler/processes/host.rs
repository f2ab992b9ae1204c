//! The capacity of a node, and the load that processes put on it.

use std::collections::BTreeMap;

use rung_api::soft::HostStatus;
use rung_bundle::manifest::ResourceLimits;

use super::{Group, TIERS};
use crate::queries::roles;
use crate::queries::view::View;
use crate::state::{NodeRecord, Pin, State};

/// The share of a fully used resource.
pub(super) const FULL: u64 = 1_000_000;
/// Weighs the number of processes against their memory and CPU, so that idle ones spread too.
/// It is not a limit.
const PROCESSES_PER_CORE: u64 = 20;
/// Assumed until some node has reported its capacity.
const DEFAULT_CAPACITY: Load =
    Load { memory: 8 << 30, millicpus: 4_000, processes: 4 * PROCESSES_PER_CORE };

/// An amount of each resource.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub memory: u64,
    pub millicpus: u64,
    pub processes: u64,
}

impl Load {
    /// One process with these limits.
    pub fn declared(limits: ResourceLimits) -> Self {
        let millicpus = limits.millicpus.map_or(0, u64::from);
        Self { memory: limits.memory_bytes.unwrap_or(0), millicpus, processes: 1 }
    }

    /// Adds `other` `count` times. A negative count subtracts.
    pub fn plus(self, other: Self, count: i64) -> Self {
        let add = |sum: u64, each: u64| {
            sum.saturating_add_signed(each.cast_signed().saturating_mul(count))
        };
        Self {
            memory: add(self.memory, other.memory),
            millicpus: add(self.millicpus, other.millicpus),
            processes: add(self.processes, other.processes),
        }
    }
}

/// A node's relation to the `web` or the `worker` role.
pub(super) struct Tier {
    /// Whether running processes may stay.
    pub may_keep: bool,
    /// Whether new processes may start.
    pub accepts: bool,
    pub is_owner: bool,
    pub is_pinned: bool,
    pub is_occupied: bool,
    pub planned: i64,
    /// Orders equally loaded nodes. Voters come last, so that the loss of the control group stops
    /// no app, and public nodes before them.
    pub penalty: u8,
}

/// A node, with the processes that are planned for it.
pub(crate) struct Host<'a> {
    pub node: &'a NodeRecord,
    pub capacity: Load,
    pub load: Load,
    /// The largest share of a resource that `load` uses.
    pub(super) share: u64,
    pub(super) dc: usize,
    pub(super) tiers: [Tier; 2],
    pub(super) platform: Option<&'a str>,
    pub(super) has_reported: bool,
    pub(super) last_placed_ms: u64,
    /// The measured part of `load`.
    pub(super) measured: Load,
    /// Less than 5% of the memory is available, for example because of a database.
    is_low_on_memory: bool,
    apps: BTreeMap<&'a str, i64>,
}

fn capacity(status: &HostStatus) -> Option<Load> {
    let (memory, cores) = (status.memory_total, u64::from(status.cores));
    let load = Load { memory, millicpus: cores * 1_000, processes: cores * PROCESSES_PER_CORE };
    (memory > 0 && cores > 0).then_some(load)
}

impl<'a> Host<'a> {
    /// Every node in join order, without load.
    pub(super) fn all(dcs: &[String], state: &'a State, view: &'a View) -> Vec<Self> {
        let evacuated = TIERS.map(|role| roles::evacuated_node(role, state, view));
        let typical = view.soft.values().find_map(|it| capacity(&it.host));
        let mut nodes: Vec<&NodeRecord> = state.nodes.values().collect();
        nodes.sort_by_key(|node| (node.joined, node.id));
        let host = |node: &'a NodeRecord| {
            let status = view.soft.get(&node.id).map(|it| it.host).unwrap_or_default();
            let penalty = 4 * u8::from(view.voters.contains(&node.id))
                + 2 * u8::from(roles::is_public(node.id, state));
            let tier = |tier: usize| {
                let role = TIERS[tier];
                let may_keep =
                    roles::may_keep(node, role, view) && evacuated[tier] != Some(node.id);
                let is_owner = state.owns(node.id, role);
                Tier {
                    may_keep,
                    accepts: may_keep && !node.cordoned && view.is_up(node.id),
                    is_owner,
                    is_pinned: node.pins.get(&role) == Some(&Pin::Include),
                    is_occupied: false,
                    planned: 0,
                    penalty: penalty + u8::from(!is_owner),
                }
            };
            Self {
                node,
                capacity: capacity(&status).or(typical).unwrap_or(DEFAULT_CAPACITY),
                load: Load::default(),
                share: 0,
                dc: dcs.iter().position(|dc| *dc == node.dc).unwrap_or(0),
                tiers: [tier(0), tier(1)],
                platform: view.platform(node.id),
                has_reported: capacity(&status).is_some(),
                last_placed_ms: 0,
                measured: Load::default(),
                is_low_on_memory: (1..status.memory_total / 20).contains(&status.memory_available),
                apps: BTreeMap::new(),
            }
        };
        nodes.into_iter().map(host).collect()
    }

    /// Adds processes of a group, or removes them if `count` is negative.
    pub(super) fn charge(&mut self, group: &Group<'a>, count: i64) {
        self.load = self.load.plus(group.demand, count);
        self.measured = self.measured.plus(group.measured, count);
        self.share = self.share_of(self.load);
        self.tiers[group.tier].planned += count;
        let of_app = self.apps.entry(&group.app.name).or_default();
        *of_app += count;
        if *of_app == 0 {
            self.apps.remove(group.app.name.as_str());
        }
    }

    /// The shares of the node's memory, CPU and processes that a load uses.
    pub(super) fn shares(&self, load: Load) -> [u64; 3] {
        [
            load.memory.saturating_mul(FULL) / self.capacity.memory,
            load.millicpus.saturating_mul(FULL) / self.capacity.millicpus,
            load.processes.saturating_mul(FULL) / self.capacity.processes,
        ]
    }

    pub fn share_of(&self, load: Load) -> u64 {
        let [memory, cpu, processes] = self.shares(load);
        memory.max(cpu).max(processes)
    }

    /// Whether the node has the memory and CPU for this total load.
    pub fn fits(&self, load: Load) -> bool {
        load.memory <= self.capacity.memory
            && load.millicpus <= self.capacity.millicpus
            && !self.is_low_on_memory
    }

    pub fn accepts_processes(&self) -> bool {
        self.tiers.iter().any(|tier| tier.accepts)
    }

    pub fn runs(&self, app: &str) -> bool {
        self.apps.contains_key(app)
    }

    /// Whether the node runs only this app and is less than half full. Separating the app's
    /// processes would gain nothing, and would put some of them on voters.
    pub(super) fn is_ample_for(&self, app: &str) -> bool {
        self.share < FULL / 2 && self.apps.len() == 1 && self.runs(app)
    }

    /// Whether an operator has pinned the role here, and exactly `count` processes use it.
    pub(super) fn is_pinned_with(&self, tier: usize, count: i64) -> bool {
        self.tiers[tier].is_pinned && self.tiers[tier].planned == count
    }
}
