//! Seeded rollouts, with the load balancers' rule for splitting requests.

use rung_proto::trials::Trials;

use super::*;
use crate::decisions::rollout::{MAX_WATCH_MS, MIN_WATCH_MS, WARM_UP_MS};
use crate::samples::Random;

/// A page, a widget, a checkout, and a feed that only a bot requests.
const ROUTES: [&str; 4] = ["GET /", "GET /widget", "POST /checkout", "GET /feed"];
const FEED: usize = 3;
const BASELINE_MS: u64 = 20_000;
/// When a request that hangs is logged.
const HANG_MS: u64 = 4_250;

/// What a release does with a route.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Serves,
    /// So many requests of a thousand.
    Fails(u64),
    Hangs(u64),
    NotFound,
    Slow,
}

use Behavior::{Fails, Hangs, NotFound, Serves, Slow};

#[derive(PartialEq, Debug)]
enum End {
    /// After so many requests of the new release.
    RolledBack(u64),
    Warned,
    Passed,
}

/// Rates are in parts per thousand.
struct Scenario {
    gap_ms: u64,
    instances: u64,
    nodes: u64,
    /// The percentages of the requests that go to the widget, the checkout and the feed.
    mix: [u64; 3],
    /// The old release before the deploy and after it, and the new one.
    before: [Behavior; 4],
    old: [Behavior; 4],
    new: [Behavior; 4],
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
            mix: [0; 3],
            before: [Serves; 4],
            old: [Serves; 4],
            new: [Serves; 4],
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
        let mut before = [Serves; 4];
        before[FEED] = random.pick(&[Serves, Fails(1_000), Hangs(1_000), NotFound]);
        let mut new = before;
        // The release turns the hangs of an outage into quick errors.
        if random.chance(20) {
            let rate = random.pick(&[300, 1_000]);
            (before[0], new[0]) = (Hangs(rate), Fails(rate));
        }
        Self {
            mix: random.pick(&[[0, 0, 0], [30, 10, 10], [10, 2, 1]]),
            before,
            // Its migration may have broken the old release.
            old: if random.chance(20) { [Fails(1_000); 4] } else { before },
            new,
            background: random.pick(&[0, 5, 20, 100]),
            bursts: (0..random.between(0, 3)).map(|_| period(random)).collect(),
            cold_ms: random.chance(40).then(|| random.between(0, 2_500)),
            sick: random.pick(&[0, 0, 200, 500, 1_000]),
            has_moved: quiet.nodes > 1 && random.chance(50),
            retries: if random.chance(40) { period(random) } else { (0, 0, 0) },
            ..quiet
        }
    }

    /// A busy site whose new release differs in the given routes.
    fn bad(random: &mut Random, changes: &[(usize, Behavior)]) -> Self {
        let mut scenario = Self { gap_ms: 50, mix: [30, 10, 0], ..Self::quiet(random) };
        changes.iter().for_each(|(route, behavior)| scenario.new[*route] = *behavior);
        scenario
    }

    fn route(&self, random: &mut Random) -> usize {
        let roll = random.between(0, 99);
        (1..=3).find(|last| roll < self.mix[..*last].iter().sum()).unwrap_or(0)
    }

    /// `now` counts from the deploy. Returns the outcome and the time until it is logged.
    fn respond(
        &self,
        behavior: Behavior,
        node: u64,
        now: Option<u64>,
        random: &mut Random,
    ) -> (Outcome, u64) {
        let mut hits = |rate: u64| random.between(0, 999) < rate;
        let is_during =
            |start: &u64, end: &u64| now.is_some_and(|now| (*start..*end).contains(&now));
        let mut periods = self.bursts.iter().chain([&self.retries]);
        let is_unlucky = hits(self.background)
            || (node == 0 && now.is_some() && hits(self.sick))
            || periods.any(|(start, end, rate)| is_during(start, end) && hits(*rate));
        match behavior {
            _ if is_unlucky => (Outcome::ServerError, 0),
            Fails(rate) if hits(rate) => (Outcome::ServerError, 0),
            Hangs(rate) if hits(rate) => (Outcome::Overdue, HANG_MS),
            NotFound => (Outcome::ClientError, 0),
            Slow => (Outcome::Served, 1_000),
            _ => (Outcome::Served, 0),
        }
    }

    fn run(&self, random: &mut Random, max_ms: u64, poll_ms: u64) -> End {
        let (mut balancers, mut used) = (<[Trials; 2]>::default(), BTreeSet::new());
        // Requests by the time at which they are logged, and those that have been.
        let (mut open, mut samples) = (BTreeMap::new(), Vec::<(u64, Sample)>::new());
        let (mut now, mut polled) = (0, BASELINE_MS);
        for number in 0.. {
            now += random.between(0, 2 * self.gap_ms);
            let (since, route) = (now.checked_sub(BASELINE_MS), self.route(random));
            let (balancer, instance) =
                (random.between(0, 1) as usize, random.between(0, self.instances - 1));
            let arm = since.map(|_| match balancers[balancer].splits(2, route as u32, now) {
                false => Arm::New,
                true => random.pick(&[Arm::ComparedNew, Arm::ComparedOld]),
            });
            let is_old = arm == Some(Arm::ComparedOld);
            let node = (instance % self.nodes).max(u64::from(is_old && self.has_moved));
            let behavior = match arm {
                None => self.before[route],
                Some(Arm::ComparedOld) => self.old[route],
                Some(_) => {
                    let is_first = used.insert(instance);
                    let is_cold = self.cold_ms.is_some_and(|until| is_first || since < Some(until));
                    if is_cold { Fails(1_000) } else { self.new[route] }
                }
            };
            let (outcome, took_ms) = self.respond(behavior, node, since, random);
            let (route_name, is_warming_up) = (ROUTES[route].to_owned(), since < Some(WARM_UP_MS));
            let service_us = (took_ms + 50) * 1_000;
            let sample = Sample {
                route: route_name,
                outcome,
                arm,
                instance,
                node,
                is_warming_up,
                age_ms: 0,
                service_us,
            };
            open.insert((now + took_ms, number), (now, balancer, route as u32, sample));
            while let Some(entry) = open.first_entry().filter(|entry| entry.key().0 <= now) {
                let (arrived, balancer, route, sample) = entry.remove();
                match (sample.arm, sample.outcome.is_failure()) {
                    (Some(arm), has_failed) => {
                        balancers[balancer].record(route, arm, has_failed, now)
                    }
                    (None, true) => balancers[balancer].record_failure(route, now),
                    (None, false) => {}
                }
                samples.push((arrived, sample));
            }
            if now >= polled + poll_ms {
                polled = now;
                samples.iter_mut().for_each(|(arrived, sample)| sample.age_ms = now - *arrived);
                let comparison =
                    Comparison::of(samples.iter().map(|it| &it.1), self.nodes as usize);
                if let Some(end) = Self::judge(&comparison, now - BASELINE_MS, max_ms) {
                    return end;
                }
            }
        }
        unreachable!("the watch has a deadline")
    }

    fn judge(comparison: &Comparison, watched_ms: u64, max_ms: u64) -> Option<End> {
        match comparison.decision(watched_ms >= MIN_WATCH_MS, watched_ms >= max_ms)? {
            Decision::RollBack => Some(End::RolledBack(comparison.total.requests)),
            Decision::Warn => Some(End::Warned),
            Decision::Pass => Some(End::Passed),
        }
    }
}

