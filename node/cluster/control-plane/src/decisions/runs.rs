//! The leader's decisions on runs: builds, release commands, cron jobs and consoles.
//!
//! A run is assigned to a node, which prepares it and reports that it is ready. Only then does the
//! leader commit its start. Before that commit, a run moves away from a node that fails; after it,
//! the run is lost with its node. So no run starts twice.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::NodeState;
use rung_proto::run::{RunKind, RunOutcome, RunPhase, RunResult};
use rung_proto::{Code, Failure, InstanceId, NodeId, Role};

use crate::decisions::scheduler::processes::{Host, Layout, Load};
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::queries::volumes::Affinity;
use crate::queries::{containers, roles};
use crate::state::command::{Command, RunCommand};
use crate::state::{AppRecord, NodeRecord, RunRecord, RunStart, State};

/// How long a node may be down before its runs count as lost. It is longer than for instances: a
/// node that returns kills a lost run, which may be a migration.
const LOST_AFTER_MS: u64 = 15_000;
/// How long a run waits for a node that can take it.
const PLACEMENT_TIMEOUT_MS: u64 = 120_000;
/// The time beyond a run's timeout for preparing it and for storing its result.
const OVERHEAD_MS: u64 = 2 * 3_600_000;
/// The number of runs that get a node in one pass.
const MAX_ASSIGNMENTS: usize = 32;

/// The next changes of all runs, and the cron jobs that are due.
pub(crate) fn changes(layout: &Layout, state: &State, view: &View) -> Vec<Command> {
    let mut placer = Placer { layout, runs: BTreeMap::new(), assigned: 0 };
    for run in state.active_runs() {
        if let Some(node) = run.node {
            placer.charge(node, demand(run, state));
        }
    }
    let runs = state.active_runs().filter_map(|run| next(run, &mut placer, state, view));
    let due = state.apps.values().flat_map(|app| due_jobs(app, view.now_ms));
    runs.chain(due).map(Command::Run).collect()
}

/// The load of each node, including the runs that this pass assigns.
struct Placer<'a> {
    layout: &'a Layout<'a>,
    runs: BTreeMap<NodeId, Load>,
    assigned: usize,
}

impl Placer<'_> {
    fn charge(&mut self, node: NodeId, demand: Load) {
        let load = self.runs.entry(node).or_default();
        *load = load.plus(demand, 1);
    }
}

fn demand(run: &RunRecord, state: &State) -> Load {
    let release = state.apps.get(&run.app).and_then(|app| app.releases.get(&run.release));
    let limits = release.and_then(|release| release.manifest.run_limits(&run.kind));
    Load::declared(limits.map(|it| it.resources).unwrap_or_default())
}

pub(crate) fn due_jobs(app: &AppRecord, now_ms: u64) -> impl Iterator<Item = RunCommand> {
    let jobs = app
        .current_manifest()
        .filter(|_| !app.removing && app.fires_cron_jobs())
        .map(|manifest| &manifest.cron);
    jobs.into_iter().flatten().filter_map(move |(name, job)| {
        let handled_ms = app.cron.get(name)?.handled_until(now_ms);
        let due_ms = job.next_after(handled_ms).filter(|due| *due <= now_ms)?;
        Some(RunCommand::Fire { app: app.name.clone(), name: name.clone(), due_ms })
    })
}

fn next(run: &RunRecord, placer: &mut Placer, state: &State, view: &View) -> Option<RunCommand> {
    let age_ms = view.now_ms.saturating_sub(run.created_ms);
    if age_ms > state.run_timeout_ms(run).saturating_add(OVERHEAD_MS) {
        return finish(
            run,
            RunResult::new(RunOutcome::TimedOut, "its node did not report an exit status"),
        );
    }
    match (run.node, run.start) {
        (Some(node), Some(start)) => finish(run, result_of_started(run, node, start, state, view)?),
        _ if run.is_canceled => finish(run, RunResult::new(RunOutcome::Canceled, "")),
        (Some(node), None) if may_keep(run, node, state, view) => start(run, node, state, view),
        // Its client is attached to that node.
        (Some(node), None) if run.kind.is_console() => {
            let why = format!("{} became unavailable before it started", state.node_name(node));
            finish(run, RunResult::new(RunOutcome::Failed, why))
        }
        _ if placer.assigned >= MAX_ASSIGNMENTS => None,
        _ => match choose_node(run, placer, state, view) {
            Some(node) => {
                placer.charge(node, demand(run, state));
                placer.assigned += 1;
                Some(RunCommand::Assign { id: run.id, node })
            }
            None if age_ms > PLACEMENT_TIMEOUT_MS => {
                let why = match Affinity::of_run(run, state) {
                    Affinity::Volume(_) => "the app's volume is unavailable",
                    Affinity::Anywhere => {
                        "no web or worker node with the release's platform is available"
                    }
                };
                finish(run, RunResult::new(RunOutcome::Failed, why))
            }
            None => None,
        },
    }
}

