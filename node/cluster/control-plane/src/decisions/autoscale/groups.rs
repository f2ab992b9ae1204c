//! Every group of processes whose number the cluster chooses.

use std::collections::BTreeMap;

use rung_api::Scaling;
use rung_api::soft::InstanceState;
use rung_bundle::{Balance, Instances};
use rung_proto::{Incarnation, NodeId, Role};

use super::discovery::{Discovery, MAX_DISCOVERED_QUEUES, discover};
use super::queues::Report;
use super::{
    Balancer, Decision, Depth, Jobs, Load, Memory, Requests, Seen, Sessions, WINDOW_MS, decide,
};
use crate::decisions::instances::is_sick;
use crate::decisions::scheduler::processes::Layout;
use crate::queries::backlogs::Source;
use crate::queries::roles::candidates;
use crate::queries::view::View;
use crate::state::command::{Command, PlacementCommand};
use crate::state::words::count;
use crate::state::{AppRecord, Scale, State};

/// Who took longer to start did not start all the time.
const LONGEST_START_MS: u64 = 600_000;
/// Scale-in pauses while twice the maximum number of workers is retiring, but at least this many.
const MIN_RETIRING_LIMIT: usize = 8;
/// A source may be unreported for this long before a worker starts, so that a failover starts none.
const REPORT_TIMEOUT_MS: u64 = 10_000;

/// An app, and which of its workers; the web processes have no name.
type Group = (String, Option<String>);

/// What the leader keeps between two looks. Another leader begins without it.
#[derive(Debug)]
pub struct Autoscaler {
    /// For so long what was needed is kept.
    window_ms: u64,
    groups: BTreeMap<Group, (Memory, Decision)>,
    /// When each node last said something new of itself, and which version that was.
    heard: BTreeMap<NodeId, (Incarnation, u64, u64)>,
}

impl Default for Autoscaler {
    fn default() -> Self {
        Self::new(WINDOW_MS)
    }
}

impl Autoscaler {
    /// One that takes nothing away that was needed within so many milliseconds.
    pub fn new(window_ms: u64) -> Self {
        Self { window_ms, groups: BTreeMap::new(), heard: BTreeMap::new() }
    }

    /// Looks at every group, and says what to change. `now_ms` is of a clock that never
    /// goes back.
    pub fn look(&mut self, now_ms: u64, state: &State, view: &View) -> Vec<Command> {
        self.hear(now_ms, view);
        let mut commands = Vec::new();
        let mut groups = BTreeMap::new();
        for (app, process, scale) in scaled(state) {
            let group = (app.name.clone(), process.map(str::to_owned));
            let mut memory =
                self.groups.remove(&group).map(|(memory, _)| memory).unwrap_or_default();
            let seen = self.see(now_ms, (app, process, scale), state, view);
            let decision = match process {
                None => decide(&seen, &mut memory),
                Some(worker) => {
                    let discovery = discover(app, worker, self.window_ms, state, view);
                    if let Discovery::Found(queues) = &discovery {
                        commands.push(Command::SetDiscoveredQueues {
                            app: app.name.clone(),
                            worker: worker.to_owned(),
                            queues: queues.clone(),
                        });
                    }
                    let retiring = state.processes_of(&app.name, process).filter(|it| it.retiring);
                    let (retiring, seen) = (retiring.count(), seen.clone());
                    let source = Source::of(app, worker, view);
                    decide_for_worker(
                        (app, worker),
                        &source,
                        &discovery,
                        retiring,
                        seen,
                        &mut memory,
                    )
                }
            };
            let mut changes = Vec::new();
            let is_scaling = decision.wanted != seen.wanted;
            if let Some(traffic) = memory.requests.traffic.revise(&app.traffic, is_scaling, now_ms)
            {
                let app = app.name.clone();
                changes.push(Command::Placement(PlacementCommand::SetTraffic { app, traffic }));
            }
            if is_scaling {
                changes.extend(change(&group, &seen, &decision));
            }
            commands.extend((!changes.is_empty()).then_some(Command::All(changes)));
            groups.insert(group, (memory, decision));
        }
        self.groups = groups;
        commands
    }

    /// Why each group of processes has the number that it has.
    pub fn explain(&self, state: &State, view: &View) -> Vec<Scaling> {
        let apps = state.apps.values().filter(|app| !app.removing);
        let kinds = apps.flat_map(|app| app.processes().map(move |process| (app, process)));
        let layout = Layout::new(state, view);
        let explained = kinds.map(|(app, process)| {
            let mut scaling = self.explain_one(app, process, state, view);
            for shortage in layout.shortages_of(&app.name, process) {
                scaling.why.push_str(&format!(" There is {shortage}."));
            }
            scaling
        });
        explained.collect()
    }

