//! Firing, resolving, silences and delivery marks.

use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rung_api::{AlertMatcher, AlertRule, Delivered, Severity};
use rung_control_plane::state::{MAX_FIRING_PER_RULE, MAX_RESOLVED_ALERTS};

use super::*;
use crate::{Outbox, SendError, findings, list};

const FIRING: &str = "[FIRING] prod: node-down n3";
const RESOLVED: &str = "[RESOLVED] prod: node-down n3";

fn with_n3_down() -> World {
    let mut world = World::new();
    world.set(3, NodeState::Down);
    world.run(30);
    world
}

fn silence_n3(world: &mut World, for_ms: u64) {
    let matcher = AlertMatcher { rule: None, subject: Some("n3".to_owned()) };
    world.change(AlertChange::Silence { matcher, for_ms, comment: String::new() }).unwrap();
}

#[test]
fn an_alert_fires_after_its_delay_and_a_new_leader_does_not_repeat_it() {
    let mut world = World::new();
    world.set(3, NodeState::Down);
    world.run(25);
    assert!(world.firing().is_empty());
    world.evaluator = Evaluator::default();
    world.run(5);
    assert_eq!(world.deliver("chat"), [FIRING]);
    assert_eq!(world.firing()[0].started_ms, START_MS);

    world.evaluator = Evaluator::default();
    let index = world.state().index;
    world.run(600);
    assert_eq!(world.state().index, index, "a steady alert writes nothing");
    world.set(3, NodeState::Alive);
    world.run(15);
    assert_eq!(world.deliver("chat"), [RESOLVED]);
    let kinds = world.state().events.iter().map(|event| event.kind.as_str());
    let kinds: Vec<_> = kinds.filter(|kind| kind.starts_with("alert-")).collect();
    assert_eq!(kinds, ["alert-firing", "alert-resolved"]);
}

#[test]
fn missing_data_resolves_nothing_but_removal_and_disabling_do() {
    let mut world = with_n3_down();
    world.view.members.remove(&NodeId(3));
    world.run(600);
    assert_eq!(world.firing().len(), 1);
    world.machine.state.nodes.remove(&NodeId(3));
    world.run(5);
    assert_eq!(world.deliver("chat"), [FIRING, RESOLVED]);

    let (mut world, rule, enabled) = (with_n3_down(), AlertRule::NodeDown, Some(false));
    let change =
        AlertChange::SetRule { rule, reset: false, enabled, threshold: None, for_ms: None };
    world.change(change).unwrap();
    world.run(600);
    assert_eq!(world.deliver("chat"), [FIRING, RESOLVED]);
}

#[test]
fn a_flapping_node_causes_few_notifications() {
    let mut world = World::new();
    for _ in 0..40 {
        world.set(3, NodeState::Down);
        world.run(40);
        world.set(3, NodeState::Alive);
        world.run(40);
    }
    assert_eq!(world.deliver("chat"), [FIRING, RESOLVED, FIRING]);
    world.run(60);
    assert_eq!(world.deliver("chat"), [RESOLVED]);
}

#[test]
fn a_silence_withholds_only_alerts_that_end_during_it() {
    let mut world = World::new();
    silence_n3(&mut world, 300_000);
    world.set(3, NodeState::Down);
    world.run(60);
    assert!(world.state().alert_status(world.view.now_ms)[0].silenced);
    world.set(3, NodeState::Alive);
    world.run(60);
    world.set(3, NodeState::Down);
    world.run(175);
    assert!(world.deliver("chat").is_empty());
    world.run(5);
    assert_eq!(world.deliver("chat"), [FIRING]);

    silence_n3(&mut world, 300_000);
    world.set(3, NodeState::Alive);
    world.run(120);
    assert_eq!(world.deliver("chat"), [RESOLVED], "what was sent is also resolved");
}

#[test]
fn receivers_have_their_own_marks_and_failures() {
    let mut world = with_n3_down();
    assert_eq!(world.deliver("chat"), [FIRING]);
    world.add_receiver("late");
    world.run(5);
    let version = world.state().alerting.receivers["late"].version;
    let error = Some("refused".to_owned());
    world.apply(AlertCommand::SetFailure { receiver: "late".into(), version, error });
    world.set(3, NodeState::Alive);
    world.run(15);
    assert_eq!(world.deliver("chat"), [RESOLVED]);

    let listed = list(world.state(), world.view.now_ms).receivers;
    let listed: Vec<_> = listed.iter().map(|it| (it.pending, it.failure.is_some())).collect();
    assert_eq!(listed, [(0, false), (1, true)]);
    let found = findings(world.state(), world.view.now_ms);
    assert_eq!(found[0].severity, Severity::Problem);
    assert_eq!(found[0].message, "deliveries to late have failed for 15 s: refused");
    assert_eq!(world.deliver("late"), [FIRING, RESOLVED]);
    assert!(findings(world.state(), world.view.now_ms).is_empty());
}

