//! Distant data centers: an app gathers at its home, and the home settles.

use std::collections::BTreeSet;

use rung_api::{Change, OperationState};
use rung_bundle::{CacheScope, Consistency};
use rung_proto::run::Usage;
use rung_proto::{Digest, NodeId, Role};

use super::changes::{Arguments, verifiers};
use super::{World, seeds};
use crate::plans::Prepared;
use crate::queries::capacity;
use crate::queries::growth::Growth;
use crate::queries::regions::{findings, shards_of};
use crate::samples::{Applies, Random};
use crate::state::ReleaseRecord;
use crate::state::command::Command;

const APP: &str = "shop";
const THREE: [&str; 6] = ["east", "west", "north", "east", "west", "north"];
const TWO: [&str; 5] = ["east", "east", "east", "west", "west"];
const FIVE: [&str; 5] = ["east", "west", "north", "south", "up"];
const STORES: &str = "[db]\n[queue]\n[redis]\n[worker.mail]\ncommand = 'x'\ninstances = 2\n[cache]";

fn release(byte: u8, sections: &str) -> ReleaseRecord {
    let text = format!(
        "name = '{APP}'\ndomain = 'shop.test'\n[web]\ncommand = 'x'\ninstances = 6\n{sections}"
    );
    ReleaseRecord::new(Digest([byte; 32]), 1, rung_bundle::parse_manifest(&text).unwrap(), 0)
}

impl World {
    /// Puts all data centers this many microseconds apart.
    pub(super) fn set_round_trips(&mut self, micros: u32) {
        let state = self.state().clone();
        for node in state.nodes.values() {
            let others = state.data_centers().into_iter().filter(|dc| *dc != node.dc);
            self.node(node.id).report.round_trips = others.map(|dc| (dc, micros)).collect();
        }
    }

    fn pass_minutes(&mut self, minutes: u64) {
        self.pass_seconds(minutes * 60);
    }

    fn pass_seconds(&mut self, seconds: u64) {
        let until = self.now + seconds * 1000;
        while self.now < until {
            self.tick();
        }
    }

    fn complete(&mut self, change: &Change, release: Option<ReleaseRecord>) {
        let mut verifiers = verifiers();
        verifiers.insert(Role::Cache, "v".to_owned());
        let id =
            self.begin(change, Prepared { release, verifiers, ..Prepared::default() }).unwrap();
        self.pass_minutes(3);
        assert_eq!(self.operation(id).state, OperationState::Done, "{:?}", self.operation(id));
    }

    fn with_shop(seed: u64, dcs: &[&str], sections: &str) -> Self {
        let mut world = World::launch(seed, dcs);
        world.tick_ms = 1000;
        world.pass_minutes(1);
        world.complete(&Change::Deploy { bundle: Digest([1; 32]) }, Some(release(1, sections)));
        world
    }

    /// A distant cluster whose app prefers east.
    fn at_home_in_east(dcs: &[&str]) -> Self {
        let mut world = World::with_shop(0, dcs, STORES);
        world.set_round_trips(80_000);
        world.pass_seconds(20);
        world.complete(&Change::MoveHome { app: APP.into(), dc: "east".into() }, None);
        world
    }

    fn database_primary(&self) -> NodeId {
        self.groups[&self.state().databases[APP].shards[&0].group].primary.unwrap()
    }

    #[track_caller]
    fn seconds_until_the_home_moves(&mut self) -> u64 {
        let (before, start) = (self.state().apps[APP].home.clone(), self.now);
        while self.state().apps[APP].home == before {
            assert!(self.now < start + 300_000, "{}", self.describe());
            self.tick();
        }
        (self.now - start) / 1000
    }

    /// Checks that the app is at its home, but for one warm instance in `warm` other data centers.
    #[track_caller]
    fn gathered_home(&self, warm: usize) -> String {
        let (state, view) = (self.state(), self.view());
        let (home, dc) = (state.home(APP).unwrap(), |node: NodeId| &state.nodes[&node].dc);
        for (store, shard) in shards_of(APP, state) {
            assert_eq!(dc(view.primary(shard.group).unwrap().0), home, "{}", store.name);
        }
        let away = Vec::from_iter(state.instances_of(APP).filter(|it| dc(it.node) != home));
        let dcs = BTreeSet::from_iter(away.iter().map(|it| dc(it.node)));
        assert!(away.iter().all(|it| it.process.is_none()), "{away:?}");
        assert_eq!((away.len(), dcs.len(), self.serving(APP)), (warm, warm, 6 + warm));
        assert_eq!(findings(state, &view), []);
        home.to_owned()
    }
}

