mod edits;
mod model;
mod variables;

use rung_api::soft::{InstanceState, InstanceStatus, VolumeStatus};
use rung_api::{Change, OperationState};
use rung_proto::{Code, Failure, NodeId};

use self::model::{App, Source};
use crate::apply::Machine;
use crate::plans::{Executions, Planned, Prepared, plan};
use crate::queries::view::View;
use crate::reconcile::{Action, reconcile};
use crate::samples::{Applies, cluster, kill, view};
use crate::state::AppRecord;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, OperationRecord};

/// An image that never becomes healthy.
const BROKEN: u8 = 255;

struct World {
    machine: Machine,
    view: View,
    executions: Executions,
}

impl World {
    fn new(app: &App) -> Self {
        let mut machine = cluster(&["a", "a", "b"]);
        machine.state.format = rung_proto::format::OLDEST_LIVE;
        let mut world = Self { view: view(&machine.state), machine, executions: Executions::new() };
        assert_eq!(world.deploy(app).state, OperationState::Done);
        // The model does not know the volumes that releases inherit in later formats.
        world.machine.state.format = rung_proto::format::OLDEST_LIVE;
        world
    }

    fn app(&self) -> &AppRecord {
        &self.machine.state.apps["shop"]
    }

    fn plan(&mut self, app: &App, accept_data_loss: bool) -> Result<Planned, Failure> {
        let mut prepared = app.prepare(&mut self.executions).unwrap();
        prepared.guard.accept_data_loss = accept_data_loss;
        let bundle = prepared.release.as_ref().unwrap().digest;
        plan(&Change::Deploy { bundle }, prepared, &self.machine.state, &self.view)
    }

    fn deploy(&mut self, app: &App) -> OperationRecord {
        let operation = self.plan(app, false).unwrap().unwrap();
        self.run(operation)
    }

    fn change(&mut self, change: &Change) -> Result<OperationState, Failure> {
        let operation = plan(change, Prepared::default(), &self.machine.state, &self.view)?;
        Ok(self.run(operation.unwrap()).state)
    }

    fn run(&mut self, operation: NewOperation) -> OperationRecord {
        self.machine.done(Command::StartOperation(Box::new(operation)));
        for _ in 0..60 {
            self.view.now_ms = 1_000_000 + self.machine.state.index;
            for action in reconcile(NodeId(1), &self.machine.state, &self.view) {
                if let Action::Propose(command) = action {
                    _ = self.machine.run(command);
                }
            }
            (1..=3).for_each(|node| self.report(NodeId(node)));
        }
        self.machine.state.operations.values().next_back().unwrap().clone()
    }

    fn report(&mut self, node: NodeId) {
        let (state, soft) = (&self.machine.state, self.view.soft.get_mut(&node).unwrap());
        soft.applied_index = state.index;
        let here = state.instances.values().filter(|it| it.node == node && !it.drain);
        soft.instances = Vec::from_iter(here.map(|it| {
            let service = state.apps["shop"].service_in(it.release, it.process.as_deref());
            let is_broken = service.is_some_and(|it| it.1.layers[0].0[0] == BROKEN);
            let health = if is_broken { InstanceState::Failed } else { InstanceState::Healthy };
            InstanceStatus::new(it.id, "shop", it.release, health)
        }));
        let generations =
            state.volumes.values().filter_map(|it| it.current.or(it.incoming.map(|it| it.0)));
        let status =
            |generation| VolumeStatus { generation, is_complete: true, ..Default::default() };
        soft.volumes = generations.filter(|it| it.node == node).map(|it| status(it.id)).collect();
    }

    /// The images of the placed instances, in ascending order.
    fn images(&self) -> Vec<u8> {
        let all = self.machine.state.instances.values();
        let services =
            all.filter_map(|it| self.app().service_in(it.release, it.process.as_deref()));
        let mut images = Vec::from_iter(services.map(|it| it.1.layers[0].0[0]));
        images.sort_unstable();
        images
    }
}

#[test]
fn a_failed_deploy_keeps_only_the_images_that_have_opened_a_volume() {
    for (images, name, running) in [
        ([BROKEN, 12], "s2", [1, 12]),
        ([BROKEN, 12], "renamed", [1, 12]),
        ([11, BROKEN], "s2", [1, BROKEN]),
    ] {
        let mut app = App::new();
        let mut world = World::new(&app);
        [app.services[0].image, app.services[1].image] = images;
        app.services[1].name = name.to_owned();
        let failed = world.deploy(&app);
        assert_eq!((failed.state, world.images()), (OperationState::RolledBack, running.into()));
        assert!(failed.failure.unwrap().next.contains("ctl rollback shop --accept-data-loss"));
        let rollback = |accept_data_loss| Change::Rollback {
            app: "shop".into(),
            release: None,
            accept_data_loss,
        };
        assert_eq!(world.change(&rollback(false)).unwrap_err().code, Code::DataLoss);
        world.change(&rollback(true)).unwrap();
        assert_eq!(world.images(), [1, 2]);
    }
}

#[test]
fn an_image_that_has_not_started_is_rolled_back() {
    let mut app = App::new();
    let mut world = World::new(&app);
    app.services[1].image = 12;
    app.add_service(BROKEN);
    assert_eq!(world.deploy(&app).state, OperationState::RolledBack);
    assert_eq!((world.app().current, world.images()), (Some(1), vec![1, 2]));
}

#[test]
fn a_project_outlives_the_volume_of_a_side_service() {
    for keeps_mount in [true, false] {
        let mut app = App::new();
        let mut world = World::new(&app);
        let discard = Change::RemoveVolume { app: "shop".into(), accept_data_loss: true };
        assert_eq!(world.change(&discard).unwrap_err().code, Code::Precondition);
        kill(&mut world.view, world.machine.state.volumes["shop"].node().unwrap().0);
        app.services[0].image = 11;
        assert_eq!((world.deploy(&app).state, world.images()), (OperationState::Done, vec![11]));

        let mut mounting = app.clone();
        mounting.services[0].mounts.insert("/app/a", Source::Anonymous);
        assert!(world.plan(&mounting, false).unwrap_err().next.contains("ctl volume rm shop"));
        if keeps_mount {
            world.change(&discard).unwrap();
        } else {
            app.services[1].mounts.insert("/app/a", Source::Other);
            world.deploy(&app);
        }
        assert_eq!(world.images(), [2, 11]);
    }
}

#[test]
fn a_variable_is_not_replaced_by_its_default() {
    let mut world = World::new(&App { key: Some("live"), ..App::new() });
    assert!(world.plan(&App::new(), false).unwrap_err().why.contains("KEY"));
    world.plan(&App::new(), true).unwrap();
    world.plan(&App { key: Some("rotated"), ..App::new() }, false).unwrap();
}

#[test]
fn a_restore_pauses_only_what_the_site_does_not_depend_on() {
    let mut app = World::new(&App::new()).app().clone();
    app.paused = true;
    assert_eq!([app.want(None), app.want(Some("s2"))], [1, 1]);
    let project = app.releases.get_mut(&1).unwrap().manifest.project.as_mut().unwrap();
    project.services.get_mut("s1").unwrap().depends_on.clear();
    assert_eq!([app.want(None), app.want(Some("s2"))], [1, 0]);
}