    fn explain_one(
        &self,
        app: &AppRecord,
        process: Option<&str>,
        state: &State,
        view: &View,
    ) -> Scaling {
        let want = app.want(process);
        let scale = app.scale(process);
        let group = (app.name.clone(), process.map(str::to_owned));
        let name = format!("{}/{}", app.name, process.unwrap_or("web"));
        let (sees, why) = match (self.groups.get(&group), scale) {
            (Some((_, decision)), Some(_)) => (decision.sees.clone(), decision.why.clone()),
            (None, Some(_)) => (String::new(), "The leader has not evaluated it yet.".to_owned()),
            (_, None) => {
                let more = want.max(1).saturating_mul(4);
                let why = format!(
                    "The count is fixed. `ctl scale {name} {}..{more}` enables autoscaling.",
                    want.min(1)
                );
                (String::new(), why)
            }
        };
        let source = process.filter(|_| scale.is_some()).map(|it| (it, Source::of(app, it, view)));
        Scaling {
            app: app.name.clone(),
            process: group.1,
            min: scale.map_or(want, |scale| scale.min),
            max: scale.map_or(want, |scale| scale.max),
            target_wait_ms: scale.map(|scale| scale.target_wait_ms).filter(|target| *target > 0),
            want,
            serving: Processes::of(&app.name, process, state, view).serving,
            sees,
            why,
            awaits_sample: matches!(source, Some((_, Source::Unreported))),
            warning: source.and_then(|(worker, source)| source.warning(app, worker)),
        }
    }

    fn hear(&mut self, now_ms: u64, view: &View) {
        self.heard.retain(|node, _| view.soft.contains_key(node));
        for (node, told) in &view.soft {
            let heard = self.heard.entry(*node).or_insert((told.incarnation, 0, now_ms));
            if (heard.0, heard.1) != (told.incarnation, told.version) {
                *heard = (told.incarnation, told.version, now_ms);
            }
        }
    }

    fn heard_ms(&self, node: NodeId) -> u64 {
        self.heard.get(&node).map_or(0, |(_, _, at_ms)| *at_ms)
    }

    fn see(
        &self,
        now_ms: u64,
        (app, process, scale): (&AppRecord, Option<&str>, Scale),
        state: &State,
        view: &View,
    ) -> Seen {
        let load = match process {
            None => Load::Requests(self.requests(app, state, view)),
            Some(name) => match Source::of(app, name, view) {
                Source::Amqp | Source::Undeclared => Load::Jobs(self.jobs(app, name, view)),
                Source::Unreported | Source::Failing(_) => Load::Depth(None),
                Source::Measured(node, sample) => {
                    Load::Depth(Some(Depth::of(sample, self.heard_ms(node))))
                }
            },
        };
        let Processes { starting, serving, failing, start_up_ms } =
            Processes::of(&app.name, process, state, view);
        Seen {
            now_ms,
            window_ms: self.window_ms,
            bounds: Instances { min: scale.min, max: scale.max },
            target_wait_ms: Some(scale.target_wait_ms).filter(|target| *target > 0),
            wanted: app.want(process),
            starting,
            serving,
            failing,
            start_up_ms,
            load,
        }
    }

    /// The combined load of a worker's queues.
    fn jobs(&self, app: &AppRecord, worker: &str, view: &View) -> Option<Jobs> {
        let report = Report::of(&app.name, view)?;
        report.load(app, worker, self.heard_ms(report.node))
    }

    /// What all load balancers that are up tell of an app.
    fn requests(&self, app: &AppRecord, state: &State, view: &View) -> Option<Requests> {
        let routing = app.manifest().and_then(|manifest| manifest.web.routing.as_ref());
        // A client's own instance may be anywhere: all data centers are as one then.
        let stays_near = routing.and_then(|it| it.balance) != Some(Balance::Client);
        let dc = |node: NodeId| {
            let record = state.nodes.get(&node).filter(|_| stays_near);
            record.map(|it| it.dc.clone()).unwrap_or_default()
        };
        let is_away = |node| state.is_away(node, app.web_home());
        let hosts = candidates(Role::Web, state, view).into_iter().filter(|it| !is_away(it.id));
        let mut serving: BTreeMap<String, u32> = hosts.map(|node| (dc(node.id), 0)).collect();
        for record in state.processes_of(&app.name, None) {
            if !record.drain && view.is_healthy(record.node, record.id) && !is_away(record.node) {
                *serving.entry(dc(record.node)).or_default() += 1;
            }
        }
        let mut balancers = Vec::new();
        for (node, soft) in view.soft.iter().filter(|(node, _)| view.is_up(**node)) {
            balancers.extend(soft.loads.iter().filter(|told| told.app == app.name).map(|told| {
                Balancer {
                    node: *node,
                    dc: dc(*node),
                    since_ms: told.since_ms,
                    in_flight: told.in_flight,
                    finished: told.finished,
                    took_ms: told.took_ms,
                    queued: told.queued,
                    unserved: told.unserved,
                }
            }));
        }
        let at_ms = balancers.iter().map(|told| self.heard_ms(told.node)).max()?;
        let are_movable = state.may_rebalance() && app.manifest()?.strategy(None).is_rolling();
        let reports = view.soft.iter().filter(|(node, _)| view.is_up(**node));
        // All sessions pass through the primary's node, so it reports the most.
        let reports =
            reports.flat_map(|(_, soft)| &soft.sessions).filter(|it| it.database == app.name);
        let sessions =
            reports.max_by_key(|it| it.used).map(|it| Sessions { used: it.used, max: it.max });
        Some(Requests { at_ms, balancers, serving, are_movable, sessions })
    }
}

