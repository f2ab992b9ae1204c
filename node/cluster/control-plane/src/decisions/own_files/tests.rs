use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, DataGuard, NodeState};
use rung_proto::{Code, InstanceId, NodeId, Role};

use super::*;
use crate::apply::Machine;
use crate::decisions::instances;
use crate::decisions::scheduler::processes::Layout;
use crate::plans::{Prepared, plan};
use crate::queries::progress::{Progress, node_empty};
use crate::queries::view::Liveness;
use crate::samples::{Applies, cluster, kill, put_release, view};

/// Two nodes, and an app whose instances begin on n1.
struct Site {
    machine: Machine,
    view: View,
    /// The nodes whose instances report data.
    with_data: Vec<u64>,
    had_overlap: bool,
    failed: Option<InstanceId>,
}

impl Site {
    fn new(instances: u32, with_data: &[u64]) -> Self {
        let mut machine = cluster(&["east", "east"]);
        machine.done(put_release("shop", 1, instances));
        machine.done(Command::SetCurrent { app: "shop".to_owned(), release: 1 });
        let view = view(&machine.state);
        let with_data = with_data.to_vec();
        let mut site = Self { machine, view, with_data, had_overlap: false, failed: None };
        assert_eq!(site.settle()[0], 1);
        site
    }

    /// Returns the nodes of the instances once nothing changes any more.
    fn settle(&mut self) -> Vec<u64> {
        for _ in 0..20 {
            let state = &self.machine.state;
            for (node, soft) in &mut self.view.soft {
                let status = |it: &InstanceRecord| {
                    let state = match it.drain {
                        true => InstanceState::Stopped,
                        false if self.failed == Some(it.id) => InstanceState::Failed,
                        false => InstanceState::Healthy,
                    };
                    let has_own_files = Some(self.with_data.contains(&node.0));
                    InstanceStatus {
                        has_own_files,
                        ..InstanceStatus::new(it.id, "shop", it.release, state)
                    }
                };
                soft.applied_index = state.index;
                soft.instances =
                    state.instances.values().filter(|it| it.node == *node).map(status).collect();
            }
            let mut commands = changes(state, &self.view);
            commands.extend(instances::changes(&Layout::new(state, &self.view), state, &self.view));
            if commands.is_empty() {
                return state.instances.values().map(|it| it.node.0).collect();
            }
            for command in commands {
                self.machine.done(command);
            }
            self.had_overlap |=
                self.machine.state.instances.values().filter(|it| !it.drain).count() > 1;
        }
        panic!("the leader keeps changing the app");
    }

    fn request(&mut self, change: &Change, accept_data_loss: bool) -> Result<(), Code> {
        let guard = DataGuard { accept_data_loss, ..DataGuard::default() };
        let prepared = Prepared { guard, ..Prepared::default() };
        let planned =
            plan(change, prepared, &self.machine.state, &self.view).map_err(|it| it.code)?;
        self.machine.done(Command::StartOperation(Box::new(planned.unwrap())));
        Ok(())
    }

    fn roll_out(&mut self) -> Vec<u64> {
        self.machine.done(put_release("shop", 2, 1));
        let (app, dc) = ("shop".to_owned(), "east".to_owned());
        self.machine.done(Command::SetTarget { app, dc, release: 2 });
        self.settle()
    }
}

fn departures() -> [Change; 3] {
    let node = || "n1".to_owned();
    [
        Change::Drain { node: node() },
        Change::RemoveRole { node: node(), role: Role::Web },
        Change::RemoveNode { node: node(), consent: rung_api::Consent::default() },
    ]
}

#[test]
fn an_instance_with_data_is_replaced_in_place_without_overlap() {
    let mut site = Site::new(1, &[1]);
    site.machine.done(Command::SetCordoned { node: NodeId(1), on: true });
    assert_eq!((site.roll_out(), site.had_overlap), (vec![1], false));
}

#[test]
fn an_instance_leaves_its_data_only_with_consent() {
    let mut site = Site::new(1, &[1]);
    let scale = Change::ScaleWeb { app: None, count: 2 };
    for change in departures().iter().chain([&scale]) {
        assert_eq!(site.request(change, false), Err(Code::DataLoss), "{change:?}");
    }
    site.request(&Change::Drain { node: "n1".to_owned() }, true).unwrap();
    assert_eq!(site.settle(), [2]);
    assert!(site.machine.state.apps["shop"].own_files.is_empty());
}

#[test]
fn a_first_write_during_a_drain_fails_it() {
    let mut site = Site::new(1, &[]);
    site.request(&Change::Drain { node: "n1".to_owned() }, false).unwrap();
    site.with_data = vec![1];
    assert_eq!(site.settle(), [1]);
    let progress = node_empty(NodeId(1), &site.machine.state, &site.view);
    assert!(matches!(progress, Progress::Failed(it) if it.code == Code::DataLoss));
}

#[test]
fn apps_without_data_or_with_several_instances_move_and_overlap() {
    for (instances, with_data) in [(1, &[][..]), (2, &[1, 2])] {
        for change in &departures()[..2] {
            let mut site = Site::new(instances, with_data);
            site.request(change, false).unwrap();
            assert!(!site.settle().contains(&1) && site.had_overlap);
        }
    }
    let mut site = Site::new(1, &[1]);
    site.with_data.clear();
    site.settle();
    site.roll_out();
    assert!(site.had_overlap, "the app has deleted its data");
}

#[test]
fn an_instance_waits_for_a_reboot_but_not_for_a_failed_node() {
    for (writes, home) in [(false, 1), (true, 2)] {
        let mut site = Site::new(1, if writes { &[1, 2] } else { &[1] });
        let since_ms = site.view.now_ms - 60_000;
        site.view.members.insert(NodeId(1), Liveness { state: NodeState::Left, since_ms });
        assert!(site.settle().is_empty());
        kill(&mut site.view, 1);
        assert_eq!(site.settle(), [2]);
        site.view.members.insert(NodeId(1), Liveness { state: NodeState::Alive, since_ms });
        assert_eq!(site.settle(), [home]);
    }
}

#[test]
fn a_failed_instance_is_retried_beside_its_data() {
    let mut site = Site::new(1, &[1]);
    let instance = |site: &Site| site.machine.state.instances.keys().next().copied();
    site.failed = instance(&site);
    site.view.now_ms += 3_600_000;
    assert_eq!(site.settle(), [1]);
    assert_ne!(instance(&site), site.failed);
}

#[test]
fn a_rollback_to_several_instances_leaves_one_with_data_alone() {
    for (with_data, count) in [(&[1, 2][..], 1), (&[], 2)] {
        let mut site = Site::new(2, &[]);
        site.machine.done(put_release("shop", 2, 1));
        site.machine.done(Command::SetCurrent { app: "shop".to_owned(), release: 2 });
        site.settle();
        site.with_data = with_data.to_vec();
        site.settle();
        site.machine.done(Command::SetCurrent { app: "shop".to_owned(), release: 1 });
        assert_eq!(site.settle().len(), count);
    }
}
