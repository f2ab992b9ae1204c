//! The web processes of an app, or its workers of one name.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::soft::InstanceState;
use rung_proto::NodeId;

use super::host::{FULL, Host, Load};
use crate::decisions::instances;
use crate::queries::view::View;
use crate::queries::volumes::Affinity;
use crate::queries::{containers, own_files};
use crate::state::regions::MovePhase;
use crate::state::rules::NODE_GRACE_MS;
use crate::state::{AppRecord, InstanceRecord, State};

/// The instances of a group on one node.
#[derive(Clone, Copy, Default)]
pub(super) struct Presence {
    pub current: u32,
    pub outdated: u32,
    /// Workers with a job: the outdated ones, then the current ones.
    pub busy: [u32; 2],
    pub has_failed: bool,
    /// The processes that may stay. A replacement takes the place of an outdated process.
    pub places: u32,
}

/// The part that a data center has in a group with a home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Zone {
    Home,
    /// The region to which the app is about to move. It gets the full count too.
    Destination,
    /// It has no workers, and at most one warm web process.
    Distant,
}

/// Interchangeable processes.
pub(crate) struct Group<'a> {
    pub app: &'a AppRecord,
    pub process: Option<&'a str>,
    /// Excludes the successor in an unfinished move.
    pub instances: Vec<&'a InstanceRecord>,
    /// Whether old processes must exit before new ones start.
    pub is_exclusive: bool,
    /// See [`instances::singleton`]. It is never set together with `is_exclusive`.
    pub is_singleton: bool,
    pub affinity: Affinity,
    /// The app's count, plus the processes outside its home.
    pub want: u32,
    /// The number of processes without a node.
    pub unplaced: u32,
    pub(super) tier: usize,
    /// The load of one process, and the part of it that is measured instead of declared.
    pub(super) demand: Load,
    pub(super) measured: Load,
    /// The planned number of processes, by host.
    pub(super) on: BTreeMap<usize, u32>,
    pub(super) present: BTreeMap<usize, Presence>,
    /// The instance that is being moved, and its successor.
    pub(super) moving: Option<(&'a InstanceRecord, &'a InstanceRecord)>,
    /// The percentage of requests by data center. Empty for an even distribution.
    traffic: Vec<u32>,
    /// By data center. Empty without a home, and while it cannot run there.
    zones: BTreeMap<usize, Zone>,
    /// The wanted number of warm processes.
    warm: u32,
    /// The nodes that cannot run its containers.
    unable: BTreeSet<NodeId>,
    /// The nodes that cannot enforce its sandbox. Empty if none can.
    exposed: BTreeSet<NodeId>,
}

impl<'a> Group<'a> {
    pub(super) fn new(
        app: &'a AppRecord,
        process: Option<&'a str>,
        mut instances: Vec<&'a InstanceRecord>,
        dcs: &[String],
        view: &View,
    ) -> Self {
        let (demand, measured) = demand(app, process, &instances, view);
        let moving = instances.iter().find_map(|old| {
            let successor = old.successor.filter(|_| !old.drain)?;
            Some((*old, *instances.iter().find(|new| new.id == successor && !new.drain)?))
        });
        if let Some((_, new)) = moving {
            instances.retain(|it| it.id != new.id);
        }
        let mut traffic = Vec::new();
        if process.is_none() && app.web_scale.is_some() && !app.traffic.is_empty() {
            traffic.extend(dcs.iter().map(|dc| app.traffic.get(dc).copied().unwrap_or(0)));
        }
        Self {
            app,
            process,
            is_exclusive: instances::is_exclusive(app, process, instances.iter().copied()),
            is_singleton: false,
            instances,
            affinity: Affinity::Anywhere,
            want: app.want(process),
            unplaced: 0,
            tier: usize::from(process.is_some()),
            demand,
            measured,
            on: BTreeMap::new(),
            present: BTreeMap::new(),
            moving,
            traffic,
            zones: BTreeMap::new(),
            warm: 0,
            unable: BTreeSet::new(),
            exposed: BTreeSet::new(),
        }
    }

