//! Every kind of operation in the simulated world: by itself, with the runner
//! replaced between any two entries of the log, and with two that both propose.

use std::collections::BTreeMap;

use rung_api::{Change, OperationState, StepState};
use rung_bundle::Instances;
use rung_proto::Role;

use super::*;
use crate::plans::Verifiers;
use crate::samples::{release, with_workers};
use crate::state::sealed::ClusterKey;

/// What a person asks for, prepared.
pub type Asked = (Change, Prepared);

pub fn deploy(app: &str, byte: u8, instances: u32) -> Asked {
    let release = release(app, byte, instances);
    let change = Change::Deploy { bundle: release.digest };
    (change, Prepared { release: Some(release), ..Prepared::default() })
}

/// With workers, of which there are between two numbers.
pub fn deploy_with_workers(app: &str, byte: u8, min: u32, max: u32) -> Asked {
    let release = with_workers(release(app, byte, 4), Instances { min, max });
    let change = Change::Deploy { bundle: release.digest };
    let verifiers = Verifiers::from([(Role::Queue, "v".to_owned())]);
    (change, Prepared { release: Some(release), verifiers, ..Prepared::default() })
}

/// `ctl scale` of the only workers of an app.
pub fn scale_workers(app: &str, min: u32, max: u32) -> Asked {
    let (app, process) = (Some(app.to_owned()), None);
    plain(Change::ScaleProcesses { app, process, min, max, target_wait_ms: None })
}

pub fn plain(change: Change) -> Asked {
    (change, Prepared::default())
}

pub fn set_env(app: &str) -> Asked {
    let sealed = ClusterKey::from_bytes([1; 32]).seal("env/notes", b"x");
    let change = Change::SetEnv {
        app: app.to_owned(),
        set: BTreeMap::new(),
        unset: Vec::new(),
        no_rollback: false,
    };
    (change, Prepared { env: Some((sealed, vec!["A".to_owned()])), ..Prepared::default() })
}

/// One kind of operation: what comes before it, what it is, how it ends.
struct Case {
    name: &'static str,
    before: Vec<Asked>,
    asked: Asked,
    ends: OperationState,
}

fn on(node: &str) -> String {
    node.to_owned()
}

