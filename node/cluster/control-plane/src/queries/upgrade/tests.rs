//! Tests of rolling upgrades.

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, OperationState, UpgradeRequest};
use rung_proto::{Code, Digest, Failure};

use super::*;
use crate::apply::Machine;
use crate::decisions::{formats, placement};
use crate::plans::{Planned, Prepared, plan};
use crate::reconcile::operation::advance;
use crate::samples::{Applies, cluster, ids, kill, put_release, view};
use crate::state::command::{Answer, Command};

const N3: NodeId = NodeId(3);

fn request() -> UpgradeRequest {
    let (sha256, architecture) = ("a".repeat(64), "x86_64".to_owned());
    let binary = Binary { layer: Digest([1; 32]), sha256, size: 1, architecture };
    UpgradeRequest { binary, nodes: Vec::new(), allow_downtime: false, health_timeout_ms: 60_000 }
}

struct World {
    machine: Machine,
    view: View,
    operation: OperationId,
}

impl World {
    /// Every node votes, and n1 leads.
    fn new(nodes: usize) -> Self {
        let machine = cluster(&vec!["east"; nodes]);
        let voters = machine.state.nodes.keys().copied().collect();
        let leader = Some(NodeId(1));
        let view = View { voters, leader, now_ms: 1_000_000, ..view(&machine.state) };
        Self { machine, view, operation: OperationId(0) }
    }

    fn plan(&self, upgrade: UpgradeRequest) -> Result<Planned, Failure> {
        plan(&Change::Upgrade { upgrade }, Prepared::default(), &self.machine.state, &self.view)
    }

    /// Starts an upgrade, and lets every node stage the binary.
    fn start(&mut self) {
        let new = Box::new(self.plan(request()).unwrap().unwrap());
        let Answer::Operation(id) = self.machine.done(Command::StartOperation(new)) else {
            panic!("no operation was started");
        };
        self.operation = id;
        (1..=3).for_each(|node| self.report(NodeId(node), UpgradePhase::Staged));
    }

    fn report(&mut self, node: NodeId, phase: UpgradePhase) {
        self.view.soft.get_mut(&node).unwrap().upgrade.attempt = Some((self.operation, phase));
        self.advance();
    }

    fn advance(&mut self) {
        while let Some(update) = advance(self.record(), &self.machine.state, &self.view) {
            let (id, update) = (self.operation, Box::new(update));
            self.machine.done(Command::AdvanceOperation { id, update });
        }
    }

    fn record(&self) -> &OperationRecord {
        &self.machine.state.operations[&self.operation]
    }

    fn note(&self) -> &str {
        &self.record().current_step().unwrap().1.note
    }

    fn restarting(&self) -> Vec<u64> {
        let restarts = |node: &u64| {
            matches!(instruction(self.record(), NodeId(*node)), Some(Instruction::Restart { .. }))
        };
        (1..=3).filter(restarts).collect()
    }
}

#[test]
fn nodes_restart_one_at_a_time_and_the_format_waits_for_the_last() {
    let mut world = World::new(3);
    world.machine.done(Command::AssignRole { role: Role::Web, node: NodeId(1) });
    world.start();
    for node in [3, 2, 1] {
        for phase in [UpgradePhase::Stopping, UpgradePhase::Started, UpgradePhase::Settled] {
            assert_eq!(world.restarting(), [node]);
            assert_eq!(withdrawn_node(&world.machine.state), Some(NodeId(node)));
            world.report(NodeId(node), phase);
        }
        assert_eq!(instruction(world.record(), NodeId(node)), Some(Instruction::Keep));
        assert_eq!(world.restarting(), [0; 0]);
        let older = State { format: 11, ..world.machine.state.clone() };
        assert_eq!(formats::change(&older, &world.view), None);
        world.report(NodeId(node), UpgradePhase::Installed);
    }
    assert_eq!(world.record().state, OperationState::Done);
    let older = State { format: 11, ..world.machine.state.clone() };
    assert!(formats::change(&older, &world.view).is_some());
    world.view.soft.get_mut(&N3).unwrap().upgrade.attempt =
        Some((world.operation, UpgradePhase::Started));
    assert_eq!(formats::change(&older, &world.view), None);
}