fn runs() -> u64 {
    if std::env::var_os("RUNG_TEST_LONG").is_some() { 20_000 } else { 1_000 }
}

#[test]
fn at_most_one_of_a_thousand_good_releases_is_rolled_back() {
    let is_rolled_back = |seed: &u64| {
        let random = &mut Random(*seed);
        matches!(Scenario::troubled(random).run(random, MAX_WATCH_MS, 500), End::RolledBack(_))
    };
    let seeds = Vec::from_iter((0..runs()).filter(is_rolled_back));
    println!("{} of {} good releases were rolled back", seeds.len(), runs());
    assert!(seeds.len() as u64 * 1_000 <= runs(), "{seeds:?}");
}

#[test]
fn a_release_that_fails_half_of_its_requests_is_stopped_within_fifty() {
    let is_stopped = |seed: &u64| {
        let random = &mut Random(*seed);
        let scenario = Scenario { new: [Fails(500); 4], ..Scenario::quiet(random) };
        matches!(scenario.run(random, scenario.gap_ms * 400, 0), End::RolledBack(..=50))
    };
    let stopped = (0..runs()).filter(is_stopped).count() as u64;
    println!("{stopped} of {} bad releases were stopped within 50 requests", runs());
    assert!(stopped * 100 >= runs() * 99, "{stopped}");
}

#[test]
fn a_release_that_fails_every_request_is_stopped_after_the_warm_up() {
    for seed in 0..100 {
        let random = &mut Random(seed);
        let scenario = Scenario { new: [Fails(1_000); 4], gap_ms: 100, ..Scenario::quiet(random) };
        assert!(matches!(scenario.run(random, 10_000, 500), End::RolledBack(_)), "seed {seed}");
    }
}

#[test]
fn hangs_and_a_failing_route_are_rolled_back_and_other_regressions_are_reported() {
    let everywhere = |behavior| [0, 1, 2].map(|route| (route, behavior));
    for seed in 0..20 {
        let end = |changes: &[_]| {
            let random = &mut Random(seed);
            Scenario::bad(random, changes).run(random, MAX_WATCH_MS, 500)
        };
        assert!(matches!(end(&everywhere(Hangs(1_000))), End::RolledBack(_)), "seed {seed}");
        assert!(matches!(end(&[(2, Fails(1_000))]), End::RolledBack(_)), "seed {seed}");
        assert_eq!(
            [end(&everywhere(NotFound)), end(&everywhere(Slow))],
            [End::Warned, End::Warned]
        );
    }
}

#[test]
fn a_release_stays_if_its_migration_has_broken_another_route_of_the_old_one() {
    for seed in 0..100 {
        let random = &mut Random(seed);
        let mut scenario = Scenario::bad(random, &[(1, Fails(1_000))]);
        scenario.old[2] = Fails(1_000);
        assert_eq!(scenario.run(random, MAX_WATCH_MS, 500), End::Warned, "seed {seed}");
    }
}

#[test]
fn the_watch_continues_while_a_rare_route_has_only_failed() {
    let sample = |route: &str, outcome| Sample {
        route: route.to_owned(),
        outcome,
        arm: Some(Arm::New),
        instance: 1,
        node: 1,
        is_warming_up: false,
        age_ms: 0,
        service_us: 1,
    };
    let mut samples = vec![sample("GET /", Outcome::Served); 200];
    samples.push(sample("POST /checkout", Outcome::ServerError));
    assert_eq!(Comparison::of(samples.iter(), 1).decision(true, false), None);
    samples.push(sample("POST /checkout", Outcome::Served));
    assert_eq!(Comparison::of(samples.iter(), 1).decision(true, false), Some(Decision::Pass));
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
