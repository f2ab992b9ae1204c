//! The rule `error-rate`, on histories with steps of 10 s.

use rung_api::{Gap, Marker, Series};
use rung_proto::{Epoch, Role};

use super::*;

const STEPS: usize = 30;

impl World {
    /// Lets `steps` steps pass, each with so many requests and errors; `None` is missing data.
    fn serve(&mut self, steps: usize, counts: Option<(u32, u32)>) -> bool {
        let series = |metric: &str| Series {
            metric: metric.to_owned(),
            labels: [("release".to_owned(), "4".to_owned())].into(),
            values: vec![None; STEPS],
            ..Series::default()
        };
        for _ in 0..steps {
            let history = self.traffic.entry("shop".to_owned()).or_insert_with(|| History {
                step_ms: 10_000,
                series: vec![series("requests"), series("errors")],
                ..History::default()
            });
            history.end_ms = self.view.now_ms;
            history.start_ms = history.end_ms - STEPS as u64 * 10_000;
            let counts = [counts.map(|it| it.0), counts.map(|it| it.1)];
            for (series, count) in history.series.iter_mut().zip(counts) {
                series.values.remove(0);
                series.values.push(count.map(|count| f64::from(count) / 10.0));
            }
            self.run(10);
        }
        !self.firing().is_empty()
    }

    fn history(&mut self) -> &mut History {
        self.traffic.get_mut("shop").unwrap()
    }
}

#[test]
fn a_failing_release_fires_after_two_steps_and_resolves_below_half_the_threshold() {
    let mut world = World::new();
    assert!(!world.serve(STEPS, Some((100, 1))));
    let began_ms = world.view.now_ms - 10_000;
    assert!(!world.serve(1, Some((100, 100))));
    assert!(world.serve(1, Some((100, 90))));
    let alert = world.firing()[0];
    assert_eq!(alert.summary, "95% of 200 requests to shop got a 5xx status (release 4)");
    assert_eq!((alert.started_ms, alert.release), (began_ms, Some(4)));
    let finding = crate::outages(world.state(), &world.view).pop().unwrap();
    assert_eq!((&*finding.check, finding.severity), ("errors", rung_api::Severity::Warning));
    assert!(world.serve(STEPS, Some((100, 4))), "between the thresholds");
    assert!(world.serve(1, Some((100, 0))));
    assert!(!world.serve(1, Some((100, 0))));
    assert!(!world.serve(STEPS, Some((100, 0))));
    assert_eq!(world.deliver("chat").len(), 2);
}

#[test]
fn one_burst_or_a_few_errors_do_not_fire() {
    let mut world = World::new();
    world.serve(1, Some((100, 100)));
    world.serve(STEPS, Some((100, 0)));
    world.serve(4, Some((1, 1)));
    world.serve(STEPS, Some((0, 0)));
    assert!(world.state().alerts.is_empty());
}

#[test]
fn an_app_with_two_requests_a_minute_fires_once() {
    let mut world = World::new();
    for _ in 0..30 {
        world.serve(1, Some((1, 1)));
        world.serve(2, Some((0, 0)));
    }
    assert_eq!(world.deliver("chat"), ["[FIRING] prod: error-rate shop"]);
    assert!(!world.serve(STEPS + 2, Some((0, 0))));
}

#[test]
fn missing_samples_of_a_live_balancer_resolve_nothing() {
    let mut world = World::new();
    assert!(world.serve(3, Some((100, 100))));
    assert!(world.serve(2 * STEPS, None));
    let balancers = world.machine.state.roles.entry(Role::Lb).or_default();
    balancers.owners.insert(NodeId(3), Epoch(1));
    world.history().gaps = vec![Gap { node: "n3".into(), to_ms: u64::MAX, ..Gap::default() }];
    assert!(world.serve(STEPS, Some((100, 0))));
    world.set(3, NodeState::Down);
    assert!(!world.serve(2, Some((100, 0))));
}

#[test]
fn maintenance_mode_is_not_an_error() {
    let mut world = World::new();
    world.machine.state.apps.get_mut("shop").unwrap().maintenance = true;
    world.serve(10, Some((100, 100)));
    world.machine.state.apps.get_mut("shop").unwrap().maintenance = false;
    let at_ms = world.view.now_ms;
    world.history().markers =
        vec![Marker { at_ms, kind: "maintenance".into(), ..Marker::default() }];
    world.serve(1, Some((100, 100)));
    world.serve(10, Some((100, 0)));
    assert!(world.state().alerts.is_empty());
}

#[test]
fn abandoned_requests_count_as_failures_and_the_alert_names_the_overload() {
    let mut world = World::new();
    assert!(!world.serve(STEPS, Some((100, 0))));
    let mut values = vec![Some(0.0); STEPS];
    values[STEPS - 3..].fill(Some(6.0));
    let abandoned = Series { metric: "abandoned".to_owned(), values, ..Series::default() };
    world.history().series.push(abandoned);
    world.run(30);
    let summary = &world.firing()[0].summary;
    assert!(summary.starts_with("shop is overloaded: 180 of 300 requests failed"), "{summary}");
}
