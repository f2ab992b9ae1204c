use std::collections::BTreeMap;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, OperationState};
use rung_proto::run::RunStatus;
use rung_proto::{Digest, Incarnation, OperationId};

use super::*;
use crate::apply::Machine;
use crate::decisions::rollout::{self, Verdict};
use crate::plans::{Prepared, plan};
use crate::queries::view::Liveness;
use crate::reconcile::{Action, reconcile};
use crate::samples::{Random, cluster, proposal, view};
use crate::state::command::Answer;
use crate::state::sealed::ClusterKey;
use crate::state::{MAX_FINISHED_OPERATIONS, MAX_FINISHED_RUNS, Pin, ReleaseRecord};

const SECOND: u64 = 1000;
const CRON: &str = "[cron.tick]\nschedule = '* * * * *'\ncommand = 'tick'\n";

/// Three nodes in two data centers that execute runs as real ones do.
struct World {
    machine: Machine,
    view: View,
    /// How often each run's process was started.
    starts: BTreeMap<InstanceId, (RunKind, u32)>,
    /// How a running process ends; `None` keeps it running.
    outcome: Option<RunOutcome>,
    /// The release whose instances never become healthy.
    broken: u32,
}

impl World {
    fn new() -> Self {
        let machine = cluster(&["east", "east", "west"]);
        let mut view = View { now_ms: 1_800_000_000_000, ..view(&machine.state) };
        view.soft.values_mut().for_each(|soft| soft.platform = "x86".to_owned());
        let outcome = Some(RunOutcome::Exited { code: 0 });
        Self { machine, view, starts: BTreeMap::new(), outcome, broken: 0 }
    }

    fn apply(&mut self, command: Command) -> crate::state::command::Outcome {
        self.machine.apply(self.machine.state.index + 1, &proposal(self.view.now_ms, command)).0
    }

