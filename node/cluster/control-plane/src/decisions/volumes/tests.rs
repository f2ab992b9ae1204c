use rung_api::soft::VolumeStatus;
use rung_api::soft::{InstanceState, InstanceStatus};
use rung_api::{Change, Consent};
use rung_proto::{Digest, GroupId};

use super::*;
use crate::apply::Machine;
use crate::plans::Prepared;
use crate::queries::volumes::{drain_progress, outage};
use crate::reconcile::Action;
use crate::samples::{Applies, Random, cluster, kill, put_release};
use crate::state::ReleaseRecord;

/// Three nodes that do what the state demands, each at its own pace.
struct World {
    machine: Machine,
    view: View,
    random: Random,
    /// The number of writes in each complete generation, and that the app has made.
    disks: std::collections::BTreeMap<u64, u64>,
    writes: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let machine = cluster(&["a", "a", "b"]);
        let (view, random) = (crate::samples::view(&machine.state), Random(seed));
        let mut world = Self { machine, view, random, disks: Default::default(), writes: 0 };
        let text = "name='db'\ndomain='db.test'\n[web]\ncommand='x'\n[volume]\ndirs=['data']";
        let (digest, manifest) = (Digest([1; 32]), rung_bundle::parse_manifest(text).unwrap());
        let release = Some(ReleaseRecord::new(digest, 1, manifest, 1));
        let prepared = Prepared { release, ..Prepared::default() };
        world.start(&Change::Deploy { bundle: digest }, prepared).unwrap();
        world.run(50);
        assert_eq!(world.machine.state.apps["db"].current, Some(1));
        world
    }

    fn start(&mut self, change: &Change, prepared: Prepared) -> Result<(), Failure> {
        let new = crate::plans::plan(change, prepared, &self.machine.state, &self.view)?.unwrap();
        self.machine.run(Command::StartOperation(Box::new(new))).map(drop)
    }

    fn home(&self) -> NodeId {
        self.machine.state.volumes["db"].node().unwrap()
    }

    fn run(&mut self, passes: u32) {
        for _ in 0..passes {
            self.view.now_ms = 1_000_000 + self.machine.state.index;
            for action in crate::reconcile::reconcile(NodeId(1), &self.machine.state, &self.view) {
                if let Action::Propose(command) = action {
                    self.machine.done(command);
                }
            }
            for node in (1..=3).map(NodeId) {
                if self.view.is_up(node) && self.random.chance(70) {
                    self.work(node);
                }
            }
        }
    }

    fn work(&mut self, node: NodeId) {
        let (state, soft) = (&self.machine.state, self.view.soft.get_mut(&node).unwrap());
        soft.applied_index = state.index;
        soft.instances.clear();
        let Some(volume) = state.volumes.get("db") else { return };
        self.disks.retain(|id, _| !state.dropped.contains_key(&GroupId(*id)));
        assert!(state.instances.len() <= 1);
        for instance in state.instances.values().filter(|it| it.node == node) {
            let current = volume.current.unwrap();
            assert_eq!((current.node, self.disks[&current.id]), (node, self.writes));
            self.writes += 1;
            self.disks.insert(current.id, self.writes);
            let status = InstanceStatus::new(instance.id, "db", 1, InstanceState::Healthy);
            soft.instances.extend((!instance.drain).then_some(status));
        }
        if let Some((new, phase)) = volume.incoming.filter(|(new, _)| new.node == node) {
            let is_complete = matches!(phase, VolumePhase::Create | VolumePhase::Finish);
            if is_complete {
                let copied = volume.current.map_or(0, |it| self.disks[&it.id]);
                self.disks.entry(new.id).or_insert(copied);
            }
            let status = VolumeStatus { generation: new.id, is_complete, ..Default::default() };
            soft.volumes = vec![VolumeStatus { has_caught_up: true, ..status }];
        }
    }
}

#[test]
fn the_app_always_finds_all_its_writes_despite_drains_and_crashes() {
    let mut moves = 0;
    for seed in 0..8 {
        let mut world = World::new(seed);
        let alive = world.view.members.clone();
        for _ in 0..80 {
            let (home, other) = (world.home(), world.random.between(1, 3));
            match world.random.between(0, 6) {
                0 => kill(&mut world.view, other),
                1 | 2 => world.view.members = alive.clone(),
                choice => {
                    let (node, on) = if choice < 5 { (home, true) } else { (NodeId(other), false) };
                    world.machine.done(Command::SetDraining { node, on });
                }
            }
            world.run(2);
            moves += u32::from(world.home() != home);
        }
        world.view.members = alive;
        world.run(40);
        assert_eq!((world.machine.state.instances.len(), world.disks.len()), (1, 1), "{seed}");
    }
    assert!(moves >= 8, "only {moves} moves");
}

