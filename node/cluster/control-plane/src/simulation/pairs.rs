//! Every kind of fault and operation in distant data centers, alone and in pairs: none may part an
//! app from its primary, or leave the cluster less tolerant of losses.

use std::collections::BTreeSet;
use std::fmt::Write;

use rung_api::Change;
use rung_proto::{Digest, NodeId, Role};

use super::changes::{self, APPS, Arguments, KINDS};
use super::histories::{History, violation};
use super::invariants::permits_loss;
use super::stores::shards;
use super::{DISK, GIB, World, seeds};
use crate::queries::regions::shards_of;
use crate::samples::Random;
use crate::state::{NodeRecord, Pin, ReleaseRecord};

const LAYOUTS: [&[&str]; 5] = [
    &["east", "west", "north"],
    &["east", "west", "north", "east"],
    &["east", "west", "east", "west", "east"],
    &["east", "west", "east", "west"],
    &["east", "west", "north", "south"],
];

/// The events that move primaries, replicas or votes.
const DISRUPTIVE: [Event; 17] = [
    Event::Crash,
    Event::Reboot,
    Event::Partition,
    Event::CutLink,
    Event::LostDc,
    Event::FullDisk,
    Event::WipedDisk,
    Event::Election,
    Event::Join,
    Event::Restore,
    Event::Change("Deploy"),
    Event::Change("Drain"),
    Event::Change("Cordon"),
    Event::Change("FailOver"),
    Event::Change("MoveHome"),
    Event::Change("Promote"),
    Event::Change("Upgrade"),
];

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Crash,
    Reboot,
    Partition,
    CutLink,
    LostDc,
    FullDisk,
    WipedDisk,
    Election,
    Join,
    Restore,
    Change(&'static str),
}

impl Event {
    fn all() -> Vec<Self> {
        let others = KINDS.iter().copied().map(Self::Change).filter(|it| !DISRUPTIVE.contains(it));
        DISRUPTIVE.into_iter().chain(others).collect()
    }

    /// Whether it takes a node away for good, or sets a count or a pin that can lower the tolerance.
    fn may_lower_tolerance(self) -> bool {
        let Self::Change(kind) = self else { return self == Self::WipedDisk };
        kind.starts_with("Scale")
            || ["RemoveNode", "AddRole", "RemoveRole", "Move", "Rebalance"].contains(&kind)
    }
}

fn release(app: &str, digest: Digest) -> ReleaseRecord {
    let stores = if app == "shop" { "engine = 'postgres'" } else { "[redis]\nreplicas = 1" };
    let text = format!(
        "name = '{app}'\ndomain = '{app}.test'\n[env]\n{} = {{ random = 32 }}\n\
         [web]\ncommand = 'x'\ninstances = 2\n[db]\n{stores}",
        changes::KEY
    );
    ReleaseRecord::new(digest, 1, rung_bundle::parse_manifest(&text).unwrap(), 1)
}

impl World {
    fn first_primary(&self, app: &str) -> Option<NodeId> {
        let (_, shard) = shards_of(app, self.state()).next()?;
        self.groups.get(&shard.group)?.primary.filter(|_| self.accepts_writes(shard))
    }

    /// Invariant 7: requests run in the region of the primary, if the app is free to move there.
    pub(super) fn check_locality(&self) {
        let state = self.state();
        for app in state.apps.values().filter(|app| !app.uses_volume()) {
            let Some(primary) = self.first_primary(&app.name) else { continue };
            let is_near = |node| !state.is_away(node, Some(&state.nodes[&primary].dc));
            let is_usable = |node: &NodeRecord| {
                let is_excluded = node.pins.values().any(|pin| *pin == Pin::Exclude);
                self.answers(node.id) && !(node.cordoned || node.draining || is_excluded)
            };
            let serving = state.processes_of(&app.name, None).filter(|it| self.is_serving(it.id));
            let (warm, at_home): (Vec<_>, Vec<_>) =
                serving.map(|it| it.node).partition(|node| state.is_away(*node, app.web_home()));
            let routed = if at_home.is_empty() { warm } else { at_home };
            assert!(
                routed.into_iter().all(is_near)
                    || !state.nodes.values().any(|node| is_near(node.id) && is_usable(node)),
                "requests run far from the primary: {}\n{}",
                app.name,
                self.describe()
            );
        }
    }

    fn check_preferences(&self) {
        for app in self.state().apps.values().filter(|app| app.relocation.preferred.is_some()) {
            let first = shards_of(&app.name, self.state()).next();
            assert!(
                app.home == app.relocation.preferred
                    || first.is_none_or(|(_, shard)| shard.placement.primary.is_some()),
                "an app has not returned: {}\n{}",
                app.name,
                self.describe()
            );
        }
    }

