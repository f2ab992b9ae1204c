//! Held-back jobs, busy workers and very short jobs, through each kind of source.

use super::replay::{Source, rung};
use super::traces::{Generator, MAX_WORKERS, Trace};
use super::{Group, Processes, STEP_MS};
use crate::decisions::autoscale::{Depth, Load};
use crate::samples::Random;

const COUNT_RUNNING: [Source; 4] = [Source::Amqp, Source::Redis, Source::Sql, Source::SqlOldest];

fn count_at(changes: &[(f64, u32)], at_s: f64) -> u32 {
    changes.iter().rfind(|change| change.0 <= at_s).map_or(1, |change| change.1)
}

#[test]
fn a_step_against_a_rate_limit_or_a_lock_is_undone_within_a_minute_and_retried() {
    for (source, duration_s) in COUNT_RUNNING.into_iter().flat_map(|it| [(it, 0.01), (it, 1.0)]) {
        let trace = Trace { spacing_s: 1.0, ..Trace::new("", vec![(0.3, duration_s); 1_000]) };
        let changes = rung(&trace, source, 1).changes;
        let is_high = [30.0, 60.0, 600.0, 670.0, 730.0].map(|at_s| count_at(&changes, at_s) > 2);
        assert_eq!(is_high, [true, false, false, true, false], "{source:?}: {changes:?}");
    }
}

#[test]
fn workers_that_load_for_minutes_still_get_to_work() {
    let trace = Trace { load_s: 120.0, ..Trace::new("", vec![(0.3, 5.0); 5_000]) };
    for source in Source::ALL {
        let changes = rung(&trace, source, 1).changes;
        let counts = [300.0, 400.0, 500.0].map(|at_s| count_at(&changes, at_s));
        assert_eq!(counts, [MAX_WORKERS; 3], "{source:?}: {changes:?}");
    }
}

#[test]
fn scale_in_waits_for_a_long_job_even_among_short_ones() {
    for (seed, rate) in (0..12).zip([0.001, 0.3, 1.0].into_iter().cycle()) {
        let mut jobs = Generator(Random(seed)).stream(1_800.0, 1.0, |_| rate);
        jobs.extend([(0.0, 20.0); 12].into_iter().chain([(0.0, 1_500.0)]));
        let trace = Trace { end_s: 1_800.0, ..Trace::new("", jobs) };
        for source in [Source::Redis, Source::Sql] {
            let changes = rung(&trace, source, 1).changes;
            let first = changes.windows(2).find(|two| two[1].1 < two[0].1).unwrap()[1].0;
            assert!((1_500.0..1_560.0).contains(&first), "{source:?}, seed {seed}: {changes:?}");
        }
    }
}

#[test]
fn workers_are_added_when_short_jobs_turn_long() {
    for (seed, source) in (0..20).zip(Source::ALL.into_iter().cycle()) {
        let mut jobs = Generator(Random(seed)).stream(700.0, 0.2, |_| 4.0);
        jobs.iter_mut().filter(|job| job.0 > 600.0).for_each(|job| job.1 = 30.0);
        let changes = rung(&Trace { end_s: 0.0, ..Trace::new("", jobs) }, source, 1).changes;
        assert_eq!(count_at(&changes, 640.0), MAX_WORKERS, "{source:?}: {changes:?}");
    }
}

#[test]
fn a_trickle_of_very_short_jobs_keeps_its_worker_until_it_ends() {
    let jobs = Generator(Random(1)).stream(3_600.0, 0.002, |_| 0.1);
    let trace = Trace { end_s: 8_000.0, ..Trace::new("", jobs) };
    for source in COUNT_RUNNING {
        let changes = rung(&trace, source, 0).changes;
        let stops = changes.iter().filter(|(at_s, count)| *count == 0 && *at_s < 3_600.0).count();
        // A query reveals such jobs only when one waits.
        let allowed = usize::from(matches!(source, Source::Sql | Source::SqlOldest));
        assert!(stops <= allowed && count_at(&changes, 8_000.0) == 0, "{source:?}: {changes:?}");
    }
}

/// Runs workers that each take `rate` jobs a second, of which no sample shows any running.
fn poll(group: &mut Group, waiting: &mut f64, seconds: u64, rate: f64) {
    for _ in 0..seconds * 1_000 / STEP_MS {
        *waiting -= f64::from(group.wanted) * rate * STEP_MS as f64 / 1e3;
        let depth = Depth { waiting: *waiting as u64, running: Some(0), ..Depth::default() };
        let processes = Processes { serving: group.wanted, ..Processes::default() };
        group
            .step(processes, |at_ms| Load::Depth(Some(Depth { at_ms, oldest_ms: at_ms, ..depth })));
    }
}

#[test]
fn a_pause_is_explained_and_workers_that_poll_are_not_limited_after_it() {
    let (mut group, mut waiting) = (Group::new("0..6", Some(5_000), 500), 10_000.0);
    poll(&mut group, &mut waiting, 60, 0.0);
    assert_eq!((group.peak(), group.wanted), (6, 1));
    assert!(group.why().contains("a pause"), "{}", group.why());
    poll(&mut group, &mut waiting, 1_000, 0.5);
    assert!(10_000.0 - waiting > 0.95 * 3_000.0, "{waiting}: {:?}", group.changes);
}

#[test]
fn each_long_job_gets_a_worker_even_if_workers_take_jobs_before_they_are_healthy() {
    for (jobs, load_s) in (2..8).flat_map(|jobs| [(jobs, 0.1), (jobs, 3.0)]) {
        let trace = Trace { load_s, end_s: 0.0, ..Trace::new("", vec![(0.3, 600.0); jobs]) };
        for source in Source::ALL {
            let waits_s = rung(&trace, source, 1).waits_s;
            assert!(waits_s[jobs - 1] < 30.0, "{source:?}, load of {load_s} s: {waits_s:?}");
        }
    }
}

#[test]
fn a_worker_counts_as_busy_if_jobs_wait_in_the_first_sample() {
    let mut group = Group::new("1..6", Some(5_000), 500);
    for _ in 0..10_000 / STEP_MS {
        let processes = Processes { serving: group.wanted, ..Processes::default() };
        let depth = |at_ms| Depth { at_ms, waiting: 2, oldest_ms: at_ms, ..Depth::default() };
        group.step(processes, |at_ms| Load::Depth(Some(depth(at_ms))));
    }
    assert_eq!(group.wanted, 3);
}