    fn change(&mut self, change: &Change, prepared: Prepared) -> OperationId {
        let new = plan(change, prepared, &self.machine.state, &self.view).unwrap().unwrap();
        match self.apply(Command::StartOperation(Box::new(new))) {
            Ok(Answer::Operation(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    fn deploy(&mut self, sections: &str, variable: Option<&str>) -> OperationId {
        let manifest = rung_bundle::parse_manifest(&format!(
            "name = 'shop'\ndomain = 'a.test'\n{CRON}{sections}"
        ));
        let bundle = Digest([self.machine.state.index as u8; 32]);
        let release = Some(ReleaseRecord::new(bundle, 1, manifest.unwrap(), 0));
        let sealed = ClusterKey::from_bytes([1; 32]).seal("env/shop", b"");
        let env = variable.map(|name| (sealed, vec![name.to_owned()]));
        self.change(&Change::Deploy { bundle }, Prepared { release, env, ..Prepared::default() })
    }

    fn proposals(&self) -> Vec<Command> {
        let actions = reconcile(NodeId(1), &self.machine.state, &self.view).into_iter();
        actions
            .filter_map(|it| if let Action::Propose(it) = it { Some(it) } else { None })
            .collect()
    }

    /// One second, with one pass of the leader and of each node.
    fn tick(&mut self) {
        self.view.now_ms += SECOND;
        let (state, view) = (&self.machine.state.clone(), &self.view.clone());
        for watching in rollout::watching(state) {
            if let Verdict::Update(update) = watching.judge(&[], &[], state, view) {
                let (id, update) = (watching.operation.id, Box::new(update));
                self.apply(Command::AdvanceOperation { id, update }).unwrap();
            }
        }
        for command in self.proposals() {
            self.apply(command).unwrap();
        }
        for node in (1..=3).map(NodeId).filter(|node| self.view.is_up(*node)).collect::<Vec<_>>() {
            self.execute(node);
        }
    }

    fn execute(&mut self, node: NodeId) {
        let incarnation = self.view.soft[&node].incarnation;
        let mut runs = Vec::new();
        for run in self.machine.state.active_runs().filter(|run| run.node == Some(node)) {
            let ended = |outcome| {
                RunPhase::Ended(RunResult {
                    layers: vec![Digest([7; 32])],
                    ..RunResult::new(outcome, "")
                })
            };
            let phase = match (run.start, phase(run.id, node, &self.view)) {
                (Some(start), _) if start.incarnation != incarnation => continue,
                (_, Some(phase @ RunPhase::Ended(_))) => phase.clone(),
                _ if run.is_canceled => ended(RunOutcome::Canceled),
                (None, _) => RunPhase::Ready,
                (Some(_), Some(RunPhase::Running)) => {
                    self.outcome.clone().map_or(RunPhase::Running, ended)
                }
                (Some(_), _) => {
                    self.starts.entry(run.id).or_insert((run.kind.clone(), 0)).1 += 1;
                    RunPhase::Running
                }
            };
            runs.push(RunStatus { id: run.id, phase });
        }
        let state = &self.machine.state;
        let instances =
            state.instances.values().filter(|it| it.node == node && !it.drain).map(|it| {
                let is_broken = it.release == self.broken;
                let health = if is_broken { InstanceState::Failed } else { InstanceState::Healthy };
                InstanceStatus::new(it.id, &it.app, it.release, health)
            });
        let soft = self.view.soft.get_mut(&node).unwrap();
        (soft.runs, soft.instances, soft.applied_index) = (runs, instances.collect(), state.index);
    }

    fn set_state(&mut self, node: NodeId, state: NodeState) {
        self.view.members.insert(node, Liveness { state, since_ms: self.view.now_ms });
    }

    fn restart(&mut self, node: NodeId) {
        self.set_state(node, NodeState::Alive);
        let soft = self.view.soft.get_mut(&node).unwrap();
        (soft.incarnation, soft.runs) = (Incarnation(soft.incarnation.0 + 1), Vec::new());
    }

    fn until(&mut self, condition: impl Fn(&World) -> bool) {
        for _ in 0..100 {
            if condition(self) {
                return;
            }
            self.tick();
        }
        panic!("it did not happen: {:#?}", self.machine.state.operations);
    }

    fn finish(&mut self, id: OperationId) -> OperationState {
        self.until(|world| world.machine.state.operations[&id].state.is_finished());
        self.machine.state.operations[&id].state
    }

    fn app(&self) -> &AppRecord {
        &self.machine.state.apps["shop"]
    }

    fn started(&self, matches: impl Fn(&RunKind) -> bool) -> u32 {
        self.starts.values().filter(|(kind, _)| matches(kind)).map(|(_, count)| count).sum()
    }

    fn cron_starts(&self) -> u32 {
        self.started(|kind| matches!(kind, RunKind::Cron { .. }))
    }

    fn active(&self) -> Option<&RunRecord> {
        self.machine.state.active_runs().next()
    }
}

#[test]
fn no_run_starts_twice_whatever_fails_and_whatever_an_old_leader_proposes() {
    let (mut lost, mut deployed) = (0, 0);
    for seed in 0..30 {
        let (mut world, mut random, mut stale) = (World::new(), Random(seed), Vec::new());
        let first = world.deploy("", None);
        world.finish(first);
        let began_ms = world.app().cron["tick"].handled_ms;
        let deploy = world.deploy("[build]\n[release]\ncommand = 'migrate'", None);
        for _ in 0..200 {
            let node = NodeId(random.between(1, 3));
            match random.between(0, 19) {
                0 => world.set_state(node, NodeState::Down),
                1 => world.set_state(node, NodeState::Alive),
                2 | 3 => world.restart(node),
                4..=7 if !stale.is_empty() => drop(world.apply(random.pick(&stale))),
                _ => {}
            }
            stale.extend(world.proposals());
            world.tick();
        }
        assert!(world.starts.values().all(|(_, count)| *count == 1), "seed {seed}");
        assert!(world.started(|kind| *kind == RunKind::Release) <= 1, "seed {seed}");
        let state = &world.machine.state;
        let fired = state.runs.values().filter(|run| run.operation.is_none()).count() as u64;
        let due = world.view.now_ms / 60_000 - began_ms / 60_000;
        assert!(fired <= due && fired > 0, "seed {seed}: {fired} runs for {due} due times");
        match state.operations[&deploy].state {
            OperationState::Done => deployed += 1,
            _ => lost += 1,
        }
    }
    assert!(lost > 0 && deployed > 0, "{lost} lost and {deployed} deployed");
}

#[test]
fn a_run_moves_before_its_start_and_is_lost_after_it() {
    let mut world = World::new();
    world.outcome = None;
    let deploy = world.deploy("[release]\ncommand = 'migrate'", None);
    world.until(|world| world.active().is_some_and(|run| run.node.is_some()));
    let first = world.active().unwrap().node.unwrap();
    world.set_state(first, NodeState::Down);
    world.until(|world| !world.starts.is_empty());
    let second = world.active().unwrap().node.unwrap();
    assert_ne!(first, second);
    world.restart(second);
    assert_eq!(world.finish(deploy), OperationState::RolledBack);
    let failure = world.machine.state.operations[&deploy].failure.clone().unwrap();
    assert_eq!(failure.what, "the release command of shop was lost with its node");
    assert_eq!(world.started(|_| true), 1);
}

#[test]
fn a_busy_app_does_not_evict_the_history_of_another() {
    for (format, retained) in [(15, 0), (16, 1)] {
        let mut world = World::new();
        let deploy = world.deploy("", None);
        world.finish(deploy);
        world.view.now_ms += 60 * SECOND;
        (0..8).for_each(|_| world.tick());
        // The first run and operation become those of a quiet app, and shop gets many newer ones.
        let state = &mut world.machine.state;
        state.format = format;
        world.view.soft.values_mut().for_each(|soft| soft.format = format);
        state.apps.insert("blog".into(), AppRecord { name: "blog".into(), ..AppRecord::default() });
        let mut run = state.runs.values().next().unwrap().clone();
        let mut operation = state.operations[&deploy].clone();
        state.runs.get_mut(&run.id).unwrap().app = "blog".into();
        state.operations.get_mut(&deploy).unwrap().subjects = vec!["app/blog".into()];
        for id in 1000..1300 {
            (run.id, operation.id) = (InstanceId(id), OperationId(id));
            state.runs.insert(run.id, run.clone());
            state.operations.insert(operation.id, operation.clone());
        }
        world.deploy("", None);
        world.until(|it| it.machine.state.operations.values().all(|it| it.state.is_finished()));
        world.view.now_ms += 60 * SECOND;
        (0..8).for_each(|_| world.tick());
        let state = &world.machine.state;
        assert_eq!(state.runs.values().filter(|run| run.app == "blog").count(), retained);
        assert_eq!(usize::from(state.operations.contains_key(&deploy)), retained);
        assert_eq!(state.runs.len(), MAX_FINISHED_RUNS + retained);
        assert_eq!(state.operations.len(), MAX_FINISHED_OPERATIONS + retained + 1);
    }
}

#[test]
fn a_cron_job_fires_each_minute_skips_while_it_runs_and_catches_up_once() {
    let mut world = World::new();
    let deploy = world.deploy("", None);
    world.finish(deploy);
    let wait = |world: &mut World, seconds| (0..seconds).for_each(|_| world.tick());
    wait(&mut world, 40 * 60 + 10);
    assert_eq!(world.cron_starts(), 40);
    assert_eq!(world.machine.state.runs.len(), MAX_FINISHED_RUNS);

    world.view.now_ms += 3600 * SECOND;
    wait(&mut world, 20);
    assert_eq!(world.cron_starts(), 41);

    world.outcome = None;
    wait(&mut world, 180);
    assert_eq!((world.cron_starts(), world.app().cron["tick"].skipped), (42, 2));

    // A new leader's clock may be behind.
    world.outcome = Some(RunOutcome::Exited { code: 3 });
    world.view.now_ms -= 120 * SECOND;
    wait(&mut world, 120);
    assert_eq!(world.cron_starts(), 42);
    let last = world.app().cron["tick"].last.clone().unwrap();
    assert_eq!(last.result.outcome, RunOutcome::Exited { code: 3 });
}

#[test]
fn a_cron_job_may_run_for_a_day_unless_it_is_always_quick_or_has_a_timeout() {
    const HOUR: u64 = 3600 * SECOND;
    // Lets the next run take this long, and returns the timeout that it had.
    let run = |world: &mut World, took_ms: u64, code| {
        world.outcome = None;
        world.until(|world| world.active().is_some_and(|run| run.start.is_some()));
        let run = world.active().unwrap().clone();
        let timeout_ms = world.machine.state.run_timeout_ms(&run);
        world.view.now_ms += took_ms;
        world.tick();
        world.outcome = Some(RunOutcome::Exited { code });
        world.until(|world| world.active().is_none());
        let last = world.app().cron["tick"].last.as_ref().unwrap();
        assert_eq!((last.id, &last.result.outcome), (run.id, &RunOutcome::Exited { code }));
        timeout_ms
    };
    let mut world = World::new();
    let deploy = world.deploy("", None);
    world.finish(deploy);
    assert_eq!(run(&mut world, 5 * HOUR, 0), 24 * HOUR);
    for (took_ms, code) in [(660 * SECOND, 0), (0, 1)] {
        for _ in 0..10 {
            assert_eq!(run(&mut world, 540 * SECOND, 0), 24 * HOUR);
        }
        assert_eq!(run(&mut world, took_ms, code), HOUR);
    }
    assert_eq!(run(&mut world, 0, 0), 24 * HOUR);

    for (setting, expected) in [("timeout = '1h'", HOUR), ("timeout = '2h'", 2 * HOUR)] {
        let deploy = world.deploy(setting, None);
        world.finish(deploy);
        world.until(|world| world.active().is_none());
        assert_eq!(run(&mut world, 0, 0), expected);
    }
}

#[test]
fn a_release_is_built_once_per_platform_and_its_stores_come_after_that() {
    let mut world = World::new();
    world.view.soft.get_mut(&NodeId(3)).unwrap().platform = "arm".to_owned();
    world.outcome = Some(RunOutcome::Exited { code: 1 });
    let manifest = rung_bundle::parse_manifest(&format!("name = 'shop'\n{CRON}[build]\n[db]"));
    let release = Some(ReleaseRecord::new(Digest([1; 32]), 1, manifest.unwrap(), 0));
    let prepared =
        Prepared { release, verifiers: [(Role::Db, "v".into())].into(), ..Prepared::default() };
    let failed = world.change(&Change::Deploy { bundle: Digest([1; 32]) }, prepared);
    assert_eq!(world.finish(failed), OperationState::RolledBack);
    assert!(world.machine.state.apps.is_empty() && world.machine.state.databases.is_empty());

    world.outcome = Some(RunOutcome::Exited { code: 0 });
    let deploy = world.deploy("[build]", None);
    assert_eq!(world.finish(deploy), OperationState::Done);
    let release = &world.app().releases[&1];
    assert_eq!(release.builds["arm"].node, NodeId(3));
    assert_eq!(["x86", "riscv"].map(|it| release.layers(it)), [vec![Digest([7; 32])], vec![]]);
}

#[test]
fn canceling_a_deploy_stops_its_run_and_discards_its_staged_variables() {
    let mut world = World::new();
    let first = world.deploy("", Some("OLD"));
    assert_eq!(world.finish(first), OperationState::Done);
    let (before, secrets) = (world.app().clone(), world.machine.secrets.clone());
    world.outcome = None;
    let deploy = world.deploy("[release]\ncommand = 'migrate'", Some("NEW"));
    world.until(|world| !world.starts.is_empty());
    assert_eq!(world.app().env_version_of(1), before.env_version);
    assert!(world.app().env_version_of(2) > before.env_version);

    let cancel = world.change(&Change::CancelOperation { id: deploy }, Prepared::default());
    assert_eq!(world.finish(cancel), OperationState::Done);
    assert_eq!(world.machine.state.operations[&deploy].state, OperationState::RolledBack);
    assert!(world.active().is_none());
    let history = world.app().history.clone();
    assert_eq!(history[&2].outcome, rung_api::ReleaseOutcome::Failed);
    assert_eq!(*world.app(), AppRecord { last_release: 2, history, ..before });
    assert!(world.machine.secrets.former_env.pop_back().is_some(), "retained for masking");
    assert_eq!(world.machine.secrets, secrets);
}

#[test]
fn variables_from_before_the_first_deploy_survive_its_failure() {
    let mut world = World::new();
    let env = Some((ClusterKey::from_bytes([1; 32]).seal("env/shop", b""), vec!["KEY".to_owned()]));
    let change = Change::SetEnv {
        app: "shop".into(),
        set: BTreeMap::new(),
        unset: Vec::new(),
        no_rollback: false,
    };
    world.change(&change, Prepared { env, ..Prepared::default() });
    let (before, secrets) = (world.app().clone(), world.machine.secrets.clone());
    world.outcome = Some(RunOutcome::OutOfMemory);
    let deploy = world.deploy("[build]", Some("OTHER"));
    assert_eq!(world.finish(deploy), OperationState::RolledBack);
    assert_eq!(*world.app(), AppRecord { last_release: 1, ..before });
    assert!(world.machine.secrets.former_env.pop_back().is_some(), "retained for masking");
    assert_eq!(world.machine.secrets, secrets);
}

#[test]
fn a_node_is_not_drained_before_its_run_has_ended() {
    let mut world = World::new();
    world.outcome = None;
    let deploy = world.deploy("", None);
    world.finish(deploy);
    world.until(|world| !world.starts.is_empty());
    let node = world.active().unwrap().node.unwrap();
    world.apply(Command::SetDraining { node, on: true }).unwrap();
    (0..5).for_each(|_| world.tick());
    assert!(!crate::queries::progress::is_empty(node, &world.machine.state, &world.view));
    world.outcome = Some(RunOutcome::Exited { code: 0 });
    world
        .until(|world| crate::queries::progress::is_empty(node, &world.machine.state, &world.view));
    assert!(world.app().cron["tick"].last.as_ref().unwrap().result.outcome.is_success());
}

const WEB: &str = "[web]\ncommand = 'serve'\n";

#[test]
fn the_old_release_never_runs_with_staged_variables_in_any_data_center() {
    let (mut world, web) = (World::new(), format!("{WEB}instances = 3"));
    let first = world.deploy(&web, Some("OLD"));
    assert_eq!(world.finish(first), OperationState::Done);
    let (old, second) = (world.app().env_version, world.deploy(&web, Some("NEW")));
    world.until(|world| {
        let state = &world.machine.state;
        assert!(state.instances.values().all(|it| (it.release == 1) == (it.env_version == old)));
        state.operations[&second].state == OperationState::Done
    });
    let instances = world.machine.state.instances.clone();
    (0..5).for_each(|_| world.tick());
    assert_eq!(world.machine.state.instances, instances, "nothing restarts a second time");
    assert_eq!(Vec::from_iter(world.app().env_names.keys()), ["NEW"]);
}

#[test]
fn a_replaced_process_never_overlaps_and_is_checked_even_if_it_changes_data_centers() {
    let (mut world, web) = (World::new(), format!("{WEB}strategy = 'replace'"));
    let cordon = |world: &mut World, on| {
        (1..=2).for_each(|node| drop(world.apply(Command::SetCordoned { node: NodeId(node), on })));
    };
    cordon(&mut world, true);
    let first = world.deploy(&web, None);
    assert_eq!(world.finish(first), OperationState::Done);
    cordon(&mut world, false);
    world
        .apply(Command::SetPin { node: NodeId(1), role: Role::Web, pin: Some(Pin::Include) })
        .unwrap();
    world
        .apply(Command::SetPin { node: NodeId(3), role: Role::Web, pin: Some(Pin::Include) })
        .unwrap();
    world.broken = 2;
    let second = world.deploy(&web, None);
    world.until(|world| {
        assert!(world.machine.state.instances.len() <= 1);
        world.machine.state.operations[&second].state.is_finished()
    });
    assert_eq!(world.machine.state.operations[&second].state, OperationState::RolledBack);
}

#[test]
fn a_rollback_that_brings_web_processes_back_checks_them() {
    let mut world = World::new();
    for sections in [WEB, ""] {
        let deploy = world.deploy(sections, None);
        assert_eq!(world.finish(deploy), OperationState::Done);
    }
    world.broken = 1;
    let change = Change::Rollback { app: "shop".into(), release: None, accept_data_loss: false };
    let rollback = world.change(&change, Prepared::default());
    assert_eq!(world.finish(rollback), OperationState::RolledBack);
    assert_eq!((world.app().current, world.app().web), (Some(2), 0));
}

#[test]
fn a_node_without_a_build_for_its_platform_gets_no_instance() {
    let mut world = World::new();
    let deploy = world.deploy(&format!("[build]\n{WEB}"), None);
    assert_eq!(world.finish(deploy), OperationState::Done);
    world.view.soft.get_mut(&NodeId(3)).unwrap().platform = "arm".to_owned();
    let scale = world.change(&Change::ScaleWeb { app: None, count: 3 }, Prepared::default());
    assert_eq!(world.finish(scale), OperationState::Done);
    assert!(world.machine.state.instances.values().all(|it| it.node != NodeId(3)));
}

#[test]
fn cron_jobs_resume_after_a_clock_is_set_back_and_do_not_repeat_if_it_returns() {
    const YEAR: u64 = 365 * 86_400 * SECOND;
    let mut world = World::new();
    let deploy = world.deploy("", None);
    world.finish(deploy);
    let runs_within = |world: &mut World, seconds: u64| {
        let before = world.starts.len();
        (0..seconds).for_each(|_| world.tick());
        world.starts.len() - before
    };
    // To the middle of a minute, so that no run is about to start.
    let to_the_middle = 90 - world.view.now_ms / SECOND % 60;
    assert_eq!(runs_within(&mut world, to_the_middle), 1);
    let ahead_ms = world.view.now_ms;
    world.view.now_ms -= YEAR;
    assert_eq!(runs_within(&mut world, 120), 2);
    let events = world.machine.state.events.iter();
    assert_eq!(events.filter(|event| event.kind == crate::state::clock::EVENT).count(), 1);
    world.view.now_ms = ahead_ms;
    assert_eq!(runs_within(&mut world, 20), 0);
    assert_eq!(runs_within(&mut world, 60), 1);
    world.view.now_ms = SECOND;
    assert_eq!(world.proposals(), [], "a clock in 1970 is the wrong one");
}

#[test]
fn jobs_that_are_due_together_go_to_nodes_with_free_memory() {
    let mut world = World::new();
    let job = |name| format!("[cron.{name}]\nschedule = '* * * * *'\ncommand = 'x'\n");
    let memory = "memory = '5GB'\n";
    world.outcome = None;
    world.deploy(&format!("{memory}{}{memory}{}{memory}", job("a"), job("b")), None);
    world.until(|world| world.starts.len() == 3);
    let nodes: BTreeSet<_> = world.machine.state.active_runs().map(|run| run.node).collect();
    assert_eq!(nodes.len(), 3);
}