#[test]
fn retries_back_off_and_take_turns_between_subjects() {
    let mut world = with_n3_down();
    world.set(3, NodeState::Alive);
    world.run(15);
    world.set(3, NodeState::Down);
    world.run(30);
    world.set(2, NodeState::Down);
    world.run(30);
    let state = world.state();
    let due = due(state.alerts.values(), "chat", &state.alerting, world.view.now_ms);
    let (mut outbox, mut now, mut delays) = (Outbox::default(), Instant::now(), Vec::new());
    for expected in [due[0], due[2]].into_iter().cycle().take(8) {
        assert_eq!(outbox.choose(due.clone(), true, now), [expected]);
        let delay = outbox.failed(None, now, 0);
        assert_eq!(outbox.choose(due.clone(), true, now + delay - Duration::from_millis(1)), []);
        now += delay;
        delays.push(delay.as_secs());
    }
    assert_eq!(delays, [2, 4, 8, 16, 32, 64, 120, 120]);
}

#[test]
fn the_state_is_bounded() {
    let mut world = World::new();
    for round in 0..3 {
        let nodes = 100 * (round + 1)..100 * (round + 1) + 60;
        for node in nodes.clone() {
            world.add_node(node);
            world.set(node, NodeState::Down);
        }
        world.run(30);
        assert_eq!(world.firing().len(), MAX_FIRING_PER_RULE);
        assert!(world.evaluate().is_empty(), "the excess is not proposed again and again");
        world.machine.state.nodes.retain(|id, _| !nodes.contains(&id.0));
        world.run(5);
    }
    assert_eq!(world.state().alerts.len(), MAX_RESOLVED_ALERTS);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn firing_and_resolved_alternate_whatever_leaders_repeat(
        actions in prop::collection::vec(0..7_u8, 1..80),
    ) {
        let (mut world, mut received, mut old) = (World::new(), Vec::new(), Vec::new());
        for action in actions {
            match action {
                0 => world.set(3, NodeState::Down),
                1 => world.set(3, NodeState::Alive),
                2 => world.evaluator = Evaluator::default(),
                3 => received.extend(world.deliver("chat")),
                // Proposals whose outcome was unknown commit late, and more than once.
                4 => old.clone().into_iter().for_each(|command| world.apply(command)),
                _ => {
                    world.view.now_ms += 30_000;
                    old.extend(world.evaluate());
                    world.run(20);
                }
            }
        }
        world.set(3, NodeState::Alive);
        world.run(1000);
        received.extend(world.deliver("chat"));
        prop_assert_eq!(received, [FIRING, RESOLVED].repeat(world.state().alerts.len()));
        let alerts = &world.state().alerts;
        prop_assert!(alerts.values().all(|it| it.deliveries["chat"] == Delivered::Resolved));
    }
}

#[test]
fn an_outage_is_grouped_and_paced_and_a_missing_url_is_tried_only_for_new_alerts() {
    let world = with_n3_down();
    let (state, now_ms) = (world.state(), world.view.now_ms);
    let mut alerts = vec![state.alerts.values().next().unwrap().clone(); 30];
    for (number, alert) in alerts.iter_mut().enumerate() {
        (alert.subject, alert.summary) = (format!("n{number}"), "x".repeat(500));
    }
    let due = due(&alerts, "chat", &state.alerting, now_ms);
    let (mut outbox, now) = (Outbox::default(), Instant::now());
    let count = |outbox: &Outbox, may_group, ms| {
        outbox.choose(due.clone(), may_group, now + Duration::from_millis(ms)).len()
    };
    outbox.succeeded(now);
    assert_eq!([count(&outbox, true, 999), count(&outbox, true, 1000)], [0, 30]);
    assert_eq!(count(&outbox, false, 1000), 1);
    let members: Vec<_> =
        due.iter().map(|it| Notification::new(&state.cluster, it.alert, it.stage)).collect();
    let group = Notification::group(&members).unwrap();
    assert_eq!(group.title(), "[FIRING] prod: node-down n0 and 29 more");
    assert!(group.body().contains("\nnode-down n9: x") && group.body().len() < 1590);

    let retry_after = Duration::from_secs(300);
    let error = SendError::Status { status: http::StatusCode::NOT_FOUND, retry_after };
    for _ in 0..9 {
        assert_eq!(count(&outbox, false, 300_000), 1);
        assert_eq!(outbox.failed(Some(&error), now, now_ms), retry_after);
    }
    assert_eq!(count(&outbox, false, 86_400_000), 0);
    outbox.failed(Some(&error), now, alerts[0].fired_ms - 1);
    assert_eq!(count(&outbox, false, 300_000), 1);
}