fn finish(run: &RunRecord, result: RunResult) -> Option<RunCommand> {
    Some(RunCommand::Finish { id: run.id, result })
}

fn phase(id: InstanceId, node: NodeId, view: &View) -> Option<&RunPhase> {
    view.soft.get(&node)?.runs.iter().find(|run| run.id == id).map(|run| &run.phase)
}

fn may_keep(run: &RunRecord, node: NodeId, state: &State, view: &View) -> bool {
    state.nodes.get(&node).is_some_and(|it| Affinity::of_run(run, state).allows(node, !it.draining))
        && !view.is_gone(node, 0)
        && !view.is_broken(node, Role::Web)
}

fn start(run: &RunRecord, node: NodeId, state: &State, view: &View) -> Option<RunCommand> {
    let incarnation = view.soft.get(&node)?.incarnation;
    let is_current = state.nodes.get(&node)?.incarnation <= incarnation;
    match phase(run.id, node, view).filter(|_| is_current)? {
        RunPhase::Ready if is_alive(node, view) => {
            Some(RunCommand::Start { id: run.id, node, incarnation })
        }
        // A node that is stopping cancels its runs. This one moves once the node has left.
        RunPhase::Ended(result) if is_stopped_by_node(result) => {
            let why = format!("{} stopped it before it started", state.node_name(node));
            let is_overdue = view.now_ms.saturating_sub(run.created_ms) > PLACEMENT_TIMEOUT_MS;
            finish(run, RunResult::new(RunOutcome::Failed, why)).filter(|_| is_overdue)
        }
        RunPhase::Ended(result) => finish(run, result.clone()),
        _ => None,
    }
}

/// Other cancellations on a node, such as that of a console without a client, name their cause.
fn is_stopped_by_node(result: &RunResult) -> bool {
    result.outcome == RunOutcome::Canceled && result.detail.is_empty()
}

fn is_alive(node: NodeId, view: &View) -> bool {
    view.members.get(&node).is_some_and(|member| member.state == NodeState::Alive)
}

fn result_of_started(
    run: &RunRecord,
    node: NodeId,
    start: RunStart,
    state: &State,
    view: &View,
) -> Option<RunResult> {
    let name = state.node_name(node);
    let lost = |how: &str| Some(RunResult::new(RunOutcome::Lost, format!("{name} {how}")));
    let reported = view.soft.get(&node).map(|soft| soft.incarnation);
    if reported == Some(start.incarnation)
        && let Some(RunPhase::Ended(result)) = phase(run.id, node, view)
    {
        let is_lost = is_stopped_by_node(result) && !run.is_canceled;
        return if is_lost { lost("was stopped") } else { Some(result.clone()) };
    }
    match state.nodes.get(&node) {
        None => lost("was removed"),
        Some(record) if reported.max(Some(record.incarnation)) > Some(start.incarnation) => {
            lost("restarted")
        }
        Some(_) if view.is_gone(node, LOST_AFTER_MS) => lost("is down"),
        Some(_) if view.is_broken(node, Role::Web) => lost("cannot run processes"),
        Some(_) => None,
    }
}

/// The nodes that may be given web processes or workers.
pub(crate) fn candidates<'a>(state: &'a State, view: &View) -> Vec<&'a NodeRecord> {
    let mut nodes = roles::candidates(Role::Web, state, view);
    nodes.extend(roles::candidates(Role::Worker, state, view));
    nodes.retain(|node| !view.is_broken(node.id, Role::Web));
    nodes
}

/// The platforms that a release must be built for.
pub fn platforms(state: &State, view: &View) -> BTreeSet<String> {
    let nodes = candidates(state, view).into_iter();
    nodes.filter_map(|node| view.platform(node.id)).map(str::to_owned).collect()
}