#[test]
fn an_app_moves_as_a_whole_to_every_data_center() {
    for (seed, dcs) in (0..seeds(6)).zip([&THREE[..], &TWO, &FIVE].into_iter().cycle()) {
        let mut world = World::with_shop(seed, dcs, STORES);
        assert_eq!(world.state().home(APP), None);
        world.set_round_trips(80_000);
        world.pass_minutes(2);
        let all = world.state().data_centers();
        let first = world.gathered_home(all.len() - 1);
        for dc in all.iter().filter(|dc| **dc != first) {
            world.complete(&Change::MoveHome { app: APP.into(), dc: dc.clone() }, None);
            assert_eq!(world.gathered_home(all.len() - 1), *dc);
        }
    }
}

#[test]
fn the_first_home_does_not_follow_an_election() {
    for seed in 0..seeds(3) {
        let mut world = World::with_shop(seed, &THREE[..3], STORES);
        world.die(NodeId(1));
        world.pass_minutes(1);
        world.return_to_life(NodeId(1));
        world.set_round_trips(80_000);
        world.pass_minutes(5);
        assert_eq!(world.state().home(APP), Some("east"));
    }
}

#[test]
fn a_lost_or_drained_home_is_replaced_and_does_not_return_without_a_preference() {
    for seed in 0..seeds(4) {
        let mut world = World::with_shop(seed, &THREE, STORES);
        world.set_round_trips(80_000);
        world.pass_minutes(2);
        let first = world.gathered_home(2);
        let lost = world.state().nodes.values().filter(|node| node.dc == first);
        let lost = Vec::from_iter(lost.map(|node| node.id));
        lost.iter().for_each(|node| world.die(*node));
        world.pass_minutes(1);
        let second = world.gathered_home(1);
        lost.iter().for_each(|node| world.return_to_life(*node));
        world.pass_minutes(5);
        assert_eq!(world.gathered_home(2), second);
        world.complete(&Change::DrainDc { dc: second.clone() }, None);
        assert_ne!(world.gathered_home(1), second);
    }
}

#[test]
fn a_round_trip_that_hovers_at_a_threshold_changes_the_grouping_once() {
    let mut world = World::with_shop(0, &THREE, STORES);
    for (threshold, is_distant) in [(6_000, true), (4_000, false)] {
        let mut settled = None;
        for (minute, micros) in (0..12).zip([threshold - 900, threshold + 900].into_iter().cycle())
        {
            world.set_round_trips(micros);
            world.pass_minutes(1);
            if minute >= 6 {
                assert_eq!(*settled.get_or_insert(world.state().index), world.state().index);
                assert_ne!(world.state().scheduling.regions.are_near("east", "west"), is_distant);
            }
        }
    }
}

#[test]
fn an_app_without_stores_or_that_serves_nearest_stays_distributed() {
    for sections in ["", "serve = 'nearest'\n[db]"] {
        let mut world = World::with_shop(0, &THREE, sections);
        world.set_round_trips(80_000);
        world.pass_minutes(2);
        assert_eq!(world.hosts(APP), [1, 2, 3, 4, 5, 6]);
        assert_eq!(world.state().home(APP).is_none(), sections.is_empty());
    }
}

#[test]
fn an_upgraded_app_keeps_its_defaults_until_its_manifest_chooses() {
    for (second_dc, level) in [("east", Consistency::Current), ("west", Consistency::Session)] {
        let mut machine = World::launch_in(18, 0, &["east", second_dc]).machine;
        let deploy = |machine: &mut crate::apply::Machine, number, sections| {
            let ReleaseRecord { digest, size, manifest, .. } = release(number as u8, sections);
            let manifest = Box::new(manifest);
            machine.done(Command::PutRelease {
                app: APP.into(),
                release: number,
                digest,
                size,
                manifest,
            });
            machine.done(Command::SetCurrent { app: APP.into(), release: number });
            let app = &machine.state.apps[APP];
            (app.consistency(), app.manifest().unwrap().cache.unwrap().scope)
        };
        deploy(&mut machine, 1, "[db]\n[cache]");
        for node in [NodeId(1), NodeId(2)] {
            let (app, process) = (APP.into(), None);
            machine.done(Command::PlaceInstance { app, release: 1, env_version: 0, node, process });
        }
        machine.done(Command::SetFormat { format: 19 });
        assert_eq!(deploy(&mut machine, 2, "[db]\n[cache]"), (level, CacheScope::DataCenter));
        let chosen = deploy(&mut machine, 3, "serve = 'home'\n[db]\n[cache]\nscope = 'cluster'");
        assert_eq!(chosen, (Consistency::Current, CacheScope::Cluster));
    }
}