    fn survives(&self, is_lost: impl Fn(&NodeRecord) -> bool) -> bool {
        let state = self.state();
        let remains = |node: &NodeId| self.answers(*node) && !is_lost(&state.nodes[node]);
        let has_quorum = |voters: &BTreeSet<NodeId>| {
            voters.iter().filter(|node| remains(node)).count() * 2 > voters.len()
        };
        let mut active = shards(state).filter(|(store, _)| !store.is_inactive());
        let mut apps = state.apps.values().filter(|app| app.want(None) > 0);
        has_quorum(&self.voters)
            && active.all(|(_, shard)| has_quorum(&self.groups[&shard.group].voters))
            && [Role::Dns, Role::Lb].iter().all(|it| state.role(*it).owners.keys().any(remains))
            && apps.all(|app| state.processes_of(&app.name, None).any(|it| remains(&it.node)))
    }

    /// Invariant 8: any node can be lost, and any of three data centers, or one of two.
    fn check_tolerance(&self) {
        let dcs = self.state().data_centers();
        let needed = dcs.iter().filter(|dc| !self.survives(|node| node.dc == **dc)).count();
        assert!(
            needed == usize::from(dcs.len() == 2)
                && self.nodes.keys().all(|id| self.survives(|node| node.id == *id)),
            "the cluster tolerates fewer losses:\n{}",
            self.describe()
        );
    }

    pub(super) fn describe(&self) -> String {
        let state = self.state();
        let numbers = |nodes: &BTreeSet<NodeId>| Vec::from_iter(nodes.iter().map(|it| it.0));
        let roles = [Role::Control, Role::Dns, Role::Lb, Role::Db, Role::Redis];
        let mut text = format!("  {:?}\n", roles.map(|role| (role, self.owners(role))));
        for (name, app) in state.apps.iter() {
            let (home, hosts) = (&app.home, self.hosts(name));
            writeln!(text, "  {name}: {home:?}, on {hosts:?}, {:?}", app.relocation).unwrap();
        }
        for (store, shard) in shards(state) {
            let group = self.groups.get(&shard.group);
            let group = group.map(|it| (it.primary.map(|node| node.0), numbers(&it.voters)));
            let replicas = numbers(&shard.placement.replicas);
            writeln!(text, "  {}: replicas {replicas:?}, votes {group:?}", store.name).unwrap();
        }
        text
    }
}

impl History {
    /// Two apps, of which `notes` prefers west and has a database that takes long to replace.
    fn with_distant_apps(dcs: &[&str]) -> Self {
        let (mut history, random) = (Self::new(1), &mut Random(0));
        history.world.job_failures = 0;
        dcs.iter().for_each(|dc| history.join(dc));
        history.world.set_round_trips(80_000);
        history.settle();
        let deploy = Change::Deploy { bundle: Digest([1; 32]) };
        let prefer = Change::MoveHome { app: "notes".into(), dc: "west".into() };
        for (change, app) in [(&deploy, "notes"), (&deploy, "shop"), (&prefer, "notes")] {
            assert!(history.request(change, app, random), "{change:?} is refused");
            history.settle();
        }
        let group = history.world.state().databases["notes"].shards[&0].group;
        history.world.groups.get_mut(&group).unwrap().bytes = GIB;
        history.world.hear(100);
        history.settle();
        history.world.check_tolerance();
        history
    }

    /// Returns whether an operation has started.
    fn request(&mut self, change: &Change, app: &str, random: &mut Random) -> bool {
        let mut prepared = self.world.prepare(change, app, random);
        prepared.release = prepared.release.map(|it| release(app, it.digest));
        let Ok(Some(new)) = self.world.plan(change, prepared) else { return false };
        self.start(new, permits_loss(change)).is_ok()
    }

    /// Tries random arguments until a change of this kind is accepted.
    fn request_any(&mut self, kind: &str, app: &str, random: &mut Random) {
        for _ in 0..2000 {
            let change = changes::generate(&mut Arguments { random, state: self.world.state() });
            if changes::kind(&change) == kind && self.request(&change, app, random) {
                return;
            }
        }
    }

