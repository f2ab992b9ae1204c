use rung_api::page::{PageReport, PageResult};
use rung_api::probation::ProbationReport;
use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, LoggedRequest, OperationState};

use super::*;
use crate::apply::Machine;
use crate::plans::{Prepared, plan};
use crate::reconcile::{Action, reconcile};
use crate::samples::{Applies, cluster, ids, proposal, release, view, with_workers};
use crate::state::ReleaseRecord;
use crate::state::sealed::ClusterKey;

/// A node in each data center, on which every instance is healthy as soon as it is placed.
struct World {
    machine: Machine,
    view: View,
    requests: Vec<LogMatch>,
    /// What every instance reports.
    page: Option<PageReport>,
    /// What the workers of release 2 report.
    probation: Option<ProbationReport>,
}

impl World {
    fn with(first: ReleaseRecord) -> Self {
        Self::in_data_centers(&["east"], first)
    }

    fn in_data_centers(dcs: &[&str], first: ReleaseRecord) -> Self {
        let machine = cluster(dcs);
        let view = View { voters: ids(&[1]), ..view(&machine.state) };
        let mut world = Self { view, machine, requests: Vec::new(), page: None, probation: None };
        world.deploy(first);
        world
    }

    fn commit(&mut self, command: Command) {
        let entry = proposal(self.view.now_ms, command);
        let _ = self.machine.apply(self.machine.state.index + 1, &entry);
    }

    fn deploy(&mut self, release: ReleaseRecord) {
        let change = Change::Deploy { bundle: release.digest };
        let verifiers = [(rung_proto::Role::Queue, "verifier".to_owned())].into();
        let prepared = Prepared { release: Some(release), verifiers, ..Prepared::default() };
        self.start(&change, prepared);
    }

    fn set_env(&mut self, no_rollback: bool) {
        let (app, set, unset) = ("shop".to_owned(), [].into(), Vec::new());
        let env = Some((ClusterKey::from_bytes([1; 32]).seal("env/shop", b"x"), Vec::new()));
        self.start(
            &Change::SetEnv { app, set, unset, no_rollback },
            Prepared { env, ..Prepared::default() },
        );
    }

    fn start(&mut self, change: &Change, prepared: Prepared) {
        let mut operation =
            plan(change, prepared, &self.machine.state, &self.view).unwrap().unwrap();
        // No store runs here.
        operation.steps.retain(|it| {
            !matches!(it.work, Work::DatabaseServes { .. } | Work::ReplicasVote { .. })
        });
        self.commit(Command::StartOperation(Box::new(operation)));
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..40 {
            let state = &self.machine.state;
            for soft in self.view.soft.values_mut() {
                let running = state.instances.values().filter(|it| !it.drain);
                let status = |it: &InstanceRecord| InstanceStatus {
                    page: self.page,
                    probation: self.probation.clone().filter(|_| it.release == 2),
                    ..InstanceStatus::new(it.id, &it.app, it.release, InstanceState::Healthy)
                };
                (soft.instances, soft.applied_index) = (running.map(status).collect(), state.index);
            }
            for action in reconcile(rung_proto::NodeId(1), &state.clone(), &self.view) {
                if let Action::Propose(command) = action {
                    self.commit(command);
                }
            }
        }
    }

    /// Adds requests to a release, one each 10 ms.
    fn serve(&mut self, release: u32, count: usize, status: u16, compared: bool) {
        let instance =
            self.machine.state.instances.values().find(|it| it.release == release).unwrap().id;
        for _ in 0..count {
            self.view.now_ms += 10;
            let request =
                Some(Box::new(LoggedRequest { status, compared, ..LoggedRequest::default() }));
            let (node, source, line) = Default::default();
            self.requests.push(LogMatch {
                at_ms: self.view.now_ms,
                node,
                source,
                instance: Some(instance),
                line,
                request,
            });
        }
    }

    /// Does what the leader's actor does, and returns the deploy.
    fn judge(&mut self) -> OperationRecord {
        let state = self.machine.state.clone();
        let watching = watching(&state).next().expect("a running watch");
        let until_ms = watching.baseline_ms().1;
        let before = &self.requests[..self.requests.partition_point(|it| it.at_ms <= until_ms)];
        let update = match watching.judge(&self.requests, before, &state, &self.view) {
            Verdict::Undecided => None,
            Verdict::Update(update) => Some(update),
            Verdict::Worse(comparison) => {
                Some(watching.reject(&comparison, "GET /cart", "boom", &state))
            }
        };
        let id = watching.operation.id;
        if let Some(update) = update {
            self.commit(Command::AdvanceOperation { id, update: Box::new(update) });
        }
        self.settle();
        self.machine.state.operations[&id].clone()
    }