#[test]
fn an_unhealthy_node_is_told_to_abort_and_no_other_node_restarts() {
    let mut world = World::new(3);
    world.start();
    world.view.soft.get_mut(&N3).unwrap().broken_roles = vec![(Role::Db, "panic".to_owned())];
    world.report(N3, UpgradePhase::Settled);
    assert_eq!(world.restarting(), [3]);
    world.view.now_ms += 70_000;
    world.advance();
    for node in 1..=3 {
        assert_eq!(instruction(world.record(), NodeId(node)), Some(Instruction::Abort));
    }
    assert_eq!(world.note(), "n3 is still changing its binary");
    world.report(N3, UpgradePhase::Restored("aborted".to_owned()));
    assert_eq!(world.record().state, OperationState::RolledBack);
    assert_eq!(world.record().failure.as_ref().unwrap().why, "the db role keeps crashing");
    assert_eq!(withdrawn_node(&world.machine.state), None);
}

#[test]
fn a_restart_waits_for_processes_to_move_and_for_a_quorum_without_the_node() {
    let mut world = World::new(3);
    let (app, machine) = ("notes".to_owned(), &mut world.machine);
    machine.done(Command::AssignRole { role: Role::Web, node: N3 });
    machine.done(put_release(&app, 1, 1));
    machine.done(Command::SetCurrent { app: app.clone(), release: 1 });
    let (env_version, process) = (machine.state.apps[&app].env_version_of(1), None);
    machine.done(Command::PlaceInstance { app, release: 1, env_version, node: N3, process });
    let id = *machine.state.instances.keys().next().unwrap();
    let healthy = InstanceStatus::new(id, "notes", 1, InstanceState::Healthy);
    world.view.soft.get_mut(&N3).unwrap().instances = vec![healthy];
    world.start();
    // No other node has the role yet, but one can take it.
    assert_eq!(world.note(), "moving the processes of notes");
    assert_eq!(placement::role_owners(Role::Web, &world.machine.state, &world.view), ids(&[1]));

    kill(&mut world.view, 2);
    world.machine.done(Command::RemoveInstance { id });
    world.advance();
    assert!(world.note().starts_with("a restart is not safe yet"), "{}", world.note());
    assert_eq!(world.restarting(), [0; 0]);
}

#[test]
fn public_roles_stay_on_a_node_while_it_restarts() {
    let mut world = World::new(3);
    for node in [NodeId(2), N3] {
        world.machine.done(Command::AssignRole { role: Role::Dns, node });
    }
    world.start();
    assert_eq!(world.restarting(), [3]);
    kill(&mut world.view, 3);
    let owners = |it: &World| placement::role_owners(Role::Dns, &it.machine.state, &it.view);
    assert_eq!(owners(&world), ids(&[2, 3]));
    world.view.now_ms += 70_000;
    world.advance();
    assert_eq!(owners(&world), ids(&[1, 2]), "the health timeout has passed");
}

#[test]
fn a_plan_skips_upgraded_nodes_and_refuses_what_cannot_work() {
    let mut world = World::new(3);
    world.view.soft.get_mut(&N3).unwrap().upgrade.running = Some(request().binary.sha256);
    assert!(world.plan(request()).unwrap().unwrap().summary.starts_with("upgrade n2, n1 to"));
    assert_eq!(world.plan(UpgradeRequest { nodes: vec!["n3".to_owned()], ..request() }), Ok(None));

    let mut escaping = request();
    escaping.binary.sha256 = "../".repeat(21) + "a";
    assert_eq!(world.plan(escaping).unwrap_err().code, Code::Usage);
    world.view.soft.get_mut(&NodeId(1)).unwrap().platform = "aarch64-debian-12".to_owned();
    assert_eq!(world.plan(request()).unwrap_err().what, "the binary cannot run on n1");
    kill(&mut world.view, 2);
    assert_eq!(world.plan(request()).unwrap_err().what, "n2 is down");

    for nodes in [1, 2] {
        let small = World::new(nodes);
        assert!(small.plan(request()).unwrap_err().next.contains("--allow-downtime"));
        assert!(small.plan(UpgradeRequest { allow_downtime: true, ..request() }).is_ok());
    }
}
