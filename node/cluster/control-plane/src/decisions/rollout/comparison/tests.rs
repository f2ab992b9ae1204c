//! Seeded rollouts, with the load balancers' rule for splitting requests.

use rung_proto::api::COMPARED_REQUESTS;

use super::*;
use crate::decisions::rollout::{MAX_WATCH_MS, WARM_UP_MS};
use crate::samples::Random;

/// Rates are in parts per thousand.
struct Scenario {
    gap_ms: u64,
    instances: u64,
    nodes: u64,
    /// Errors of the new release alone.
    bug: u64,
    /// Errors of both releases: always, and in periods with a start, an end and a rate.
    background: u64,
    bursts: Vec<(u64, u64, u64)>,
    /// New instances fail all requests until then, and their first one in any case.
    cold_ms: Option<u64>,
    /// Errors on node 0.
    sick: u64,
    /// Whether only the new release runs on node 0.
    has_moved: bool,
    /// One client sends this share of the requests in a period, all for a broken URL.
    retries: (u64, u64, u64),
}

impl Scenario {
    fn quiet(random: &mut Random) -> Self {
        let instances = random.between(1, 6);
        Self {
            gap_ms: random.pick(&[20, 50, 200, 1_000]),
            instances,
            nodes: instances.min(random.between(2, 3)),
            bug: 0,
            background: random.pick(&[0, 0, 1, 5, 10]),
            bursts: Vec::new(),
            cold_ms: None,
            sick: 0,
            has_moved: instances > 1 && random.chance(10),
            retries: (0, 0, 0),
        }
    }

    fn troubled(random: &mut Random) -> Self {
        let period = |random: &mut Random| {
            let start = random.between(0, 6_000);
            (start, start + random.between(100, 10_000), random.pick(&[100, 300, 700, 1_000]))
        };
        let quiet = Self::quiet(random);
        Self {
            background: random.pick(&[0, 5, 20, 100]),
            bursts: (0..random.between(0, 3)).map(|_| period(random)).collect(),
            cold_ms: random.chance(40).then(|| random.between(0, 2_500)),
            sick: random.pick(&[0, 0, 200, 500, 1_000]),
            has_moved: quiet.nodes > 1 && random.chance(50),
            retries: if random.chance(40) { period(random) } else { (0, 0, 0) },
            ..quiet
        }
    }

    /// Returns the number of requests that the new release got, if it is rolled back.
    fn run(&self, random: &mut Random, max_ms: u64, poll_ms: u64) -> Option<u64> {
        let (mut samples, mut used) = (Vec::new(), BTreeSet::new());
        let (mut now, mut polled, mut to_compare) = (0, 0, [0; 2]);
        while now < max_ms {
            now += random.between(0, 2 * self.gap_ms);
            let balancer = &mut to_compare[random.between(0, 1) as usize];
            let is_compared = *balancer > 0;
            *balancer -= u32::from(is_compared);
            let is_old = is_compared && random.chance(50);
            let instance = random.between(0, self.instances - 1);
            let node = instance % self.nodes;
            let node = if is_old && self.has_moved { node.max(1) } else { node };
            let mut hits = |rate: u64| random.between(0, 999) < rate;
            let mut periods = self.bursts.iter().chain([&self.retries]);
            let mut has_failed = hits(self.background)
                || (node == 0 && hits(self.sick))
                || periods.any(|(start, end, rate)| (*start..*end).contains(&now) && hits(*rate));
            if is_old {
                samples.push(Sample::Old { node, has_failed });
            } else {
                let is_first = used.insert(instance);
                has_failed |=
                    hits(self.bug) || self.cold_ms.is_some_and(|until| is_first || now < until);
                if has_failed {
                    *balancer = COMPARED_REQUESTS;
                }
                let is_warming_up = now < WARM_UP_MS;
                samples.push(Sample::New {
                    instance,
                    node,
                    has_failed,
                    is_compared,
                    is_warming_up,
                });
            }
            if now >= polled + poll_ms {
                polled = now;
                let comparison = Comparison::of(samples.iter().copied(), self.nodes as usize);
                if comparison.is_worse {
                    return Some(comparison.total.requests);
                }
                if now >= WARM_UP_MS && comparison.is_clean() {
                    return None;
                }
            }
        }
        None
    }
}

fn runs() -> u64 {
    if std::env::var_os("RUNG_TEST_LONG").is_some() { 20_000 } else { 2_000 }
}

#[test]
fn at_most_one_of_a_thousand_good_releases_is_rolled_back() {
    let is_rolled_back = |seed: &u64| {
        let random = &mut Random(*seed);
        Scenario::troubled(random).run(random, MAX_WATCH_MS, 500).is_some()
    };
    let seeds = Vec::from_iter((0..runs()).filter(is_rolled_back));
    println!("{} of {} good releases were rolled back", seeds.len(), runs());
    assert!(seeds.len() as u64 * 1_000 <= runs(), "{seeds:?}");
}

#[test]
fn a_release_that_fails_half_of_its_requests_is_stopped_within_fifty() {
    let is_stopped = |seed: &u64| {
        let random = &mut Random(*seed);
        let scenario = Scenario { bug: 500, ..Scenario::quiet(random) };
        scenario.run(random, scenario.gap_ms * 400, 0).is_some_and(|requests| requests <= 50)
    };
    let stopped = (0..runs()).filter(is_stopped).count() as u64;
    println!("{stopped} of {} bad releases were stopped within 50 requests", runs());
    assert!(stopped * 100 >= runs() * 99, "{stopped}");
}

#[test]
fn a_release_that_fails_every_request_is_stopped_after_the_warm_up() {
    for seed in 0..100 {
        let random = &mut Random(seed);
        let scenario = Scenario { bug: 1_000, gap_ms: 100, ..Scenario::quiet(random) };
        assert!(scenario.run(random, 10_000, 500).is_some(), "seed {seed}");
    }
}

#[test]
fn p_values_are_those_of_the_hypergeometric_distribution() {
    let p =
        |a, n, b, m| p_value(Counts { errors: a, requests: n }, Counts { errors: b, requests: m });
    // Fisher's tea tasting experiment.
    assert!((p(4, 4, 0, 4) - 1.0 / 70.0).abs() < 1e-12);
    assert!((p(3, 4, 1, 4) - 17.0 / 70.0).abs() < 1e-12);
    assert!((p(0, 0, 0, 0) - 1.0).abs() < 1e-12);
    assert!((p(0, 2_000, 2_000, 2_000) - 1.0).abs() < 1e-6);
}