    fn releases(&self) -> Vec<u32> {
        self.machine.state.instances.values().map(|instance| instance.release).collect()
    }
}

/// A site with traffic whose second release is being watched.
fn watched(change: impl Fn(&mut Manifest)) -> World {
    let [mut first, mut second] = [1, 2].map(|byte| release("shop", byte, 1));
    change(&mut first.manifest);
    change(&mut second.manifest);
    let mut world = World::with(first);
    world.serve(1, 50, 200, false);
    world.deploy(second);
    assert_eq!(world.judge().state, OperationState::Running);
    world
}

#[test]
fn an_app_without_traffic_passes_at_once() {
    let mut world = World::with(release("shop", 1, 1));
    world.serve(1, 50, 200, false);
    world.view.now_ms += IDLE_MS + 1;
    world.deploy(release("shop", 2, 1));
    assert_eq!(world.judge().state, OperationState::Done);
    assert_eq!(world.releases(), [2]);
}

#[test]
fn a_good_release_passes_early_and_then_the_old_instance_stops() {
    let mut world = watched(|_| {});
    let (state, app) = (&world.machine.state, &world.machine.state.apps["shop"]);
    assert!(standby(app, state).is_some());
    assert_eq!((world.releases(), serving_release(app, state)), (vec![1, 2], Some(2)));
    world.serve(2, 99, 200, false);
    world.view.now_ms += MIN_WATCH_MS;
    assert_eq!(world.judge().state, OperationState::Running);
    world.serve(2, 1, 200, false);
    assert_eq!(world.judge().state, OperationState::Done);
    assert_eq!(world.releases(), [2]);
}

#[test]
fn a_worse_release_is_rolled_back_to_the_instance_that_ran_before() {
    let mut world = watched(|_| {});
    let old = *world.machine.state.instances.keys().next().unwrap();
    world.serve(2, 10, 500, true);
    world.serve(1, 10, 200, true);
    let deploy = world.judge();
    assert_eq!(deploy.state, OperationState::RolledBack);
    let why = deploy.failure.unwrap().why;
    assert!(
        why.contains("9 of 9 requests failed") && why.contains("/cart") && why.contains("boom"),
        "{why}"
    );
    assert_eq!(Vec::from_iter(world.machine.state.instances.keys()), [&old]);
}

#[test]
fn a_release_stays_if_the_old_one_fails_as_much() {
    let mut world = watched(|_| {});
    world.serve(2, 50, 500, true);
    world.serve(1, 50, 500, true);
    assert_eq!(world.judge().state, OperationState::Running);
    world.view.now_ms += MAX_WATCH_MS;
    assert_eq!(world.judge().state, OperationState::Done);
}

#[test]
fn a_release_that_replaces_its_instances_only_causes_a_warning() {
    let mut world = watched(|manifest| manifest.web.strategy = rung_bundle::Strategy::Replace);
    world.serve(2, 20, 500, false);
    world.view.now_ms += MIN_WATCH_MS;
    let deploy = world.judge();
    assert_eq!((deploy.state, world.releases()), (OperationState::Done, vec![2]));
    assert!(deploy.steps.last().unwrap().note.starts_with("warning: shop release 2 does worse"));
}

#[test]
fn client_errors_cause_a_warning_that_names_the_route() {
    let mut world = watched(|_| {});
    world.serve(2, 200, 404, false);
    world.view.now_ms += MIN_WATCH_MS;
    assert_eq!(world.judge().state, OperationState::Running);
    world.view.now_ms += MAX_WATCH_MS;
    let deploy = world.judge();
    assert_eq!((deploy.state, world.releases()), (OperationState::Done, vec![2]));
    assert!(deploy.steps.iter().any(|it| it.note.contains("/: 200 of 200 requests got a 4xx")));
}

#[test]
fn the_deploy_continues_if_nothing_judges_it() {
    let mut world = watched(|_| {});
    world.view.now_ms += MAX_WATCH_MS + GRACE_MS;
    world.settle();
    let mut steps = world.machine.state.operations.values().flat_map(|it| it.steps.iter());
    assert!(steps.any(|step| step.note == UNWATCHED));
    assert_eq!(world.releases(), [2]);
}

