//! How far `ctl grow` widens each tier, and what it leaves to the operator.
//!
//! Measurements decide whether a tier grows, and the number of nodes decides how far. Noise in the
//! measurements therefore does not change the targets.

use rung_proto::Role;
use rung_proto::run::Usage;

use crate::queries::cpu::{self, reports};
use crate::queries::roles::candidates;
use crate::queries::view::View;
use crate::state::words::{cores, count};
use crate::state::{AppRecord, DatabaseRecord, MAX_INSTANCES, Pin, State, role_of};

/// The smallest CPU use that nodes report reliably for a process, in thousandths of a core.
const MIN_PROCESS_CPU: u32 = 20;

pub enum Part<'a> {
    Pool,
    Nodes,
    Processes { app: &'a str, process: Option<&'a str> },
}

pub struct Target<'a> {
    pub part: Part<'a>,
    pub count: u32,
    pub reason: String,
}

pub struct Growth<'a> {
    pub targets: Vec<Target<'a>>,
    pub decisions: Vec<String>,
    role: Role,
    /// The number of nodes that may have the role.
    nodes: u32,
    state: &'a State,
    view: &'a View,
}

/// The size of each of a store's shards, by number.
pub fn shard_sizes(store: &DatabaseRecord, view: &View) -> impl Iterator<Item = (u32, u64)> {
    store.shards.iter().map(move |(number, shard)| {
        let replicas = reports(view).flat_map(|node| &node.replica_use);
        let sizes = replicas.filter(|it| it.group == shard.group).map(|it| it.bytes);
        (*number, sizes.max().unwrap_or(0))
    })
}

pub fn stored_mib(store: &DatabaseRecord, view: &View) -> u64 {
    shard_sizes(store, view).map(|(_, bytes)| bytes).sum::<u64>().div_ceil(1 << 20)
}

impl<'a> Growth<'a> {
    pub fn of(role: Role, state: &'a State, view: &'a View) -> Self {
        let nodes = candidates(role, state, view).len() as u32;
        let (targets, decisions) = (Vec::new(), Vec::new());
        let mut growth = Self { targets, decisions, role, nodes, state, view };
        match role {
            Role::Db | Role::Queue | Role::Files | Role::Redis => growth.widen_pool(),
            Role::Lb | Role::Cdn | Role::Cache => growth.add_nodes(),
            Role::Web | Role::Worker => {
                for app in state.apps.values() {
                    let processes = app.processes().filter(|it| role_of(*it) == role);
                    processes.for_each(|process| growth.add_processes(app, process));
                }
            }
            // More name servers need a change at the registrar, and more voters add no capacity.
            Role::Dns | Role::Control => {}
        }
        growth
    }

    fn cpu(&self) -> f64 {
        reports(self.view).map(|node| cpu::measured(self.role, node)).sum()
    }

    fn widen_pool(&mut self) {
        let Self { role, nodes, state, view, .. } = *self;
        let sizes = Vec::from_iter(state.stores_of(role).map(|it| (stored_mib(it, view), it)));
        let Some((mib, largest)) = sizes.iter().max_by_key(|(mib, _)| *mib) else { return };
        let way_out = match role {
            Role::Files => Some("set `[files] endpoint` to an outside S3 service"),
            Role::Queue | Role::Redis => Some("divide the app or use an outside service"),
            _ => None,
        };
        self.decisions.extend(way_out.map(|way_out| {
            let store = largest.kind.describe(largest.owner());
            format!("{store} ({mib} MiB) must fit on one machine; past that, {way_out}")
        }));
        if state.pool_size(role) >= nodes as usize {
            return;
        }
        if state.scheduling.pool(role).fixed {
            let next = format!("`ctl scale {role} --pool auto` lets it grow");
            return self.decisions.push(format!("the {role} pool has a fixed size; {next}"));
        }
        let mib: u64 = sizes.iter().map(|(mib, _)| mib).sum();
        let reason = format!("it stores {mib} MiB and uses {}", cores(self.cpu()));
        self.targets.push(Target { part: Part::Pool, count: nodes, reason });
    }