    /// Plans every process that may stay on its present node.
    pub(super) fn occupy(
        &mut self,
        hosts: &mut [Host<'a>],
        indexes: &BTreeMap<NodeId, usize>,
        state: &State,
        view: &View,
    ) {
        let affinity = match Affinity::of_process(self.app, self.process, state) {
            Affinity::Anywhere => own_files::bound_node(self.app, self.process, state, view)
                .map_or(Affinity::Anywhere, |node| Affinity::Volume(Some(node))),
            volume @ Affinity::Volume(_) => volume,
        };
        let has_images = |it: &&rung_bundle::Manifest| it.image.is_some() || it.project.is_some();
        if let Some(manifest) = self.app.target_manifest().filter(has_images) {
            let nodes = hosts.iter().map(|host| host.node.id);
            self.unable =
                nodes.filter(|it| !containers::may_run(manifest, *it, state, view)).collect();
        }
        if let Some(manifest) = self.app.target_manifest().filter(|it| it.restricts_callers()) {
            let nodes = hosts.iter().filter(|it| it.tiers[self.tier].accepts).map(|it| it.node.id);
            let is_exposed = |it: &NodeId| crate::queries::sandbox::is_exposed(manifest, *it, view);
            if !nodes.clone().all(|it| is_exposed(&it)) {
                self.exposed = nodes.filter(is_exposed).collect();
            }
        }
        self.affinity = affinity.if_up(view);
        for record in &self.instances {
            let Some(&index) = indexes.get(&record.node) else { continue };
            let (host, here) = (&mut hosts[index], self.present.entry(index).or_default());
            if record.drain {
                continue;
            }
            host.tiers[self.tier].is_occupied = true;
            host.last_placed_ms = host.last_placed_ms.max(record.placed_ms);
            let is_current = instances::is_on_target(record, self.app, state);
            let is_busy = self.process.is_some() && view.is_busy(record.node, record.id);
            here.busy[usize::from(is_current)] += u32::from(is_busy);
            if !is_current {
                here.outdated += 1;
            } else if instances::has_failed(record, state, view) {
                here.has_failed = true;
            } else {
                here.current += 1;
            }
        }
        self.assign_zones(hosts, state);
        let mut present = std::mem::take(&mut self.present);
        for (index, here) in &mut present {
            let host = &hosts[*index];
            let is_gone = || view.is_gone(host.node.id, NODE_GRACE_MS);
            if affinity.allows(host.node.id, host.tiers[self.tier].may_keep) && !is_gone() {
                let may_replace = here.outdated > 0 && !here.has_failed && self.can_run_on(host);
                here.places = here.current.max(if may_replace { here.outdated } else { 0 });
                if self.zone(host.dc) != Zone::Home {
                    here.places = here.places.min(self.vacancies(hosts, host.dc));
                }
                self.plan(hosts, *index, here.places);
            }
        }
        self.present = present;
    }

    fn assign_zones(&mut self, hosts: &[Host], state: &State) {
        let app = self.app;
        let home = app.home_of(self.process);
        if !home.is_some_and(|dc| self.can_run_in(dc, hosts, state)) {
            return;
        }
        let destination = app.relocation.destination.as_ref();
        let destination =
            destination.filter(|it| it.1 == MovePhase::Starting && self.starts_ahead());
        for host in hosts {
            self.zones.entry(host.dc).or_insert_with(|| match destination {
                _ if !state.is_away(host.node.id, home) => Zone::Home,
                Some((dc, _)) if !state.is_away(host.node.id, Some(dc)) => Zone::Destination,
                _ => Zone::Distant,
            });
        }
        if self.process.is_none() && self.want > 1 {
            self.warm = self.zones.values().filter(|zone| **zone == Zone::Distant).count() as u32;
        }
    }

    /// Adds the processes outside the home to the count, once the load of all hosts is known. As
    /// with any second process, the first warm one starts even if it does not fit.
    pub(super) fn add_distant_processes(&mut self, hosts: &[Host]) {
        if self.warm > 0 {
            let mut distant =
                (0..hosts.len()).filter(|it| self.zone(hosts[*it].dc) == Zone::Distant);
            let fitting = distant.clone().filter(|it| {
                let fits = hosts[*it].fits(hosts[*it].load.plus(self.demand, 1));
                self.count(*it) > 0 || fits && self.may_start_on(hosts, *it)
            });
            let dcs = BTreeSet::from_iter(fitting.map(|it| hosts[it].dc)).len() as u32;
            self.warm = dcs.max(distant.any(|it| self.may_start_on(hosts, it)).into());
        }
        let is_moving = self.zones.values().any(|zone| *zone == Zone::Destination);
        self.want += self.warm + if is_moving { self.want } else { 0 };
    }

    /// Whether an old process is stopped before its successor starts.
    pub fn stops_first(&self) -> bool {
        self.is_exclusive || self.is_singleton
    }

    /// Whether its processes start at the app's next home before that takes over.
    pub fn starts_ahead(&self) -> bool {
        self.process.is_none() && !self.is_exclusive && self.app.web_home().is_some()
    }

    /// Whether the region of `dc` accepts its processes, or already has all of them.
    pub(super) fn can_run_in(&self, dc: &str, hosts: &[Host], state: &State) -> bool {
        let near = || (0..hosts.len()).filter(|it| !state.is_away(hosts[*it].node.id, Some(dc)));
        let kept = |host: usize| {
            let here = self.present.get(&host).filter(|_| hosts[host].tiers[self.tier].may_keep);
            here.map_or(0, |it| it.current)
        };
        near().any(|it| self.may_start_on(hosts, it) || kept(it) > 0 && self.can_run_on(&hosts[it]))
            || near().map(kept).sum::<u32>() >= self.app.want(self.process)
    }

    pub(super) fn zone(&self, dc: usize) -> Zone {
        self.zones.get(&dc).copied().unwrap_or(Zone::Home)
    }

    /// How many more processes a data center may get.
    pub(super) fn vacancies(&self, hosts: &[Host], dc: usize) -> u32 {
        let zone = self.zone(dc);
        let in_zone = self.on.iter().filter(|(host, _)| self.zone(hosts[**host].dc) == zone);
        let left = |wanted: u32| wanted.saturating_sub(in_zone.map(|(_, count)| count).sum());
        match zone {
            _ if self.zones.is_empty() => u32::MAX,
            Zone::Distant if self.on.keys().any(|host| hosts[*host].dc == dc) => 0,
            Zone::Distant => left(self.warm).min(1),
            // This includes the instance for a probation at zero workers.
            Zone::Home if self.process.is_some() => left(self.want),
            Zone::Home | Zone::Destination => left(self.app.want(self.process)),
        }
    }

    /// Whether the group, or one of its zones, has too few processes.
    pub(super) fn is_short(&self, hosts: &[Host]) -> bool {
        self.on.values().sum::<u32>() < self.want
            || self.zones.keys().any(|dc| self.vacancies(hosts, *dc) > 0)
    }

    /// Whether no instance needs to be started, stopped or removed.
    pub fn runs_as_planned(&self) -> bool {
        let current = self.present.iter().map(|(host, here)| (host, &here.current));
        current.eq(&self.on) && self.on.values().sum::<u32>() as usize == self.instances.len()
    }

    pub(super) fn count(&self, host: usize) -> u32 {
        self.on.get(&host).copied().unwrap_or(0)
    }

    /// Sets the number of processes on a host.
    pub(super) fn plan(&mut self, hosts: &mut [Host<'a>], host: usize, count: u32) {
        let before = if count == 0 { self.on.remove(&host) } else { self.on.insert(host, count) };
        hosts[host].charge(self, i64::from(count) - i64::from(before.unwrap_or(0)));
    }

    fn can_run_on(&self, host: &Host) -> bool {
        let lacks_build = |platform: &str| {
            let release = self.app.target(&host.node.dc).and_then(|it| self.app.releases.get(&it));
            release.is_some_and(|it| it.layers(platform).is_empty())
        };
        let accepts = host.tiers[self.tier].accepts && !self.unable.contains(&host.node.id);
        self.affinity.allows(host.node.id, accepts) && !host.platform.is_some_and(lacks_build)
    }

    /// Whether another node would isolate the process better. An operator's pin overrides that.
    pub(super) fn avoids(&self, host: &Host) -> bool {
        self.exposed.contains(&host.node.id) && !host.is_pinned_with(self.tier, 0)
    }

    pub(super) fn may_start_on(&self, hosts: &[Host], host: usize) -> bool {
        self.can_run_on(&hosts[host]) && !self.present.get(&host).is_some_and(|it| it.has_failed)
    }

    /// Whether additional processes start in this pass, without waiting for a rollout or an exit.
    pub(super) fn starts_processes(&self, hosts: &[Host]) -> bool {
        let starts = |(host, count): (&usize, &u32)| {
            let release = self.app.target(&hosts[*host].node.dc);
            *count > self.present.get(host).map_or(0, |it| it.places)
                && release.is_some_and(|it| self.app.has(it, self.process))
        };
        !self.is_exclusive && self.on.iter().any(starts)
    }

    /// The cost of another process in a data center that has `count`. Every data center gets one,
    /// the busiest first. Further ones go where a process has the most requests.
    pub(super) fn dc_cost(&self, dc: usize, count: u32) -> u64 {
        let percent = self.traffic.get(dc).map_or(1, |it| u64::from(*it).clamp(1, 100));
        if count == 0 { 100 - percent } else { u64::from(count) * FULL / percent }
    }
}

/// The load of one process, and its measured part. A resource without a declared limit counts as
/// the mean use of the healthy instances, plus 10% of headroom.
fn demand(
    app: &AppRecord,
    process: Option<&str>,
    instances: &[&InstanceRecord],
    view: &View,
) -> (Load, Load) {
    let limits = app.manifest().and_then(|manifest| match process {
        None => Some(manifest.web.limits),
        Some(name) => manifest.workers.get(name).map(|worker| worker.limits),
    });
    let limits = limits.unwrap_or_default();
    let mut sum = Load::default();
    for record in instances {
        if let Some(status) = view.instance(record.node, record.id)
            && status.state == InstanceState::Healthy
            && let Some(usage) = status.average_usage.or(status.usage)
        {
            let (memory, millicpus) = (usage.memory_bytes, usage.millicpus.into());
            sum = sum.plus(Load { memory, millicpus, processes: 1 }, 1);
        }
    }
    let mean = |total: u64| total.saturating_add(total / 10) / sum.processes.max(1);
    let measured = Load {
        memory: if limits.memory_bytes.is_some() { 0 } else { mean(sum.memory) },
        millicpus: if limits.millicpus.is_some() { 0 } else { mean(sum.millicpus) },
        processes: 0,
    };
    (Load::declared(limits).plus(measured, 1), measured)
}
