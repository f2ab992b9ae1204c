//! What the autoscaler does with queues and apps of many kinds.

use proptest::prelude::*;
use rung_proto::NodeId;

use super::simulation::Group;
use super::simulation::queue::{Health, Metrics, Queue};
use super::simulation::web::{App, Nature};
use super::*;

const MINUTE: u64 = 60;

fn workers(bounds: &str) -> Group {
    Group::new(bounds, Some(2_000), 500)
}

#[test]
fn a_burst_takes_little_more_than_twice_as_long_as_with_all_workers_at_once() {
    let mut queue = Queue::new(workers("0..50"), (80, 120));
    queue.run(10 * MINUTE, 0.0);
    assert_eq!(queue.group.wanted, 0);
    queue.publish(2_000);
    let took_ms = queue.finish(60);
    // Fifty workers at once would need 4 seconds after half a second to start.
    assert!(took_ms < 10_000, "it took {took_ms} ms: {:?}", queue.group.changes);
    assert_eq!(queue.group.peak(), 50);
    queue.run(6 * MINUTE, 0.0);
    assert_eq!((queue.group.wanted, queue.group.turns()), (0, 1), "{:?}", queue.group.changes);
}

#[test]
fn a_small_burst_gets_no_more_workers_than_it_needs() {
    let mut queue = Queue::new(workers("0..50"), (100, 100));
    queue.publish(100);
    // Ten seconds of work.
    let took_ms = queue.finish(10);
    assert!(took_ms <= 4_000, "it took {took_ms} ms: {:?}", queue.group.changes);
    assert!((4..=8).contains(&queue.group.peak()), "{:?}", queue.group.changes);
}

#[test]
fn a_step_is_followed_up_and_down_without_turning_round() {
    let mut queue = Queue::new(workers("1..50"), (500, 1_500));
    queue.run(10 * MINUTE, 0.8);
    assert!(queue.group.peak() <= 3, "{:?}", queue.group.changes);
    queue.run(MINUTE, 20.0);
    queue.longest_wait_ms = 0;
    queue.run(20 * MINUTE, 20.0);
    assert!(queue.longest_wait_ms <= 2_000, "a job waited {} ms", queue.longest_wait_ms);
    assert!((20..=32).contains(&queue.group.wanted), "{:?}", queue.group.changes);
    queue.run(12 * MINUTE, 0.8);
    assert!((1..=3).contains(&queue.group.wanted), "{:?}", queue.group.changes);
    assert!(queue.group.turns() <= 3, "{:?}", queue.group.changes);
}

#[test]
fn bursts_that_come_again_and_again_find_their_workers_there() {
    let mut queue = Queue::new(workers("0..50"), (200, 200));
    for round in 0..30 {
        queue.publish(150);
        let took_ms = queue.finish(30);
        assert!(
            round == 0 || took_ms <= 2_500,
            "round {round} took {took_ms} ms: {:?}",
            queue.group.changes
        );
        queue.run(MINUTE, 0.0);
    }
    assert!(queue.group.turns() <= 1, "{:?}", queue.group.changes);
    assert!(queue.group.peak() <= 25, "{:?}", queue.group.changes);
}

#[test]
fn a_trickle_keeps_one_worker_and_silence_none() {
    let mut queue = Queue::new(workers("0..50"), (1_000, 5_000));
    for _ in 0..30 {
        queue.publish(1);
        queue.run(40, 0.0);
    }
    assert_eq!((queue.group.peak(), queue.group.wanted), (1, 1), "{:?}", queue.group.changes);
    queue.run(5 * MINUTE + 10, 0.0);
    assert_eq!(queue.group.wanted, 0, "{}", queue.group.why());
    queue.publish(1);
    assert!(queue.finish(20) <= 8_000);
}

