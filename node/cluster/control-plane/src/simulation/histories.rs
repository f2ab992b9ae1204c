//! Random histories of changes and faults. Each event has a seed of its own, so a failing history
//! can be shortened by omitting events.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

use rung_api::OperationState;
use rung_proto::Digest;

use super::changes::{self, APPS, Arguments, BAD_RELEASE, KEY};
use super::invariants::{Checker, permits_loss};
use super::*;
use crate::queries::lifecycle;
use crate::samples::Applies;
use crate::state::AppRecord;
use crate::state::operation::NewOperation;
use crate::state::restore::{BackedUpStore, Restore};
use crate::state::sealed::Sealed;

const EVENTS: usize = 30;
/// Longer than any time limit of an operation's steps.
const MAX_SETTLE_MS: u64 = 30 * 86_400_000;

type Backup = (AppRecord, Vec<BackedUpStore>, Option<Sealed>);

pub struct History {
    pub world: World,
    pub checker: Checker,
    backups: BTreeMap<&'static str, Backup>,
    wiped: BTreeSet<NodeId>,
    pub log: Vec<String>,
    /// The kinds of changes that were accepted.
    accepted: BTreeSet<&'static str>,
}

impl History {
    pub fn new(seed: u64) -> Self {
        let mut world = World::launch(seed, &[]);
        (world.tick_ms, world.job_failures, world.bad) = (1000, 8, [BAD_RELEASE].into());
        world.checks_log = seed.is_multiple_of(16);
        let (checker, backups, wiped, log, accepted) = Default::default();
        Self { world, checker, backups, wiped, log, accepted }
    }

    fn run(&mut self, seed: u64, events: &[u64]) {
        let random = &mut Random(seed);
        let dcs = &["east", "west", "north"][..random.between(1, 3) as usize];
        dcs.iter().cycle().take(random.between(3, 6) as usize).for_each(|dc| self.join(dc));
        if seed % 2 == 1 {
            self.world.set_round_trips(80_000);
        }
        self.wait(5);
        for app in APPS {
            let bundle = if random.chance(10) { BAD_RELEASE } else { Digest([1; 32]) };
            self.change(&Change::Deploy { bundle }, app, random);
        }
        self.wait(40);
        self.world.groups.values_mut().for_each(|it| it.bytes = random.pick(&[0, GIB, 10 * GIB]));
        self.world.hear(100);
        self.back_up();
        self.wait(5);
        for event in events {
            let random = &mut Random(*event);
            self.world.random = Random(random.next());
            self.event(random);
            self.wait(random.pick(&[0, 1, 2, 3, 5, 8, 13, 30, 400]));
        }
        self.heal();
        self.settle();
        self.repair();
        self.checker.check_rest(&self.world);
        self.world.check_locality();
    }

    fn note(&mut self, event: impl std::fmt::Display) {
        self.log.push(format!("{:>6} s  {event}", self.world.now / 1000));
    }

    pub fn join(&mut self, dc: &str) {
        let state = self.world.state();
        let number = (state.nodes.len() + state.removed.len()) as u64 + 1;
        self.note(format!("n{number} joins {dc}"));
        self.world.join(number, dc);
        let report = &mut self.world.node(NodeId(number)).report;
        (report.postgres, report.platform) = (vec![15, 17], "x86_64-debian-12".to_owned());
    }

    /// Time passes faster while nothing happens.
    fn tick(&mut self, idle_ticks: &mut u32) {
        let before = self.world.now;
        self.world.now += u64::from(idle_ticks.saturating_sub(6)).pow(3) * 1000;
        self.checker.tick(&mut self.world);
        *idle_ticks = if self.world.changed_ms > before { 0 } else { *idle_ticks + 1 };
    }

    pub fn wait(&mut self, seconds: u64) {
        let (until, mut idle_ticks) = (self.world.now + seconds * 1000, 0);
        while self.world.now < until {
            self.tick(&mut idle_ticks);
        }
        self.checker.write(&mut self.world);
    }

    /// Invariants 4 and 5: every operation ends, and then the leader proposes nothing.
    pub fn settle(&mut self) {
        let (until, mut idle_ticks) = (self.world.now + MAX_SETTLE_MS, 0);
        for _ in 0..3000 {
            self.tick(&mut idle_ticks);
            // A deploy cannot test the release of a stopped app, and a crashing app is retried
            // until the cause is fixed.
            for app in self.world.shadow.apps.values() {
                let current = app.current.map(|number| app.releases[&number].digest);
                self.world.bad.retain(|digest| Some(*digest) != current);
            }
            if self.world.now > self.world.changed_ms + 600_000 && self.world.is_quiet() {
                return;
            }
            if self.world.now > until {
                break;
            }
        }
        let running =
            self.world.state().operations.values().find_map(|it| Some((it, it.current_step()?.1)));
        match running {
            Some((it, step)) => panic!("{} does not end: {}: {}", it.kind, step.name, step.note),
            None => panic!(
                "no convergence: {:?}",
                self.world.state().events.back().map(|it| &it.message)
            ),
        }
    }