fn cases() -> Vec<Case> {
    let done = OperationState::Done;
    let notes = || "notes".to_owned();
    let case = |name, before, asked| Case { name, before, asked, ends: done };
    let one = || vec![deploy("notes", 1, 4)];
    let workers = || vec![deploy_with_workers("notes", 1, 3, 3)];
    let without_workers = plain(Change::RemoveRole { node: on("n1"), role: Role::Worker });
    let web = |count| plain(Change::ScaleWeb { app: None, count });
    let role = |role, count| plain(Change::ScaleRole { role, count });
    let add = |node, role| plain(Change::AddRole { node: on(node), role });
    let to = |role, node| plain(Change::Move { role, node: on(node), from: None });
    let cordon = |node, yes| plain(Change::Cordon { node: on(node), on: yes });
    vec![
        case("first deploy", vec![], deploy("notes", 1, 4)),
        case("second deploy", one(), deploy("notes", 2, 4)),
        case("deploy that scales", one(), deploy("notes", 2, 6)),
        Case {
            ends: OperationState::RolledBack,
            ..case("bad deploy", one(), deploy("notes", 66, 4))
        },
        Case {
            ends: OperationState::RolledBack,
            ..case("bad first deploy", vec![], deploy("notes", 66, 4))
        },
        Case {
            ends: OperationState::RolledBack,
            ..case(
                // What replaces the instance on n2 is placed in the other data center.
                "bad deploy beside a cordoned node",
                vec![
                    cordon("n1", true),
                    deploy("notes", 1, 1),
                    cordon("n1", false),
                    cordon("n2", true),
                ],
                deploy("notes", 66, 1),
            )
        },
        case(
            "rollback",
            vec![deploy("notes", 1, 4), deploy("notes", 2, 4)],
            plain(Change::Rollback { app: notes(), release: None, accept_data_loss: false }),
        ),
        case("env", one(), set_env("notes")),
        case("first deploy with workers", vec![], deploy_with_workers("notes", 1, 3, 3)),
        case("workers come", one(), deploy_with_workers("notes", 2, 2, 2)),
        case("workers go", workers(), deploy("notes", 2, 4)),
        case("workers are replaced", workers(), deploy_with_workers("notes", 2, 3, 3)),
        case("scale workers up", workers(), scale_workers("notes", 6, 6)),
        case("scale workers down", workers(), scale_workers("notes", 1, 1)),
        case("data center leaves", workers(), plain(Change::DrainDc { dc: "west".to_owned() })),
        case(
            "traffic is shared out",
            one(),
            plain(Change::SplitTraffic { shares: [("west".to_owned(), 3)].into() }),
        ),
        case(
            "caches get a limit",
            one(),
            plain(Change::LimitCaches { node: None, bytes: Some(1 << 30) }),
        ),
        case(
            "clients are near",
            one(),
            plain(Change::SetNear {
                dc: "west".to_owned(),
                networks: vec!["192.0.2.0/24".parse().expect("a network")],
            }),
        ),
        case(
            "data center comes back",
            vec![deploy("notes", 1, 4), plain(Change::DrainDc { dc: "east".to_owned() })],
            plain(Change::UndrainDc { dc: "east".to_owned() }),
        ),
        case("app with workers remove", workers(), plain(Change::RemoveApp { app: notes() })),
        case("role rm worker", workers(), without_workers),
        case("app remove", one(), plain(Change::RemoveApp { app: notes() })),
        case("scale web up", one(), web(7)),
        case("scale web down", one(), web(2)),
        case("scale lb up", vec![], role(Role::Lb, 3)),
        case("scale dns down", vec![], role(Role::Dns, 1)),
        case("scale control down", vec![], role(Role::Control, 1)),
        case("scale control up", vec![], role(Role::Control, 5)),
        case("role add lb", vec![], add("n3", Role::Lb)),
        case("role add web", one(), add("n5", Role::Web)),
        case("role add control", vec![], add("n1", Role::Control)),
        case("role rm dns", vec![], plain(Change::RemoveRole { node: on("n1"), role: Role::Dns })),
        case("role rm web", one(), plain(Change::RemoveRole { node: on("n1"), role: Role::Web })),
        case("move lb", vec![], to(Role::Lb, "n3")),
        case("move dns", vec![], to(Role::Dns, "n4")),
        case("move web", vec![deploy("notes", 1, 2)], to(Role::Web, "n5")),
        case("move control", vec![], to(Role::Control, "n1")),
        case("drain", one(), plain(Change::Drain { node: on("n1") })),
        case("drain of a voter", one(), plain(Change::Drain { node: on("n3") })),
        case("cordon", one(), cordon("n2", true)),
        case("uncordon", vec![plain(Change::Drain { node: on("n2") })], cordon("n2", false)),
        case(
            "node remove",
            one(),
            plain(Change::RemoveNode { node: on("n2"), consent: Default::default() }),
        ),
    ]
}

fn world(seed: u64, case: &Case) -> World {
    let mut world = World::five(seed);
    world.bad.insert(rung_proto::Digest([66; 32]));
    for (change, prepared) in &case.before {
        world.begin(change, prepared.clone()).expect(case.name);
        world.settle();
    }
    for app in (*world.state().apps).clone().into_values() {
        let wanted = match &case.asked.0 {
            Change::ScaleWeb { count, .. } => app.web.min(*count),
            Change::RemoveApp { .. } => 0,
            _ => app.web,
        };
        world.floors.insert(app.name.clone(), wanted as usize);
    }
    world
}

/// All that must not depend on who ran the operation, without ids and times.
#[derive(PartialEq, Debug)]
struct End {
    owners: Vec<Vec<u64>>,
    wants: Vec<u32>,
    pins: Vec<String>,
    apps: Vec<String>,
    /// App, release, whether its variables are the newest, node. Which workers go depends
    /// on who has a job, so their nodes are left out.
    instances: Vec<(String, u32, bool, Option<u64>)>,
    operations: Vec<(String, OperationState, Vec<StepState>, Vec<StepState>)>,
}