#[test]
fn the_app_waits_for_a_lost_node_whose_removal_needs_consent() {
    let mut world = World::new(0);
    let home = world.home();
    kill(&mut world.view, home.0);
    world.run(10);
    let remove = |consent| Change::RemoveNode { node: format!("n{}", home.0), consent };
    let refusal = world.start(&remove(Consent::default()), Prepared::default()).unwrap_err();
    assert!(refusal.why.contains("volume of db"), "{refusal}");
    world.start(&remove(Consent { data_loss: true, fenced: true }), Prepared::default()).unwrap();
    world.run(20);
    let state = &world.machine.state;
    assert!(!state.nodes.contains_key(&home) && state.instances.is_empty());
    assert_eq!(
        outage(&state.volumes["db"], state, &world.view).unwrap().why,
        "its node was removed"
    );
}

#[test]
fn a_rollback_to_a_release_with_several_instances_keeps_the_volume() {
    let mut world = World::new(0);
    world.machine.done(put_release("db", 2, 3));
    let change =
        Change::Rollback { app: "db".to_owned(), release: Some(2), accept_data_loss: false };
    world.start(&change, Prepared::default()).unwrap();
    world.run(50);
    let app = &world.machine.state.apps["db"];
    assert_eq!((app.current, app.want(None)), (Some(2), 1));
    assert_eq!(app.current_manifest().unwrap().volume_dirs(), ["data"]);
}

#[test]
fn a_deploy_mounts_an_unlisted_directory_until_it_is_unmounted() {
    let World { machine, view, .. } = World::new(0);
    for (rest, unmount, expected) in [
        ("", None, Ok("data")),
        ("[volume]\ndirs=['other']", None, Ok("other data")),
        ("[volume]\ndirs=['data/uploads']", None, Ok("data")),
        ("[volume]\ndirs=['other']", Some("./data/"), Ok("other")),
        ("instances=3", Some("data"), Ok("")),
        ("instances=3", None, Err(Code::DataLoss)),
        ("[volume]\ndirs=['data']", Some("data"), Err(Code::Usage)),
    ] {
        let text = format!("name='db'\ndomain='db.test'\n[web]\ncommand='x'\n{rest}");
        let (bundle, manifest) = (Digest([2; 32]), rung_bundle::parse_manifest(&text).unwrap());
        let release = Some(ReleaseRecord::new(bundle, 1, manifest, 1));
        let mut prepared = Prepared { release, ..Prepared::default() };
        prepared.guard.unmount.extend(unmount.map(str::to_owned));
        let plan = crate::plans::plan(&Change::Deploy { bundle }, prepared, &machine.state, &view);
        let mounted = plan.map_err(|it| it.code).map(|new| {
            new.unwrap().initial.iter().find_map(|it| match it {
                Command::PutRelease { manifest, .. } => Some(manifest.volume_dirs().join(" ")),
                _ => None,
            })
        });
        assert_eq!(mounted, expected.map(|it| Some(it.to_owned())), "{rest} {unmount:?}");
    }
}

#[test]
fn a_failover_does_not_wait_for_a_volume_that_is_down() {
    let mut world = World::new(1);
    let home = world.home();
    world.machine.state.nodes.get_mut(&home).unwrap().dc = "lost".to_owned();
    kill(&mut world.view, home.0);
    let change = Change::FailOver { dc: "lost".to_owned(), consent: Consent::default() };
    world.start(&change, Prepared::default()).unwrap();
    let (state, view) = (&world.machine.state, &world.view);
    assert_eq!(drain_progress(home, state, view), None);
    let (_, failover) = state.operations.last_key_value().unwrap();
    assert!(failover.result.contains("the volume of db is unavailable"), "{failover:?}");
}

#[test]
fn a_move_that_failed_is_retried_after_a_growing_delay() {
    let mut world = World::new(0);
    world.machine.done(Command::SetDraining { node: world.home(), on: true });
    let World { mut machine, mut view, .. } = world;
    for delay_ms in [60_000, 120_000] {
        machine.done(change(&machine.state, &view).unwrap());
        let id = machine.state.volumes["db"].incoming.unwrap().0.id;
        let finish = VolumeCommand::Advance { id, phase: VolumePhase::Finish };
        for change in [finish, VolumeCommand::Abort { id }] {
            machine.done(Command::Volume { app: "db".to_owned(), change });
        }
        view.now_ms = machine.state.volumes["db"].failed_moves.unwrap().1 + delay_ms - 1;
        assert_eq!(change(&machine.state, &view), None);
        view.now_ms += 1;
    }
}