#[test]
fn the_home_follows_a_primary_while_its_replica_is_rebuilt() {
    let mut world = World::at_home_in_east(&THREE[..4]);
    world.groups.values_mut().for_each(|group| group.is_slow = true);
    world.die(world.database_primary());
    let seconds = world.seconds_until_the_home_moves();
    assert!((5..12).contains(&seconds), "{seconds} s");
    world.pass_minutes(2);
    world.check_locality();
    world.groups.values_mut().for_each(|group| group.is_slow = false);
    world.pass_minutes(1);
    assert_eq!(world.gathered_home(2), "east");
}

#[test]
fn returns_start_the_instances_first_and_back_off_while_a_node_or_link_flaps() {
    let (start, home) = (World::at_home_in_east(&THREE[..3]), NodeId(1));
    for is_link in [false, true] {
        let mut world = start.clone();
        for (calm_minutes, delay) in [(0, 20), (0, 40), (0, 80), (10, 20)] {
            world.now += calm_minutes * 60_000;
            match is_link {
                true => world.node(home).report.unreachable = vec![NodeId(2)],
                false => world.die(home),
            }
            world.seconds_until_the_home_moves();
            world.pass_seconds(30);
            world.check_locality();
            world.return_to_life(home);
            world.node(home).report.unreachable.clear();
            let seconds = world.seconds_until_the_home_moves();
            assert!((delay..delay + 18).contains(&seconds), "{seconds} s instead of {delay} s");
            let web = world.state().processes_of(APP, None);
            assert_eq!(web.filter(|it| it.node == home && world.is_serving(it.id)).count(), 6);
            assert_ne!(world.database_primary(), home);
            world.pass_seconds(25);
            assert_eq!(world.gathered_home(2), "east");
        }
    }
}

#[test]
fn neither_an_election_nor_an_upgrade_moves_the_home() {
    for dcs in [&THREE[..3], &THREE[..4]] {
        let mut world = World::at_home_in_east(dcs);
        let start = world.now;
        world.groups.values_mut().for_each(|group| group.force_election(NodeId(2)));
        world.pass_seconds(30);
        let upgrade = Arguments { random: &mut Random(0), state: world.state() }.upgrade();
        world.complete(&Change::Upgrade { upgrade }, None);
        assert_eq!(world.gathered_home(2), "east");
        assert!(!world.state().events.iter().any(|it| it.kind == "home" && it.at_ms > start));
    }
}

#[test]
fn an_app_stays_with_a_pinned_primary_and_keeps_its_preference() {
    let mut world = World::at_home_in_east(&THREE[..3]);
    let (node, database) = ("n2".to_owned(), Some(APP.to_owned()));
    world
        .complete(&Change::Promote { node, database, shard: 0, consent: Default::default() }, None);
    world.complete(&Change::MoveHome { app: APP.into(), dc: "north".into() }, None);
    assert_eq!(world.gathered_home(2), "west");
    world.complete(&Change::Rebalance { action: rung_api::Rebalance::Unpin }, None);
    assert_eq!(world.gathered_home(2), "north");
}

#[test]
fn counts_and_capacity_refer_to_the_home() {
    let mut world = World::at_home_in_east(&["east", "east", "east", "west", "north"]);
    for (count, serving) in [(1, 1), (2, 4)] {
        world.complete(&Change::ScaleWeb { app: Some(APP.into()), count }, None);
        assert_eq!(world.serving(APP), serving);
    }
    let usage = Some(Usage { millicpus: 300, ..Usage::default() });
    for process in world.nodes.values_mut().flat_map(|node| node.processes.values_mut()) {
        (process.status.usage, process.status.average_usage) = (usage, usage);
    }
    world.hear(100);
    let (state, view) = (world.state(), world.view());
    assert_eq!(Growth::of(Role::Web, state, &view).targets[0].count, 3);
    let tiers = capacity::tiers(state, &view);
    assert_eq!(tiers.iter().find(|it| it.tier == "web").unwrap().nodes, 2);
}