/// Decides for a worker, taking its source, queue discovery and unfinished scale-ins into account.
fn decide_for_worker(
    (app, worker): (&AppRecord, &str),
    source: &Source,
    discovery: &Discovery,
    retiring: usize,
    mut seen: Seen,
    memory: &mut Memory,
) -> Decision {
    let min = seen.bounds.min;
    let is_unreported = matches!(source, Source::Undeclared | Source::Unreported);
    let unreported_ms = is_unreported.then(|| memory.unreported_ms.unwrap_or(seen.now_ms));
    let is_recent =
        unreported_ms.is_some_and(|since| seen.now_ms.saturating_sub(since) < REPORT_TIMEOUT_MS);
    let limitation = source.limitation(app, worker);
    let reason_for_one = match discovery {
        Discovery::Waiting => Some("One worker runs to discover its queues.".to_owned()),
        Discovery::Full => Some(format!(
            "One worker stays, because it consumes {MAX_DISCOVERED_QUEUES} queues or more. Set \
             `queue` to a pattern in rung.toml."
        )),
        Discovery::Idle | Discovery::Found(_) => None,
    };
    let needs_one = reason_for_one.is_some() || (limitation.is_some() && !is_recent);
    seen.bounds.min = min.max(u32::from(needs_one));
    let mut decision = decide(&seen, memory);
    memory.unreported_ms = unreported_ms;
    match (limitation, source) {
        (Some(why), Source::Measured(..)) if min == 0 => {
            decision.why.push_str(&format!(" One worker always runs, because {why}."));
        }
        (None, _) | (_, Source::Measured(..)) => {}
        (Some(why), _) => {
            decision.why = format!("The count is held at one or more, because {why}.")
        }
    }
    if let Some(why) = reason_for_one.filter(|_| min == 0 && decision.wanted == 1) {
        decision.why = why;
    }
    if seen.load == Load::Jobs(None) {
        decision.sees = format!(
            "There are no metrics for a queue named {}; `ctl queue ls` lists the queues.",
            app.watched_queues(worker).join(" or ")
        );
    }
    // Workers that ignore SIGTERM would otherwise pile up for a day.
    let max_retiring = (seen.bounds.max as usize * 2).max(MIN_RETIRING_LIMIT);
    if decision.wanted < seen.wanted && retiring >= max_retiring {
        decision.wanted = seen.wanted;
        decision.why = "Scale-in is paused until one of those exits.".to_owned();
    }
    if retiring > 0 {
        let workers = count(retiring as u64, "worker");
        decision.sees.push_str(&format!(" Still running after a scale-in: {workers}."));
    }
    decision
}

/// The groups whose number the cluster chooses.
fn scaled(state: &State) -> impl Iterator<Item = (&AppRecord, Option<&str>, Scale)> {
    let apps = state.apps.values().filter(|app| !app.removing && app.current.is_some());
    apps.flat_map(|app| {
        let running = app.processes().filter(move |process| !app.is_held(*process));
        running.filter_map(move |process| Some((app, process, app.scale(process)?)))
    })
}

/// Changes the number, and says why.
fn change((app, process): &Group, seen: &Seen, decision: &Decision) -> [Command; 2] {
    let name = process.as_deref().unwrap_or("web");
    let (from, to) = (seen.wanted, decision.wanted);
    let want = Command::SetWant { app: app.clone(), process: process.clone(), want: to };
    let note = Command::Note {
        kind: "scaled".to_owned(),
        message: format!("{app}/{name} from {from} to {to}. {} {}", decision.sees, decision.why),
        node: None,
        app: Some(app.clone()),
    };
    [want, note]
}

/// How the processes of a group are.
#[derive(Default)]
struct Processes {
    starting: u32,
    serving: u32,
    failing: u32,
    start_up_ms: Option<u64>,
}

impl Processes {
    fn of(app: &str, process: Option<&str>, state: &State, view: &View) -> Self {
        let mut all = Self::default();
        let running = || state.processes_of(app, process).filter(|record| !record.drain);
        let home = state.apps.get(app).and_then(|app| app.home_of(process));
        let home = state.occupied_home(home, running().map(|record| record.node));
        for record in running().filter(|record| !state.is_away(record.node, home)) {
            let told = view.instance(record.node, record.id).filter(|_| view.is_up(record.node));
            match told {
                Some(told) if told.state == InstanceState::Healthy => {
                    all.serving += 1;
                    let took_ms = told.since_ms.saturating_sub(record.placed_ms);
                    // Whoever started again did so long after it was placed.
                    if told.restarts == 0 && (1..LONGEST_START_MS).contains(&took_ms) {
                        all.start_up_ms =
                            Some(all.start_up_ms.map_or(took_ms, |least| least.min(took_ms)));
                    }
                }
                Some(told) if is_sick(told) => all.failing += 1,
                Some(_) | None => all.starting += 1,
            }
        }
        all
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod worker_tests;