    fn add_nodes(&mut self) {
        let Self { role, nodes, state, view, .. } = *self;
        let keys: u64 = reports(view).flat_map(|node| &node.caches).map(|it| it.keys).sum();
        let is_used = self.cpu() >= cpu::IDLE || role == Role::Cache && keys > 0;
        if !is_used || !(1..nodes).contains(&state.role(role).want) {
            return;
        }
        if state.nodes.keys().any(|node| state.pin(*node, role) == Some(Pin::Include)) {
            let next = format!("`ctl role add NODE {role}` adds one");
            return self.decisions.push(format!("{role} is pinned to chosen nodes; {next}"));
        }
        if role == Role::Cache
            && let Some(app) = self.app_with_undivided_cache()
        {
            return self.decisions.push(format!(
                "{app} uses cache keys without a common hash tag in transactions, scripts or \
                 commands, which need one node; `ctl scale cache {nodes}` distributes them anyway"
            ));
        }
        let reason = match role {
            Role::Cache => {
                format!("it holds {} and uses {}", count(keys, "key"), cores(self.cpu()))
            }
            _ => format!("it uses {}", cores(self.cpu())),
        };
        self.targets.push(Target { part: Part::Nodes, count: nodes, reason });
    }

    /// An app that relies on having all of its keys on the only cache node of a data center.
    fn app_with_undivided_cache(&self) -> Option<&'a str> {
        let Self { state, view, .. } = *self;
        let owners = state.role(Role::Cache).owners;
        let dc = |node| state.nodes.get(node).map(|record| &record.dc);
        let is_alone = |node| owners.keys().filter(|other| dc(*other) == dc(node)).count() == 1;
        let alone = owners.keys().filter(|node| is_alone(*node));
        let mut caches = alone.filter_map(|node| view.soft.get(node)).flat_map(|soft| &soft.caches);
        caches.find(|cache| cache.needs_one_node).map(|cache| cache.app.as_str())
    }

    fn add_processes(&mut self, app: &'a AppRecord, process: Option<&'a str>) {
        let Self { role, state, view, .. } = *self;
        let is_at_home = |node| !state.is_away(node, app.home_of(process));
        let mut hosts = candidates(role, state, view);
        hosts.retain(|node| is_at_home(node.id));
        let nodes = hosts.len() as u32;
        let instances = state.processes_of(&app.name, process).filter(|it| is_at_home(it.node));
        let statuses = instances.filter_map(|it| view.instance(it.node, it.id));
        let (current, averages): (Vec<Usage>, Vec<Usage>) =
            statuses.filter_map(|it| it.usage.zip(it.average_usage)).unzip();
        let want = app.want(process);
        if want == 0 || nodes == 0 || averages.iter().all(|it| it.millicpus < MIN_PROCESS_CPU) {
            return;
        }
        let mean =
            |all: &[Usage]| all.iter().map(|it| it.millicpus).sum::<u32>() / all.len() as u32;
        let hosts = || hosts.iter().filter_map(|it| Some(view.soft.get(&it.id)?.host));
        let mut count = nodes;
        if [&current, &averages].iter().all(|all| cpu::ONE_THREAD.contains(&mean(all))) {
            count = (want * 2).next_multiple_of(nodes).min(hosts().map(|it| it.cores).sum());
        }
        let bytes = averages.iter().map(|it| it.memory_bytes).fold(1, u64::max);
        let fitting = hosts().map(|it| it.memory_total).sum::<u64>() / 2 / bytes;
        let count = count.min(fitting.min(MAX_INSTANCES.into()) as u32);
        if count <= want
            || process.is_none() && app.mounts_volume(None)
            || app.own_files(process).is_some()
        {
            return;
        }
        let name = format!("{}/{}", app.name, process.unwrap_or("web"));
        let command = match process {
            Some(_) => format!("ctl scale {name}"),
            None => format!("ctl scale --app {} web", app.name),
        };
        match app.scale(process) {
            Some(scale) if want < scale.max => {}
            Some(scale) => self.decisions.push(format!(
                "{name} is at its maximum; `{command} {}..{count}` raises it",
                scale.min
            )),
            None if want == 1 => self.decisions.push(format!(
                "{name} has one instance; if several may run at once, run `{command} {count}`"
            )),
            None => {
                let reason = format!("each uses {}", cores(mean(&averages).into()));
                let part = Part::Processes { app: &app.name, process };
                self.targets.push(Target { part, count, reason });
            }
        }
    }
}