    fn event(&mut self, random: &mut Random) {
        let app = random.pick(&APPS);
        match random.between(0, 99) {
            0..28 => self.fault(random),
            28..36 => self.heal(),
            _ if self.world.leader.is_none() => {}
            36..38 => self.back_up(),
            38..40 => self.join(&random.pick(&self.world.state().data_centers())),
            40..47 => drop(self.restore(app, random.chance(30), random.chance(70))),
            _ => {
                let change =
                    changes::generate(&mut Arguments { random, state: self.world.state() });
                self.change(&change, app, random);
            }
        }
    }

    fn fault(&mut self, random: &mut Random) {
        let (world, up) = (&mut self.world, &mut Vec::new());
        up.extend(world.answering());
        if up.is_empty() {
            return;
        }
        let (node, other) = (random.pick(up), random.pick(up));
        self.checker.disturbed_ms = world.now;
        let fault = match random.between(0, 8) {
            0 | 1 => {
                world.die(node);
                "crashes".to_owned()
            }
            2 => {
                world.pause(node);
                "is cut off".to_owned()
            }
            3 => {
                world.die(node);
                self.note(format!("n{} reboots for 25 s", node.0));
                self.wait(25);
                return self.world.return_to_life(node);
            }
            4 if node != other => {
                world.node(node).report.unreachable = vec![other];
                format!("cannot reach n{}", other.0)
            }
            5 => {
                world.node(node).other_bytes = DISK - GIB / 2;
                "has a full disk".to_owned()
            }
            6 => return self.wipe(node),
            _ => {
                world.runner_dies_after = Some(random.between(1, 4) as usize);
                world.two_leaders = random.chance(30);
                return self.note("the leader changes between two entries");
            }
        };
        self.note(format!("n{} {fault}", node.0));
    }

    /// The control group must survive, because its recovery is not a change.
    pub fn wipe(&mut self, node: NodeId) {
        let world = &mut self.world;
        let left = world.voters.iter().filter(|it| **it != node && !self.wiped.contains(it));
        if left.count() * 2 > world.voters.len() {
            world.die(node);
            world.node(node).volumes.clear();
            world.groups.values_mut().for_each(|group| group.forget(node));
            self.wiped.insert(node);
            self.checker.accept_losses(world);
            self.note(format!("n{} is wiped", node.0));
        }
    }

    pub fn heal(&mut self) {
        self.note("all faults end");
        self.checker.disturbed_ms = self.world.now;
        for id in &BTreeSet::from_iter(self.world.nodes.keys().copied()) - &self.wiped {
            self.world.return_to_life(id);
            let node = self.world.node(id);
            (node.other_bytes, node.report.unreachable) = (0, Vec::new());
        }
    }

    fn change(&mut self, change: &Change, app: &str, random: &mut Random) {
        let prepared = self.world.prepare(change, app, random);
        match self.world.plan(change, prepared) {
            Err(failure) => self.world.check_refusal(change, &failure),
            Ok(planned) => {
                if let Some(new) = planned
                    && self.start(new, permits_loss(change)).is_ok()
                {
                    self.accepted.insert(changes::kind(change));
                }
            }
        }
    }

    pub fn start(
        &mut self,
        new: NewOperation,
        may_lose_data: bool,
    ) -> Result<OperationId, Failure> {
        self.note(&new.summary);
        let answer = self.world.commit(Command::StartOperation(Box::new(new)), None)?;
        let Answer::Operation(id) = answer else { panic!("{answer:?}") };
        self.checker.started(id, may_lose_data, &self.world);
        Ok(id)
    }

    pub fn back_up(&mut self) {
        let state = Rc::clone(&self.world.shadow);
        for name in APPS {
            let is_settled =
                |app: &&AppRecord| app.current.is_some() && !app.removing && !app.restoring;
            let Some(app) = state.apps.get(name).filter(is_settled) else { continue };
            let stores =
                state.databases.values().filter(|it| it.owner() == name && !it.is_inactive());
            let volume = state
                .created_volumes()
                .find(|it| it.app == name)
                .map(|_| (StoreKind::Volume, Default::default()));
            let stores = stores.map(|it| (it.kind, it.postgres.clone())).chain(volume).map(
                |(kind, postgres)| {
                    let folder = self.world.backups.len().to_string();
                    self.world
                        .backups
                        .insert(folder.clone(), self.world.stored_writes(&kind.name_for(name)));
                    BackedUpStore {
                        further: None,
                        kind,
                        folder,
                        postgres,
                        replica_count: None,
                        has_bare_url: false,
                    }
                },
            );
            self.backups
                .insert(name, (app.clone(), stores.collect(), self.world.key_of(name).cloned()));
        }
        self.note("a backup is taken");
    }

