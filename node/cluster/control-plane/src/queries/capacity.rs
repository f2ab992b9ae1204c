//! Computes each tier's use, headroom and bottleneck for `ctl capacity`.

use std::collections::BTreeMap;

use rung_api::TierCapacity;
use rung_api::soft::NodeSoftState;
use rung_proto::{NodeId, Role};

use crate::queries::cpu::{self, RoleUse};
use crate::queries::growth::Growth;
use crate::queries::regions::has_single_cache;
use crate::queries::roles::{candidates, owners};
use crate::queries::view::View;
use crate::state::rules::rules;
use crate::state::{State, StoreKind, role_of};

/// Tiers with no more headroom than this are all full, and are ranked by their own use.
const EXHAUSTED: f64 = 0.1;
/// A thread that is less busy is not reported, in thousandths of a core.
const BUSY_THREAD: u32 = 500;
/// A tier with a smaller part of what its fullest machines use does not cause their load.
const MIN_OWN_SHARE: f64 = 0.2;
/// Machines whose use differs by less are equally full.
const SIMILAR_USE: f64 = 0.1;
/// An instance that uses less, in thousandths of a core, mostly waits.
const BUSY_INSTANCE: u32 = 200;

const TIERS: [Role; 10] = {
    use Role::{Cache, Cdn, Db, Dns, Files, Lb, Queue, Redis, Web, Worker};
    [Web, Worker, Db, Lb, Files, Queue, Redis, Cache, Cdn, Dns]
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Cpu,
    Memory,
    Disk,
}

/// An amount of one resource on one node.
#[derive(Clone, Copy)]
struct Use {
    total: f64,
    used: f64,
    /// The part of `used` that is attributed to the tier.
    own: f64,
}

struct Bottleneck {
    name: String,
    headroom: f64,
    /// The tier's largest share of a node, which ranks tiers that run on the same machines.
    share: f64,
    /// `None` if other work causes it.
    next: Option<String>,
}

struct Tier<'a> {
    role: Role,
    nodes: Vec<&'a NodeSoftState>,
    cpu: &'a BTreeMap<(NodeId, Role), RoleUse>,
    state: &'a State,
    view: &'a View,
}

/// The tiers that have a running node, the one with the least headroom first.
pub fn tiers(state: &State, view: &View) -> Vec<TierCapacity> {
    let cpu = &cpu::by_role(state, view);
    let report = |role| {
        let mut nodes: Vec<&NodeSoftState> = Vec::new();
        for node in owners(role, state, view).into_iter().filter(|node| view.is_up(*node)) {
            if let Some(soft) = view.soft.get(&node).filter(|soft| soft.host.cores > 0) {
                nodes.push(soft);
            }
        }
        if nodes.iter().any(|soft| takes_load(soft.node, role, state)) {
            nodes.retain(|soft| takes_load(soft.node, role, state));
        }
        Tier { role, nodes, cpu, state, view }.report()
    };
    let mut tiers: Vec<_> = TIERS.into_iter().filter_map(report).collect();
    let rank = |tier: &TierCapacity| tier.headroom.max(EXHAUSTED);
    tiers.sort_by(|a, b| rank(&a.0).total_cmp(&rank(&b.0)).then(b.1.total_cmp(&a.1)));
    tiers.into_iter().map(|(tier, _)| tier).collect()
}

/// Whether a node is near the home of an app that uses the role. Other roles work everywhere.
fn takes_load(node: NodeId, role: Role, state: &State) -> bool {
    state.apps.values().any(|app| match role {
        Role::Web | Role::Worker => app.processes().any(|it| {
            role_of(it) == role && app.want(it) > 0 && !state.is_away(node, app.home_of(it))
        }),
        Role::Cache if has_single_cache(app) => !state.is_away(node, app.home.as_deref()),
        Role::Cache => app.cache().is_some(),
        _ => true,
    })
}