#[test]
fn neither_a_rollback_nor_an_app_that_opts_out_is_watched() {
    let mut world = World::with(release("shop", 1, 1));
    let mut second = release("shop", 2, 1);
    second.manifest.web.auto_rollback = Some(false);
    world.deploy(second);
    assert_eq!(world.releases(), [2]);
    let change =
        Change::Rollback { app: "shop".to_owned(), release: None, accept_data_loss: false };
    let rollback = plan(&change, Prepared::default(), &world.machine.state, &world.view);
    world.machine.done(Command::StartOperation(Box::new(rollback.unwrap().unwrap())));
    world.settle();
    assert_eq!(world.releases(), [1]);
}

fn warnings(operation: &OperationRecord) -> String {
    assert_eq!(operation.state, OperationState::Done);
    operation
        .steps
        .iter()
        .map(|it| it.note.as_str())
        .filter(|it| it.starts_with("warning"))
        .collect()
}

#[test]
fn variables_wait_only_for_busy_traffic_and_its_errors_only_warn() {
    let mut world = World::with(release("shop", 1, 1));
    world.serve(1, ENV_REQUESTS - 1, 200, false);
    world.set_env(false);
    assert_eq!(warnings(&world.judge()), "");

    world.serve(1, 50, 200, false);
    world.set_env(false);
    assert_eq!(world.judge().state, OperationState::Running);
    assert_eq!(world.releases(), [1], "no instance still has the previous values");
    world.serve(1, 20, 500, false);
    world.view.now_ms += ENV_WATCH_MS;
    assert!(warnings(&world.judge()).contains("`ctl env set shop`"));
}

#[test]
fn a_worse_page_is_stored_and_warns_with_the_way_back() {
    let mut world = World::with(release("shop", 1, 1));
    let result = PageResult::Status(400);
    world.page = Some(PageReport { result, before: Some(PageResult::Status(200)) });
    world.deploy(release("shop", 2, 1));
    let problem = "warning: GET / on shop gets status 400 instead of status 200";
    assert_eq!(
        warnings(&world.judge()),
        format!("{problem}; `ctl rollback shop` returns to release 1")
    );
    assert_eq!(world.machine.state.apps["shop"].page, Some(result));
    for (no_rollback, expected) in
        [(false, page::Consequence::RollBack), (true, page::Consequence::Warn)]
    {
        world.set_env(no_rollback);
        let state = &world.machine.state;
        assert_eq!(
            page::consequence(state.instances.values().next().unwrap(), state),
            Some(expected)
        );
        assert!(warnings(&world.judge()).starts_with(&format!("{problem}; to go back")));
    }
}

#[test]
fn one_worker_is_on_probation_in_any_data_center_and_the_old_ones_stay() {
    for (count, crashes) in [0, 1, 4].into_iter().flat_map(|count| [(count, 0), (count, 2)]) {
        let [first, second] = [1, 2].map(|byte| {
            let instances = rung_bundle::Instances { min: count, max: 6 };
            let mut new = with_workers(release("shop", byte, 1), instances);
            new.manifest.web.auto_rollback = Some(false);
            new.manifest.workers.values_mut().for_each(|it| it.auto_rollback = Some(true));
            new
        });
        let mut world = World::in_data_centers(&["west", "east"], first);
        let workers = |world: &World, release| {
            let all = world.machine.state.processes_of("shop", Some("resize"));
            Vec::from_iter(all.filter(|it| it.release == release).map(|it| it.id))
        };
        let old = workers(&world, 1);
        assert_eq!(old.len(), count as usize);
        let report = ProbationReport { was_healthy: true, ..ProbationReport::default() };
        world.probation = Some(report.clone());
        world.deploy(second);
        assert_eq!((&workers(&world, 1), workers(&world, 2).len()), (&old, 1));

        world.probation = (crashes > 0).then_some(ProbationReport { crashes, ..report });
        world.settle();
        let deploy = world.machine.state.operations.values().next_back().unwrap();
        if crashes > 0 && count > 0 {
            assert_eq!((deploy.state, workers(&world, 1)), (OperationState::RolledBack, old));
        } else {
            assert_eq!(warnings(deploy).contains("shop/resize crashed"), crashes > 0);
            assert_eq!((workers(&world, 1).len(), workers(&world, 2).len()), (0, old.len()));
        }
    }
}