#[test]
fn one_job_wakes_a_worker_however_short_the_earlier_jobs_were() {
    for takes_ms in [1, 20, 200, 2_000] {
        let mut queue = Queue::new(Group::new("0..4", Some(60_000), 500), (takes_ms, takes_ms));
        queue.run(2 * MINUTE, 0.5);
        queue.run(20 * MINUTE, 0.0);
        assert_eq!(queue.group.wanted, 0, "{}", queue.group.why());
        queue.publish(1);
        queue.run(5, 0.0);
        assert_eq!(queue.group.wanted, 1, "jobs of {takes_ms} ms: {}", queue.group.why());
    }
}

#[test]
fn jobs_of_ten_minutes_get_a_worker_each_and_keep_it() {
    let mut queue = Queue::new(workers("0..50"), (600_000, 600_000));
    queue.publish(20);
    queue.run(MINUTE, 0.0);
    assert_eq!((queue.group.wanted, queue.held()), (20, 20), "{:?}", queue.group.changes);
    queue.run(8 * MINUTE, 0.0);
    assert_eq!(queue.group.wanted, 20, "what has a job stays");
    queue.publish(1);
    queue.run(10, 0.0);
    assert_eq!(queue.held(), 21);
    queue.finish(20 * MINUTE);
    queue.run(6 * MINUTE, 0.0);
    assert_eq!((queue.group.wanted, queue.group.turns()), (0, 1), "{:?}", queue.group.changes);
}

#[test]
fn jobs_that_grow_slow_get_more_workers_soon() {
    let mut queue = Queue::new(workers("1..100"), (10, 50));
    queue.run(10 * MINUTE, 10.0);
    assert_eq!(queue.group.wanted, 1);
    queue.takes_ms = (3_000, 3_000);
    queue.run(MINUTE, 10.0);
    assert!(queue.group.wanted >= 30, "{:?}", queue.group.changes);
    queue.longest_wait_ms = 0;
    queue.run(5 * MINUTE, 10.0);
    assert!(queue.longest_wait_ms <= 2_000, "a job waited {} ms", queue.longest_wait_ms);
}

fn without_counters(takes_ms: (u64, u64)) -> [Queue; 2] {
    [Metrics::WaitingAndRunning, Metrics::Waiting].map(|metrics| {
        let mut queue = Queue::new(Group::new("1..100", Some(5_000), 500), takes_ms);
        queue.metrics = metrics;
        queue.run(MINUTE, 0.0);
        queue
    })
}

#[test]
fn depth_alone_follows_a_step_of_load_up_and_down() {
    for mut queue in without_counters((500, 1_500)) {
        queue.run(10 * MINUTE, 0.3);
        assert_eq!(queue.group.peak().max(1), 1, "{:?}", queue.group.changes);
        queue.run(15 * MINUTE, 20.0);
        (queue.longest_wait_ms, queue.worker_ms) = (0, 0);
        queue.run(60 * MINUTE, 20.0);
        let (waited_ms, average) = (queue.longest_wait_ms, queue.worker_ms / 3_600_000);
        assert!(waited_ms <= 5_000 && average <= 40, "{waited_ms} ms, {average} workers");
        queue.run(35 * MINUTE, 0.0);
        assert_eq!(queue.group.wanted, 1, "{:?}", queue.group.changes);
    }
}

#[test]
fn depth_alone_starts_long_jobs_soon_and_adds_no_worker_for_a_short_burst() {
    for mut queue in without_counters((600_000, 600_000)) {
        for (jobs, total) in [(20, 20), (1, 21)] {
            queue.publish(jobs);
            queue.run(30, 0.0);
            assert_eq!((queue.held(), queue.group.wanted as usize), (total, total));
        }
    }
    for mut queue in without_counters((100, 100)) {
        queue.publish(35);
        queue.finish(5);
        assert_eq!(queue.group.wanted, 1, "{:?}", queue.group.changes);
    }
}

#[test]
fn workers_that_fail_get_no_company() {
    for health in [Health::GivesBack, Health::Crashes] {
        let mut queue = Queue::new(workers("0..100"), (100, 100));
        queue.health = health;
        queue.publish(5_000);
        queue.run(10 * MINUTE, 1.0);
        assert!(queue.group.wanted <= 8, "{:?}", queue.group.changes);
        assert!(queue.group.why().contains("ctl logs"), "{}", queue.group.why());
        // Mended, they get it.
        queue.health = Health::Well;
        assert!(queue.finish(60) <= 40_000);
    }
}