/// Whether a web instance of the app is busy computing, or has reached its CPU limit.
pub fn has_busy_instance(app: &str, state: &State, view: &View) -> bool {
    let limit = state.apps.get(app).and_then(|it| it.manifest()?.web.limits.millicpus);
    let min = limit.map_or(BUSY_INSTANCE, |limit| BUSY_INSTANCE.min(limit / 2));
    let mut usages =
        state.processes_of(app, None).filter_map(|it| view.instance(it.node, it.id)?.usage);
    usages.any(|usage| usage.millicpus >= min)
}

fn ratio(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { part / whole } else { 0.0 }
}

fn sum(uses: &[Use], field: fn(&Use) -> f64) -> f64 {
    uses.iter().map(field).sum()
}

impl Tier<'_> {
    fn report(&self) -> Option<(TierCapacity, f64)> {
        let disk = rules(self.role).holds_copies.then_some(Resource::Disk);
        let resources = [Resource::Cpu, Resource::Memory].into_iter().chain(disk);
        let all = resources.filter_map(|it| self.bottleneck(it)).chain(self.limits());
        let first = self
            .busy_thread()
            .into_iter()
            .chain(all)
            .min_by(|a, b| a.headroom.total_cmp(&b.headroom))?;
        let used = |resource| {
            let uses = self.uses(resource);
            ratio(sum(&uses, |it| it.used), sum(&uses, |it| it.total))
        };
        let tier = TierCapacity {
            tier: self.role.to_string(),
            nodes: self.nodes.len(),
            cpu: used(Resource::Cpu),
            memory: used(Resource::Memory),
            disk: disk.map(used),
            headroom: first.headroom,
            other_load: first.next.is_none(),
            next: first.next.unwrap_or_else(|| {
                format!("no advice: its machines' {} use is not attributed to it", first.name)
            }),
            bottleneck: first.name,
            decisions: Growth::of(self.role, self.state, self.view).decisions,
        };
        Some((tier, first.share))
    }

    /// What the tier's processes or stores use on a node, by app and worker, or by store.
    fn consumers<'n>(
        &self,
        node: &'n NodeSoftState,
        resource: Resource,
    ) -> Vec<(&'n str, Option<&'n str>, u64)> {
        match (self.role, resource) {
            (Role::Web | Role::Worker, _) => {
                let own =
                    node.instances.iter().filter(|it| role_of(it.process.as_deref()) == self.role);
                Vec::from_iter(own.map(|it| {
                    let usage = it.usage.unwrap_or_default();
                    let is_cpu = resource == Resource::Cpu;
                    let amount = if is_cpu { usage.millicpus.into() } else { usage.memory_bytes };
                    (&*it.app, it.process.as_deref(), amount)
                }))
            }
            (Role::Redis, Resource::Memory) => {
                node.redis.iter().map(|it| (&*it.app, None, it.bytes)).collect()
            }
            (Role::Cache, Resource::Memory) => {
                node.caches.iter().map(|it| (&*it.app, None, it.bytes)).collect()
            }
            (_, Resource::Disk) => Vec::from_iter(node.replica_use.iter().filter_map(|it| {
                let name = &*node.databases.iter().find(|copy| copy.group == it.group)?.database;
                let role = self.state.databases.get(name)?.kind.role();
                (role == self.role).then_some((name, None, it.bytes))
            })),
            _ => Vec::new(),
        }
    }

    /// CPU is in thousandths of a core, and the others are in bytes.
    fn uses(&self, resource: Resource) -> Vec<Use> {
        let of = |node: &&NodeSoftState| {
            let (host, cpus) = (node.host, f64::from(node.host.cores) * 1000.0);
            let (total, free) = match resource {
                Resource::Cpu => (cpus, cpus * (1.0 - host.cpu)),
                Resource::Memory => (host.memory_total as f64, host.memory_available as f64),
                Resource::Disk => (host.disk_total as f64, host.disk_available as f64),
            };
            let own = if resource == Resource::Cpu && !matches!(self.role, Role::Web | Role::Worker)
            {
                self.role_use(node).total
            } else {
                self.consumers(node, resource).iter().map(|it| it.2 as f64).sum()
            };
            // The machine's CPU use is averaged over a longer time than the tier's.
            Use { total, used: (total - free).max(own.min(total)), own }
        };
        self.nodes.iter().map(of).collect()
    }

    fn bottleneck(&self, resource: Resource) -> Option<Bottleneck> {
        let uses = self.uses(resource);
        let (used, total) = (sum(&uses, |it| it.used), sum(&uses, |it| it.total));
        let lost = uses.iter().max_by_key(|it| (it.total as u64, it.own as u64))?;
        let moved = match resource {
            // The node's main consumer accounts for its other work too.
            Resource::Cpu if lost.own * 2.0 >= lost.used => lost.used,
            Resource::Cpu => lost.own,
            // Each cache node has its own limit, and no node holds two replicas of a shard.
            _ if self.role == Role::Cache => 0.0,
            _ if self.replica_counts().min().is_some_and(|count| count >= uses.len()) => 0.0,
            _ => lost.own,
        };
        let remaining = ratio(used - lost.used + moved, total - lost.total);
        // An average would hide a node that is already full.
        let fullest = uses.iter().map(|it| ratio(it.used, it.total)).fold(0.0, f64::max);
        let is_cause = uses.iter().any(|it| {
            ratio(it.used, it.total) + SIMILAR_USE >= fullest
                && ratio(it.own, it.used) >= MIN_OWN_SHARE
        });
        let name = match resource {
            Resource::Cpu => "cpu",
            Resource::Memory => "memory",
            Resource::Disk => "disk",
        };
        Some(Bottleneck {
            name: name.to_owned(),
            headroom: ((1.0 - fullest.max(remaining)) * 100.0).round() / 100.0,
            share: uses.iter().map(|it| ratio(it.own, it.total)).fold(0.0, f64::max),
            next: is_cause.then(|| self.advice(resource)),
        })
    }

    fn role_use(&self, node: &NodeSoftState) -> RoleUse {
        self.cpu.get(&(node.node, self.role)).copied().unwrap_or_default()
    }

    /// A thread can be full while its machine has idle cores.
    fn busy_thread(&self) -> Option<Bottleneck> {
        let threads = self.nodes.iter().flat_map(|node| {
            let processes = self.consumers(node, Resource::Cpu).into_iter().map(|it| it.2 as u32);
            let processes = processes.filter(|it| cpu::ONE_THREAD.contains(it));
            processes.chain([self.role_use(node).busiest_thread])
        });
        let busiest = threads.max().filter(|it| *it >= BUSY_THREAD)?.min(1000);
        let Bottleneck { share, .. } = self.bottleneck(Resource::Cpu)?;
        let next = match self.role {
            Role::Queue | Role::Redis => "divide the app, or use an outside service".to_owned(),
            _ => self.advice(Resource::Cpu),
        };
        let headroom = f64::from((1000 - busiest) / 10) / 100.0;
        Some(Bottleneck { name: "thread".to_owned(), headroom, share, next: Some(next) })
    }

    /// The configured number of replicas of each of the tier's shards.
    fn replica_counts(&self) -> impl Iterator<Item = usize> {
        let stores = self.state.databases.values().filter(|it| it.kind.role() == self.role);
        stores.flat_map(|store| vec![self.state.replica_count(store); store.shards.len()])
    }

    fn advice(&self, resource: Resource) -> String {
        self.relief(resource).unwrap_or_else(|| "use larger machines".to_owned())
    }

    /// Returns `None` if another node would take nothing from the present ones.
    fn relief(&self, resource: Resource) -> Option<String> {
        let Self { role, state, view, .. } = *self;
        let largest = |resource| {
            let mut totals: BTreeMap<_, u64> = BTreeMap::new();
            for (name, process, amount) in
                self.nodes.iter().flat_map(|it| self.consumers(it, resource))
            {
                *totals.entry((name, process)).or_default() += amount;
            }
            totals.into_iter().max_by_key(|(_, amount)| *amount).map(|(key, _)| key)
        };
        if (role, resource) == (Role::Db, Resource::Cpu)
            && let Some(database) = largest(Resource::Disk).and_then(|it| state.databases.get(it.0))
            && database.kind == crate::state::StoreKind::Postgres
            && database.shards.values().all(|shard| shard.citus_major.is_none())
            && state.replica_count(database) > 1
            && let Some(db) = state.apps.get(&database.name).and_then(|app| app.manifest()?.db)
            && !db.replica_reads
        {
            return Some(format!("deploy {} with `[db] reads = \"replicas\"`", database.name));
        }
        let wider = owners(role, state, view).len() + 1;
        let mut home = None;
        let command = match role {
            Role::Web | Role::Worker if resource == Resource::Cpu => {
                let (name, process) = largest(resource)?;
                let app = state.apps.get(name)?;
                home = app.home_of(process);
                let more = app.want(process) + 1;
                let range =
                    app.scale(process).map(|it| format!("{more}..{}", it.max.max(more + 1)));
                let count = range.unwrap_or_else(|| more.to_string());
                match process {
                    Some(worker) => format!("scale {name}/{worker} {count}"),
                    None => format!("scale web {count} --app {name}"),
                }
            }
            Role::Web | Role::Worker => {
                let processes = state.instances.values().filter(|it| it.role() == role);
                (processes.count() >= wider).then(|| "rebalance".to_owned())?
            }
            _ if !rules(role).holds_copies => {
                (resource == Resource::Cpu).then(|| format!("scale {role} {wider}"))?
            }
            _ if self.replica_counts().sum::<usize>() >= wider => {
                format!("scale {role} --pool {wider}")
            }
            Role::Db => format!("shard split {}", largest(Resource::Disk)?.0),
            _ => return None,
        };
        let mut spare = candidates(role, state, view).into_iter().map(|node| node.id);
        Some(match (spare.any(|it| !state.owns(it, role) && !state.is_away(it, home)), home) {
            (true, _) => format!("`ctl {command}`"),
            (false, Some(dc)) => format!("add a node in {dc}, then `ctl {command}`"),
            (false, None) => format!("add a node, then `ctl {command}`"),
        })
    }

    /// The quotas of stores, and the node limits that have been reached.
    fn limits(&self) -> Vec<Bottleneck> {
        let mut limits = Vec::new();
        let mut add = |name: &str, used: f64, next| {
            limits.push(Bottleneck {
                name: name.to_owned(),
                headroom: 1.0 - used,
                share: 1.0,
                next: Some(next),
            });
        };
        let prefixes = match self.role {
            Role::Lb => vec!["lb-".to_owned(), "http-streams".to_owned()],
            Role::Files => vec!["s3-".to_owned()],
            role => vec![format!("{role}-")],
        };
        for node in &self.nodes {
            for limit in node.limits.iter().filter(|it| it.is_reached) {
                if prefixes.iter().any(|prefix| limit.name.starts_with(prefix)) {
                    let node = self.state.node_name(node.node);
                    add(&limit.name, 1.0, format!("raise {} on {node}", limit.option));
                }
            }
            let redis = node.redis.iter().map(|it| (StoreKind::Redis, &it.app, it.bytes));
            let buckets = node.buckets.iter().map(|it| (StoreKind::Files, &it.app, it.bytes));
            for (kind, name, bytes) in redis.chain(buckets).filter(|it| it.0.role() == self.role) {
                let Some(app) = self.state.apps.get(name) else { continue };
                let (key, quota) = match kind {
                    StoreKind::Files => ("[files] quota", app.bucket_quota()),
                    _ => (
                        "[redis] memory",
                        app.manifest().and_then(|it| Some(it.redis?.memory_bytes)),
                    ),
                };
                let used = ratio(bytes as f64, quota.unwrap_or(0) as f64);
                add("quota", used, format!("raise `{key}` of {name}, then `ctl deploy`"));
            }
        }
        limits
    }
}

#[cfg(test)]
mod tests;