fn end(world: &World) -> End {
    let state = world.state();
    let states =
        |steps: &[crate::state::operation::StepRecord]| steps.iter().map(|s| s.state).collect();
    let mut instances: Vec<_> = state
        .instances
        .values()
        .map(|i| {
            let newest = i.env_version == state.apps[&i.app].env_version;
            let node = i.process.is_none().then_some(i.node.0);
            (i.app.clone(), i.release, newest, node)
        })
        .collect();
    instances.sort();
    let pins = |node: &crate::state::NodeRecord| {
        format!("{} {:?} {} {}", node.name, node.pins, node.cordoned, node.draining)
    };
    let app = |app: &crate::state::AppRecord| {
        let releases: Vec<u32> = app.releases.keys().copied().collect();
        format!(
            "{} {releases:?} {:?} {:?} {} {}",
            app.name, app.current, app.targets, app.web, app.removing
        )
    };
    End {
        owners: Role::ALL.into_iter().map(|role| world.owners(role)).collect(),
        wants: Role::ALL.into_iter().map(|role| state.role(role).want).collect(),
        pins: state.nodes.values().map(pins).collect(),
        apps: state.apps.values().map(app).collect(),
        instances,
        operations: state
            .operations
            .values()
            .map(|o| (o.kind.clone(), o.state, states(&o.steps), states(&o.compensation)))
            .collect(),
    }
}

fn finish(world: &mut World, case: &Case) -> End {
    let (change, prepared) = &case.asked;
    let id = world.begin(change, prepared.clone()).expect(case.name);
    world.settle();
    let operation = world.operation(id);
    assert_eq!(operation.state, case.ends, "{}: {operation:#?}", case.name);
    assert!(operation.result.contains(' '), "{}: the result is not a sentence", case.name);
    for ((id, undoing, step), times) in &world.steps {
        let record = world.operation(*id);
        let name = &if *undoing { &record.compensation } else { &record.steps }[*step].name;
        // Asked for again, a step that is finished is refused.
        assert_eq!(*times, 1, "{}: {name:?} was carried out {times} times", case.name);
    }
    let mut end = end(world);
    // Voters and web processes return at the same time, and new processes avoid voters. So their
    // data centers are determined, but their nodes depend on which node leads.
    if matches!(change, Change::UndrainDc { .. }) {
        let state = world.state();
        let dc = |node: u64| u64::from(state.nodes[&NodeId(node)].dc == "east");
        let web = Role::ALL.iter().position(|role| *role == Role::Web).unwrap();
        end.owners[web].iter_mut().for_each(|node| *node = dc(*node));
        end.owners[web].sort_unstable();
        end.instances.iter_mut().for_each(|instance| instance.3 = instance.3.map(dc));
        end.instances.sort();
    }
    end
}

#[test]
fn every_kind_of_operation_ends_as_asked_and_keeps_the_apps_serving() {
    for case in cases() {
        for seed in 0..super::seeds(3) {
            finish(&mut world(seed, &case), &case);
        }
    }
}

#[test]
fn a_runner_that_dies_between_any_two_entries_is_taken_over_from() {
    for case in cases() {
        let before = world(1, &case);
        let mut undisturbed = before.clone();
        let start = undisturbed.committed;
        let expected = finish(&mut undisturbed, &case);
        let entries = undisturbed.committed - start;
        assert!(entries > 0);
        for dies_after in 1..=entries {
            let mut world = before.clone();
            world.runner_dies_after = Some(dies_after);
            let got = finish(&mut world, &case);
            assert_eq!(got, expected, "{}: the runner died after {dies_after}", case.name);
        }
    }
}

#[test]
fn two_runners_at_once_carry_out_every_step_once() {
    for case in cases() {
        let mut world = world(1, &case);
        let expected = finish(&mut world.clone(), &case);
        world.two_leaders = true;
        assert_eq!(finish(&mut world, &case), expected, "{}", case.name);
    }
}

#[test]
fn new_processes_are_placed_where_they_stay_also_when_more_nodes_run_them() {
    let mut world = World::five(1);
    for (change, prepared) in
        [deploy("notes", 1, 1), plain(Change::ScaleWeb { app: None, count: 4 })]
    {
        world.begin(&change, prepared).expect("begun");
        world.settle();
    }
    let placed = world.state().events.iter().filter(|event| event.kind == "instance-placed");
    assert_eq!(placed.count(), 4);
}