    /// Most faults hit the primary of an app.
    fn inject(&mut self, event: Event, random: &mut Random) {
        let (app, world) = (random.pick(&APPS), &mut self.world);
        let mut others = world.answering();
        let primary = world.first_primary(app).filter(|it| others.contains(it));
        let node = primary.filter(|_| random.chance(70)).unwrap_or(random.pick(&others));
        others.retain(|it| *it != node);
        let (other, state) = (random.pick(&others), world.shadow.clone());
        let Some(NodeRecord { dc, .. }) = state.nodes.get(&node) else { return };
        self.checker.disturbed_ms = world.now;
        self.log.push(format!("{event:?} at n{}, with n{}", node.0, other.0));
        match event {
            Event::Crash => world.die(node),
            Event::Reboot => {
                world.die(node);
                self.wait(25);
                self.checker.disturbed_ms = self.world.now;
                self.world.return_to_life(node);
            }
            Event::Partition => world.pause(node),
            Event::CutLink => world.node(node).report.unreachable = vec![other],
            Event::LostDc => {
                state.nodes.values().filter(|it| it.dc == *dc).for_each(|it| world.die(it.id));
            }
            Event::FullDisk => world.node(node).other_bytes = DISK - GIB / 2,
            Event::WipedDisk => self.wipe(node),
            Event::Election => {
                world.groups.values_mut().for_each(|group| group.force_election(other));
                world.leader = None;
            }
            _ if world.leader.is_none() => {}
            Event::Join => self.join(dc),
            Event::Restore => drop(self.restore(app, false, true)),
            Event::Change(kind) => self.request_any(kind, app, random),
        }
    }

    fn run_case(&mut self, events: &[Event], random: &mut Random) {
        self.back_up();
        for event in events {
            self.inject(*event, random);
            self.wait(random.pick(&[1, 3, 8, 30, 400]));
        }
        self.wait(20);
        if self.world.leader.is_some() {
            self.settle();
            self.world.check_locality();
        }
        self.heal();
        // Until the leader has heard of it, the cluster seems to be at rest.
        self.world.hear(100);
        self.settle();
        for node in self.world.shadow.clone().nodes.values() {
            self.request(&Change::Cordon { node: node.name.clone(), on: false }, "", random);
        }
        self.settle();
        self.world.check_locality();
        if !events.iter().any(|event| event.may_lower_tolerance()) {
            self.world.check_tolerance();
            self.world.check_preferences();
        }
    }
}

/// Runs the first `count` of the cases, which are events with the index of a layout.
fn check(cases: &[(Vec<Event>, usize)], count: u64) {
    let first = std::env::var("RUNG_SEED").ok().map(|seed| seed.parse().unwrap());
    let (count, first) = (seeds(if first.is_some() { 1 } else { count }), first.unwrap_or(0));
    let worlds = LAYOUTS.map(|dcs| History::with_distant_apps(dcs).world);
    let mut failures = 0;
    for seed in first..first + count {
        let (events, layout) = &cases[seed as usize % cases.len()];
        let mut history = History::new(seed);
        history.world = World { random: Random(!seed), ..worlds[*layout].clone() };
        if let Some(violation) = violation(|| history.run_case(events, &mut Random(seed))) {
            let (dcs, log) = (LAYOUTS[*layout], history.log.join("\n"));
            println!("RUNG_SEED={seed}: {events:?} in {dcs:?}: {violation}\n{log}\n");
            failures += 1;
        }
    }
    assert_eq!(failures, 0);
}

#[test]
fn no_single_event_leaves_lasting_damage() {
    let mut cases = Vec::new();
    for (index, event) in Event::all().into_iter().enumerate() {
        let layouts = if DISRUPTIVE.contains(&event) { LAYOUTS.len() } else { 1 };
        cases.extend((index..index + layouts).map(|it| (vec![event], it % LAYOUTS.len())));
    }
    check(&cases, cases.len() as u64);
}

#[test]
fn no_pair_of_events_leaves_lasting_damage() {
    let (events, mut random, mut cases) = (Event::all(), Random(0), Vec::new());
    for pair in events.iter().flat_map(|first| events.iter().map(|second| [*first, *second])) {
        let is_disruptive = pair.iter().all(|event| DISRUPTIVE.contains(event));
        let (first, layouts) = (cases.len(), if is_disruptive { LAYOUTS.len() } else { 1 });
        cases.extend((first..first + layouts).map(|it| (pair.to_vec(), it % LAYOUTS.len())));
    }
    cases.sort_by_cached_key(|(pair, _)| {
        (pair.iter().filter(|event| !DISRUPTIVE.contains(event)).count(), random.next())
    });
    let is_long = std::env::var("RUNG_TEST_LONG").is_ok_and(|value| value == "1");
    check(&cases, if is_long { cases.len() as u64 } else { 40 });
}