    pub fn restore(
        &mut self,
        name: &str,
        only_lost: bool,
        confirm_fenced: bool,
    ) -> Option<Result<OperationId, Failure>> {
        let (app, stores, key) = self.backups.get(name)?.clone();
        let (at_ms, bundles, points, notes, missing) = Default::default();
        let request = Restore {
            original: name.to_owned(),
            name: name.to_owned(),
            app: Some(app),
            stores,
            accept_data_loss: !only_lost,
            confirm_fenced,
            only_lost,
            at_ms,
            bundles,
            points,
            notes,
            missing,
        };
        let env = key.map(|key| (key, vec![KEY.to_owned()]));
        let prepared = Prepared { env, verifiers: changes::verifiers(), ..Prepared::default() };
        let new =
            crate::plans::restore(&request, None, prepared, self.world.state(), &self.world.view());
        Some(new.and_then(|new| self.start(new, true)))
    }

    /// Adds a healthy node, and restores each app that has lost a store or was left stopped.
    fn repair(&mut self) {
        self.world.job_failures = 0;
        self.join("east");
        self.settle();
        for app in APPS {
            let (state, view) = (self.world.state(), self.world.view());
            let mut saved = self.backups.get(app).into_iter().flat_map(|(_, stores, _)| stores);
            let is_lost = saved
                .any(|it| lifecycle::lost_nodes(&it.kind.name_for(app), state, &view).is_some());
            if state.apps.get(app).is_some_and(|it| !it.removing && (is_lost || it.restoring)) {
                let id = self.restore(app, false, true).unwrap().expect("a restore is accepted");
                self.settle();
                let restore = self.world.operation(id);
                assert!(
                    restore.state == OperationState::Done || restore.has_restored_app(),
                    "a lost store is not restored: {:?}",
                    restore.failure
                );
            }
        }
    }
}

thread_local!(static IS_QUIET: Cell<bool> = const { Cell::new(false) });

/// Returns the history as far as it ran, and the invariant that it violated.
fn attempt(seed: u64, events: &[u64]) -> (History, Option<String>) {
    let mut history = History::new(seed);
    let violation = violation(|| history.run(seed, events));
    (history, violation)
}

/// The message with which `run` panics, if it does.
pub fn violation(run: impl FnOnce()) -> Option<String> {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !IS_QUIET.get() {
                print(info)
            }
        }));
    });
    IS_QUIET.set(true);
    let panic = panic::catch_unwind(AssertUnwindSafe(run)).err();
    IS_QUIET.set(false);
    panic.map(|it| match it.downcast::<String>() {
        Ok(message) => *message,
        Err(other) => other.downcast_ref::<&str>().unwrap_or(&"").to_string(),
    })
}

fn events(seed: u64) -> Vec<u64> {
    let mut random = Random(!seed);
    (0..EVENTS).map(|_| random.next()).collect()
}

/// Omits every event without which the same invariant is still violated.
fn shorten(seed: u64, violation: &str) -> String {
    let mut events = events(seed);
    for index in (0..events.len()).rev() {
        let omitted = events.remove(index);
        if attempt(seed, &events)
            .1
            .is_none_or(|it| it.split(':').next() != violation.split(':').next())
        {
            events.insert(index, omitted);
        }
    }
    if std::env::var_os("RUNG_TRACE").is_some() {
        eprintln!("the shortened history:");
    }
    let (history, violation) = attempt(seed, &events);
    format!("RUNG_SEED={seed}: {}\n{}", violation.unwrap(), history.log.join("\n"))
}

#[test]
fn no_history_violates_an_invariant() {
    let first = std::env::var("RUNG_SEED").ok().map(|seed| seed.parse().unwrap());
    let (count, first) = (seeds(if first.is_some() { 1 } else { 40 }), first.unwrap_or(0));
    let (mut unused, mut failures) =
        (BTreeSet::from_iter(changes::KINDS.iter().copied()), BTreeMap::new());
    for seed in first..first + count {
        let (history, violation) = attempt(seed, &events(seed));
        unused = &unused - &history.accepted;
        if let Some(violation) = violation {
            println!("seed {seed}: {violation}");
            let invariant = violation.split(':').next().unwrap().to_owned();
            failures.entry(invariant).or_insert_with(|| shorten(seed, &violation));
        }
    }
    assert!(failures.is_empty(), "{}", Vec::from_iter(failures.into_values()).join("\n\n"));
    assert!(count < 1000 || unused.is_empty(), "never accepted: {unused:?}");
}

/// Every kind of change has a generator, so these states cover every kind of setting.
#[test]
fn a_raise_of_the_format_changes_nothing_but_its_migrations() {
    for seed in 0..seeds(12) {
        let mut expected = attempt(seed, &events(seed)).0.world.machine;
        expected.state.format = FORMAT - 1;
        let mut raised = expected.clone();
        raised.done(Command::SetFormat { format: FORMAT });

        expected.state.format = FORMAT;
        expected.state.index = raised.state.index;
        expected.state.events = raised.state.events.clone();
        // A new format counts as a change of the zones.
        expected.state.transfers.serial = raised.state.transfers.serial;
        assert_eq!(raised, expected, "RUNG_SEED={seed}");
    }
}

#[test]
fn a_seed_replays_exactly() {
    let [first, second] = [7, 7].map(|seed| attempt(seed, &events(seed)).0);
    assert_eq!(first.world.state().events, second.world.state().events);
    assert_eq!((first.log, first.world.groups), (second.log, second.world.groups));
}