fn choose_node(run: &RunRecord, placer: &Placer, state: &State, view: &View) -> Option<NodeId> {
    let app = state.apps.get(&run.app)?;
    let release = app.releases.get(&run.release)?;
    let fits = |node: &NodeId| match (&run.kind, view.platform(*node)) {
        (_, None) => false,
        (RunKind::Build { platform }, Some(own)) => platform == own,
        (_, Some(own)) => !release.layers(own).is_empty(),
    };
    let mut builds = app.releases.values().rev().flat_map(|release| release.builds.values());
    let builder = builds.find(|build| fits(&build.node)).map(|build| build.node);
    let groups = placer.layout.groups_of(&run.app).iter();
    let with_release: BTreeSet<_> = groups.flat_map(|it| &it.instances).map(|it| it.node).collect();
    let demand = demand(run, state);
    let rank = |host: &&Host| {
        let node = &host.node.id;
        // The loss of the leader should not also cost a due time or a migration.
        let is_leader = view.leader == Some(*node);
        let is_avoided = match run.kind {
            // The last builder has the cache.
            RunKind::Build { .. } => builder != Some(*node),
            RunKind::Cron { .. } => is_leader,
            RunKind::Release | RunKind::Console | RunKind::ServiceConsole { .. } => false,
        };
        let has_release = with_release.contains(node);
        let runs_apps = state.owns(*node, Role::Web) || state.owns(*node, Role::Worker);
        let runs = placer.runs.get(node).copied().unwrap_or_default();
        let load = host.load.plus(runs, 1).plus(demand, 1);
        // Runs are not measured. Each is assumed to keep one core busy.
        let crowding = (!host.fits(load), runs.processes * 1_000 / host.capacity.millicpus);
        let preference = (is_avoided, !has_release, is_leader, !runs_apps);
        let is_away =
            !matches!(run.kind, RunKind::Build { .. }) && state.is_away(*node, app.home.as_deref());
        let is_exposed = crate::queries::sandbox::is_exposed(&release.manifest, *node, view);
        (
            !is_alive(*node, view),
            is_away,
            is_exposed,
            crowding,
            preference,
            runs.processes,
            host.share_of(load),
        )
    };
    let affinity = Affinity::of_run(run, state).if_up(view);
    let hosts = placer.layout.hosts.iter().filter(|host| {
        let is_able = containers::may_run(&release.manifest, host.node.id, state, view);
        affinity.allows(host.node.id, host.accepts_processes() && is_able)
            && !view.is_broken(host.node.id, Role::Web)
            && fits(&host.node.id)
    });
    hosts.min_by_key(rank).map(|host| host.node.id)
}

/// A failed first deploy removes its app, and so its logs.
pub(crate) const FIRST_DEPLOY_ADVICE: &str = "correct the error, and deploy again";

/// The progress of the step that has created a run.
pub(crate) fn progress(id: Option<InstanceId>, state: &State, view: &View) -> Progress {
    let Some(run) = id.and_then(|id| state.runs.get(&id)) else {
        return Progress::Failed(Failure::new(Code::NotFound, "the run was removed with its app"));
    };
    let database = state.databases.get(&run.app).filter(|_| run.kind == RunKind::Release);
    let mut shards = database.into_iter().flat_map(|it| it.shards.values());
    let blocker = shards.find_map(|shard| view.primary(shard.group)?.1.blocker.as_ref());
    match (&run.result, run.node.map(|node| state.node_name(node))) {
        (Some(result), _) if result.outcome.is_success() => Progress::Reached,
        (Some(result), _) if let Some(blocker) = blocker => {
            let next = format!("{blocker}; end that transaction, then deploy again");
            Progress::Failed(failure(run, result, state).next(next))
        }
        (None, _) if let Some(blocker) = blocker => Progress::Waiting(blocker.clone()),
        (Some(result), _) => Progress::Failed(failure(run, result, state)),
        (None, None) => Progress::Waiting(String::new()),
        (None, Some(node)) => Progress::Waiting(format!("on {node}")),
    }
}

fn failure(run: &RunRecord, result: &RunResult, state: &State) -> Failure {
    let RunRecord { app, kind, .. } = run;
    let next = match (kind, &result.outcome) {
        (RunKind::Build { .. }, RunOutcome::Lost) => "deploy again".to_owned(),
        (_, RunOutcome::Lost) => {
            "the run is not retried; check its effects before you run it again".to_owned()
        }
        (_, RunOutcome::OutOfMemory) => result
            .node_memory_remedy()
            .unwrap_or("raise `memory` in its section of rung.toml")
            .to_owned(),
        (_, RunOutcome::TimedOut) => "raise `timeout` in its section of rung.toml".to_owned(),
        _ if kind.is_console() => String::new(),
        _ if state.apps.get(app).is_some_and(|it| it.current.is_none()) => {
            FIRST_DEPLOY_ADVICE.to_owned()
        }
        _ => format!("`ctl logs {app}` shows its output"),
    };
    Failure::new(Code::AppFailed, format!("{kind} of {app} {}", result.outcome))
        .because(&result.detail)
        .next(next)
}

#[cfg(test)]
mod tests;
