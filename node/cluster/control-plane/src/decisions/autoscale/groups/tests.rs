use rung_api::soft::{AppLoad, InstanceStatus, QueueStatus};

use super::*;
use crate::apply::Machine;
use crate::samples::{Applies, cluster, kill, release, with_workers};

/// The app `photos` with web processes 1..4 and the worker `resize` 0..50.
fn photos() -> (Machine, View) {
    let mut machine = cluster(&["east", "east", "west"]);
    let mut record = with_workers(release("photos", 1, 1), "0..50".parse().unwrap());
    record.manifest.web.instances = "1..4".parse().unwrap();
    machine.done(Command::PutRelease {
        app: "photos".to_owned(),
        release: 1,
        digest: record.digest,
        size: record.size,
        manifest: Box::new(record.manifest),
    });
    machine.done(Command::SetCurrent { app: "photos".to_owned(), release: 1 });
    let view = crate::samples::view(&machine.state);
    (machine, view)
}

fn queue(since_ms: u64, ready: u64) -> QueueStatus {
    QueueStatus {
        app: "photos".to_owned(),
        name: "resize".to_owned(),
        ready,
        published: ready,
        since_ms,
        ..QueueStatus::default()
    }
}

fn say(view: &mut View, node: u64, edit: impl FnOnce(&mut rung_api::soft::NodeSoftState)) {
    let told = view.soft.get_mut(&NodeId(node)).unwrap();
    told.version += 1;
    edit(told);
}

/// Looks, and does what that says.
fn look(autoscaler: &mut Autoscaler, now_ms: u64, machine: &mut Machine, view: &View) {
    for command in autoscaler.look(now_ms, &machine.state, view) {
        machine.done(command);
    }
}

fn resizers(machine: &Machine) -> u32 {
    machine.state.apps["photos"].want(Some("resize"))
}

#[test]
fn a_job_brings_a_worker_and_an_event_that_says_why() {
    let (mut machine, mut view) = photos();
    let mut autoscaler = Autoscaler::default();
    say(&mut view, 2, |told| told.queues = vec![queue(1, 0)]);
    look(&mut autoscaler, 1_000, &mut machine, &view);
    assert_eq!(resizers(&machine), 0);
    say(&mut view, 2, |told| told.queues = vec![queue(1, 1)]);
    look(&mut autoscaler, 1_500, &mut machine, &view);
    assert_eq!(resizers(&machine), 1);
    let event = machine.state.events.back().unwrap();
    assert_eq!((event.kind.as_str(), event.app.as_deref()), ("scaled", Some("photos")));
    assert!(
        event.message.starts_with("photos/resize from 0 to 1. 1 job has been waiting"),
        "{event:?}"
    );
}

#[test]
fn the_leader_that_took_over_last_speaks_for_a_queue_and_nobody_for_one_that_is_gone() {
    let (machine, mut view) = photos();
    say(&mut view, 1, |told| told.queues = vec![queue(5, 700)]);
    say(&mut view, 3, |told| told.queues = vec![queue(9, 2)]);
    let autoscaler = Autoscaler::default();
    let app = &machine.state.apps["photos"];
    assert_eq!(autoscaler.jobs(app, "resize", &view).unwrap().ready, 2);
    kill(&mut view, 3);
    assert_eq!(autoscaler.jobs(app, "resize", &view).unwrap().ready, 700);
    kill(&mut view, 1);
    assert_eq!(autoscaler.jobs(app, "resize", &view), None);
}

#[test]
fn figures_that_nobody_renews_grow_old() {
    let (mut machine, mut view) = photos();
    let mut autoscaler = Autoscaler::default();
    say(&mut view, 2, |told| told.queues = vec![queue(1, 3)]);
    look(&mut autoscaler, 1_000, &mut machine, &view);
    look(&mut autoscaler, 20_000, &mut machine, &view);
    let explained = autoscaler.explain(&machine.state, &view);
    let resize = explained.iter().find(|group| group.name() == "photos/resize").unwrap();
    assert_eq!((resize.want, resize.sees.as_str()), (3, "There are no metrics for the queue."));
}

#[test]
fn a_queue_that_nobody_tells_of_is_named() {
    let (mut machine, view) = photos();
    let mut autoscaler = Autoscaler::default();
    look(&mut autoscaler, 1_000, &mut machine, &view);
    let explained = autoscaler.explain(&machine.state, &view);
    let resize = explained.iter().find(|group| group.name() == "photos/resize").unwrap();
    assert!(resize.sees.contains("no metrics for a queue named resize"), "{}", resize.sees);
}

#[test]
fn every_balancer_tells_its_share() {
    let (machine, mut view) = photos();
    let load = |in_flight| AppLoad { app: "photos".to_owned(), in_flight, ..AppLoad::default() };
    let autoscaler = Autoscaler::default();
    let app = &machine.state.apps["photos"];
    assert_eq!(autoscaler.requests(app, &machine.state, &view), None);
    say(&mut view, 1, |told| told.loads = vec![load(3)]);
    say(&mut view, 3, |told| told.loads = vec![load(4)]);
    let told = autoscaler.requests(app, &machine.state, &view).unwrap();
    let shares: Vec<_> = told.balancers.iter().map(|told| (&*told.dc, told.in_flight)).collect();
    assert_eq!(shares, [("east", 3), ("west", 4)]);
    // Instances may run in both, though no node has the role yet.
    assert_eq!(told.serving, [("east".to_owned(), 0), ("west".to_owned(), 0)].into());
    assert!(app.scale(None).is_some());
}

#[test]
fn processes_count_as_what_their_nodes_say_of_them() {
    let (mut machine, mut view) = photos();
    let states = [InstanceState::Healthy, InstanceState::Starting, InstanceState::Failed];
    for (node, state) in (1..).zip(states) {
        machine.done(Command::PlaceInstance {
            app: "photos".to_owned(),
            release: 1,
            env_version: 0,
            node: NodeId(node),
            process: Some("resize".to_owned()),
        });
        let record = machine.state.instances.values().next_back().unwrap().clone();
        let since_ms = record.placed_ms + 400;
        let status = InstanceStatus::new(record.id, "photos", 1, state);
        say(&mut view, node, |told| told.instances = vec![InstanceStatus { since_ms, ..status }]);
    }
    let all = Processes::of("photos", Some("resize"), &machine.state, &view);
    assert_eq!((all.serving, all.starting, all.failing), (1, 1, 1));
    assert_eq!(all.start_up_ms, Some(400));
    assert_eq!(Processes::of("photos", None, &machine.state, &view).serving, 0);
}

#[test]
fn a_number_that_somebody_set_is_left_alone() {
    let (mut machine, mut view) = photos();
    let scale = Scale { min: 2, max: 2, target_wait_ms: 0 };
    let process = Some("resize".to_owned());
    machine.done(Command::SetScale { app: "photos".to_owned(), process, scale });
    say(&mut view, 2, |told| told.queues = vec![queue(1, 900)]);
    let mut autoscaler = Autoscaler::default();
    look(&mut autoscaler, 1_000, &mut machine, &view);
    assert_eq!(resizers(&machine), 2);
    let explained = autoscaler.explain(&machine.state, &view);
    let resize = explained.iter().find(|group| group.name() == "photos/resize").unwrap();
    assert!(resize.why.contains("`ctl scale photos/resize 1..8`"), "{}", resize.why);
}