#[test]
fn lost_figures_change_nothing() {
    let mut queue = Queue::new(workers("0..50"), (900, 1_100));
    queue.run(12 * MINUTE, 10.0);
    queue.group.deaf = true;
    queue.run(16, 0.0);
    let before = queue.group.wanted;
    assert!(before >= 10);
    queue.run(20 * MINUTE, 0.0);
    assert_eq!(queue.group.wanted, before);
    assert!(queue.group.last.as_ref().unwrap().sees.contains("no metrics"));
    // Nobody knows what was needed meanwhile, so it is watched for as long as ever.
    queue.group.deaf = false;
    queue.run(4 * MINUTE, 0.0);
    assert_eq!(queue.group.wanted, before);
    queue.run(2 * MINUTE, 0.0);
    assert_eq!(queue.group.wanted, 0);
}

#[test]
fn a_new_leader_goes_on_up_at_once_and_down_after_it_has_watched() {
    let mut queue = Queue::new(workers("0..50"), (900, 1_100));
    queue.publish(500);
    queue.run(3, 0.0);
    queue.group.memory = Memory::default();
    queue.fail_over();
    queue.run(12, 0.0);
    assert_eq!(queue.group.wanted, 50, "{:?}", queue.group.changes);
    queue.finish(30);
    // Leaders that change more often than every five minutes take nothing away.
    for _ in 0..5 {
        queue.run(4 * MINUTE, 0.0);
        queue.group.memory = Memory::default();
        assert_eq!(queue.group.wanted, 50);
    }
    queue.run(2 * MINUTE, 0.0);
    assert!(queue.group.why().contains("observation"), "{}", queue.group.why());
    queue.run(4 * MINUTE, 0.0);
    assert_eq!((queue.group.wanted, queue.group.turns()), (0, 1), "{:?}", queue.group.changes);
}

#[test]
fn chance_alone_does_not_make_the_number_flap() {
    let mut queue = Queue::new(workers("0..100"), (10, 4_000));
    let mut random = crate::samples::Random(3);
    for _ in 0..60 * MINUTE {
        // Ten a second, in lumps.
        queue.publish(if random.chance(20) { random.between(0, 100) } else { 0 });
        queue.run(1, 0.0);
    }
    let turns = queue.group.turns();
    assert!(turns <= 12, "{turns} turns in an hour: {:?}", queue.group.changes);
}

fn app(nature: Nature, takes_ms: u64) -> App {
    App::new(Group::new("1..8", None, 1_000), nature, takes_ms)
}

#[test]
fn an_app_that_answers_one_after_the_other_gets_instances_for_its_clients() {
    let mut app = app(Nature::Calculates, 100);
    app.run(MINUTE, 1);
    assert_eq!(app.group.wanted, 1);
    app.run(MINUTE, 12);
    assert!((6..=8).contains(&app.group.wanted), "{:?}", app.group.changes);
    app.slowest_ms = 0;
    app.run(10 * MINUTE, 12);
    assert!(app.slowest_ms <= 250, "an answer took {} ms", app.slowest_ms);
    app.run(12 * MINUTE, 1);
    assert_eq!((app.group.wanted, app.group.turns()), (1, 1), "{:?}", app.group.changes);
}

#[test]
fn clients_that_are_there_from_the_first_moment_are_served_as_well() {
    let mut app = app(Nature::Calculates, 100);
    app.run(MINUTE, 40);
    assert_eq!(app.group.wanted, 8, "{:?}", app.group.changes);
}

/// Two data centers, of which the first gets the first instance.
fn spread_app(bounds: &str, nature: Nature, entrances: &[&'static str]) -> App {
    let mut app = App::new(Group::new(bounds, None, 1_000), nature, 100);
    (app.dcs, app.entrances) = (vec!["east", "west"], entrances.to_vec());
    app
}

#[test]
fn clients_get_enough_instances_in_the_data_center_that_they_come_to() {
    for entrances in [&["east"][..], &["west"], &["east", "west"]] {
        for clients in [3, 4, 6, 12] {
            let mut app = spread_app("1..16", Nature::Calculates, entrances);
            app.run(MINUTE, 1);
            app.run(MINUTE, clients);
            app.slowest_ms = 0;
            app.run(12 * MINUTE, clients);
            let story = format!("{clients} at {entrances:?}: {:?}", app.group.changes);
            assert!(app.slowest_ms <= 250, "an answer took {} ms; {story}", app.slowest_ms);
            app.run(12 * MINUTE, 1);
            assert_eq!((app.group.wanted, app.group.turns()), (1, 1), "{story}");
        }
    }
}

#[test]
fn instances_follow_the_requests_to_another_data_center() {
    // Twelve clients need six instances, and an even distribution would give them four.
    let mut app = spread_app("1..8", Nature::Calculates, &["west"]);
    app.run(MINUTE, 1);
    for dc in ["west", "east"] {
        app.entrances = vec![dc];
        app.run(2 * MINUTE, 12);
        app.slowest_ms = 0;
        app.run(MINUTE, 12);
        assert!(app.traffic[dc] > 90, "{:?}", app.traffic);
        assert!(app.slowest_ms <= 250, "{} ms in {dc}: {:?}", app.slowest_ms, app.group.changes);
    }
}

#[test]
fn an_instance_that_no_request_reaches_is_no_sign_that_more_would_not_help() {
    for (bounds, most) in [("1..2", 2), ("3..4", 4)] {
        let mut app = spread_app(bounds, Nature::Calculates, &["east"]);
        app.run(MINUTE, 1);
        app.run(10 * MINUTE, 16);
        assert_eq!((app.group.wanted, app.group.turns()), (most, 0), "{:?}", app.group.changes);
        assert!(app.group.why().contains("is the maximum"), "{}", app.group.why());
        let sees = &app.group.last.unwrap().sees;
        assert!(sees.contains(&format!("most requests go to {} of them", most - 1)), "{sees}");
    }
}

#[test]
fn more_instances_are_tried_once_in_several_data_centers_too() {
    for nature in [Nature::Waits, Nature::SharesDatabase] {
        for entrances in [&["east"][..], &["west"], &["east", "west"]] {
            let mut app = spread_app("1..8", nature, entrances);
            app.run(20 * MINUTE, 40);
            let story = format!("{entrances:?}: {:?}", app.group.changes);
            assert!(app.group.wanted == 1 && app.group.turns() <= 1, "{story}");
        }
    }
}

#[test]
fn more_instances_are_tried_once_where_they_do_not_help() {
    for nature in [Nature::Waits, Nature::SharesDatabase] {
        let mut app = app(nature, 100);
        app.run(60 * MINUTE, 40);
        assert_eq!(app.group.wanted, 1, "{:?}", app.group.changes);
        assert!(app.group.peak() <= 5 && app.group.turns() <= 1, "{:?}", app.group.changes);
    }
}

#[test]
fn streams_that_never_end_need_no_instance_each() {
    let mut app = app(Nature::Waits, 20);
    app.streams = 500;
    app.run(10 * MINUTE, 0);
    assert_eq!(app.group.wanted, 1, "{:?}", app.group.changes);
    assert!(app.group.why().contains("No request has completed"), "{}", app.group.why());
    // Beside them others are answered at once, which is found out by trying.
    app.pause_ms = 200;
    for streams in [500, 700, 600, 1_000] {
        app.streams = streams;
        app.run(20 * MINUTE, 3);
    }
    assert!(app.group.peak() <= 5 && app.group.turns() <= 1, "{:?}", app.group.changes);
    assert!(app.group.wanted <= 2, "{:?}", app.group.changes);
}

fn seen(wanted: u32, load: Load) -> Seen {
    Seen {
        now_ms: 1_000_000,
        window_ms: WINDOW_MS,
        bounds: Instances { min: 0, max: 50 },
        target_wait_ms: Some(2_000),
        wanted,
        starting: 0,
        serving: wanted,
        failing: 0,
        start_up_ms: None,
        load,
    }
}

fn jobs(ready: u64, held: u64) -> Jobs {
    Jobs {
        at_ms: 1_000_000,
        node: NodeId(1),
        since_ms: 1,
        arrived: ready + held,
        finished: 0,
        returned: 0,
        ready,
        held,
        oldest_ms: if ready > 0 { 40 } else { 0 },
        ..Jobs::default()
    }
}

#[test]
fn a_job_that_waits_gets_a_worker_at_the_first_look() {
    let one = seen(0, Load::Jobs(Some(jobs(1, 0))));
    let decision = decide(&one, &mut Memory::default());
    assert_eq!(decision.wanted, 1);
    assert_eq!(
        decision.sees,
        "1 job has been waiting for 40 ms, and none is in progress. 0 workers are ready."
    );
    assert_eq!(decision.why, "1 worker would show how long a job takes.");
}

#[test]
fn workers_that_take_everything_are_found_out() {
    let hoard = seen(2, Load::Jobs(Some(jobs(0, 900))));
    let decision = decide(&hoard, &mut Memory::default());
    assert!(decision.sees.contains("prefetch"), "{}", decision.sees);
}

#[test]
fn new_bounds_hold_at_once() {
    for (bounds, wanted) in [("2..3", 3), ("9", 9), ("7..20", 7), ("0..50", 5)] {
        let mut seen = seen(5, Load::Jobs(None));
        seen.bounds = bounds.parse().unwrap();
        assert_eq!(decide(&seen, &mut Memory::default()).wanted, wanted);
    }
}

proptest! {
    /// Whatever is told, and however often: the bounds hold, a step is no longer than
    /// allowed, and nothing overflows.
    #[test]
    fn no_figures_lead_out_of_bounds(
        looks in proptest::collection::vec(any::<([u64; 8], [u32; 4])>(), 1..40),
        (min, more) in (0_u32..500, 0_u32..500),
        target_wait_ms in any::<Option<u64>>(),
        (web, backlog) in any::<(bool, bool)>(),
    ) {
        let bounds = Instances { min, max: min + more };
        let (mut memory, mut wanted, mut now_ms) = (Memory::default(), min, 0_u64);
        for ([pause, a, b, c, d, e, f, g], [starting, serving, failing, consumers]) in looks {
            now_ms = now_ms.saturating_add(pause % if backlog { 31_000 } else { 400_000 });
            let load = if web {
                let told = Balancer {
                    node: NodeId(a % 3), dc: (f % 3).to_string(), since_ms: b % 2, in_flight: c,
                    finished: d, took_ms: e, queued: g, unserved: f,
                };
                let serving = [("0".to_owned(), serving), ((g % 2).to_string(), consumers)].into();
                let (at_ms, balancers) = (now_ms, vec![told; 2]);
                Load::Requests(Some(Requests { at_ms, balancers, serving, are_movable: true, sessions: None }))
            } else if backlog {
                Load::Depth(Some(Depth {
                    at_ms: now_ms, waiting: b >> (a % 64), running: (a % 3 > 0).then_some(c >> (f % 64)),
                    nearly_due: d, oldest_ms: g, has_ages: a % 5 > 1, arrived: (a % 7 > 2).then_some(e),
                }))
            } else {
                Load::Jobs(Some(Jobs {
                    at_ms: now_ms, node: NodeId(a % 2), since_ms: 1, arrived: b, finished: c,
                    returned: d, ready: e, held: f, oldest_ms: g, consumers,
                    scheduled: a, next_is_scheduled: b % 2 == 0, backlog: None,
                }))
            };
            let seen = Seen {
                now_ms, window_ms: WINDOW_MS, bounds, target_wait_ms, wanted, starting, serving, failing,
                start_up_ms: Some(g), load,
            };
            let next = decide(&seen, &mut memory).wanted;
            prop_assert!(bounds.min <= next && next <= bounds.max);
            prop_assert!(next <= (wanted * 2).max(wanted + 4));
            wanted = next;
        }
    }
}
