use std::collections::BTreeSet;

use super::*;
use crate::samples::Random;

const START_MS: u64 = 1_800_000_000_000;

/// Calls `check` with lifetimes from an hour to five years.
fn for_validities(check: impl Fn(Period, &mut Random)) {
    for seed in 0..5000 {
        let random = &mut Random(seed);
        let max = random.pick(&[DAY_MS, 10 * DAY_MS, 90 * DAY_MS, 1825 * DAY_MS]);
        let end_ms = START_MS + random.between(60 * MINUTE_MS, max);
        check(Period { start_ms: START_MS, end_ms }, random);
    }
}

#[test]
fn renewal_leaves_between_a_third_and_just_over_half_of_the_lifetime() {
    for_validities(|validity, random| {
        let lifetime = validity.length_ms();
        let remaining = validity.end_ms - renewal_ms(validity, None, random.next());
        let min = if lifetime <= 10 * DAY_MS { lifetime / 2 } else { lifetime / 3 };
        assert!((min..=min + lifetime / 30).contains(&remaining), "{validity:?}");
    });
}

#[test]
fn renewal_follows_the_window_but_never_waits_for_the_expiry() {
    for_validities(|validity, random| {
        let mut time = || random.between(START_MS - DAY_MS, validity.end_ms + DAY_MS);
        let (window, seed) = (Period { start_ms: time(), end_ms: time() }, random.next());
        let at = renewal_ms(validity, Some(window), seed);
        let latest = validity.end_ms - validity.length_ms() / 10;
        if window.end_ms <= window.start_ms {
            assert_eq!(at, renewal_ms(validity, None, seed));
        } else {
            assert!(at <= latest && at < window.end_ms, "{validity:?} {window:?}");
            assert!(at >= window.start_ms.min(latest), "{validity:?} {window:?}");
        }
    });
}

#[test]
fn certificates_that_were_issued_together_are_renewed_apart() {
    let validity = Period { start_ms: START_MS, end_ms: START_MS + 90 * DAY_MS };
    let time = |number| renewal_ms(validity, None, seed(&format!("a{number}.org"), START_MS));
    let hours: BTreeSet<u64> = (0..1000).map(|number| time(number) / (60 * MINUTE_MS)).collect();
    assert!(hours.len() >= 70, "{} of 72 hours", hours.len());
}

#[test]
fn a_retry_never_precedes_retry_after() {
    for_validities(|validity, random| {
        let failed = FailedOrder {
            tries: random.between(0, 40) as u32,
            current: random.chance(50).then_some(validity),
            retry_after_ms: random.between(0, 7 * DAY_MS),
        };
        let delay = retry_delay_ms(failed, random.between(0, 2 * START_MS), random.next());
        assert!(delay >= failed.retry_after_ms.max(MINUTE_MS), "{failed:?}");
        assert!(delay <= failed.retry_after_ms.max(DAY_MS) + DAY_MS / 5, "{failed:?}");
    });
}

#[test]
fn a_failing_renewal_is_retried_often_before_the_expiry_but_within_rate_limits() {
    for_validities(|validity, random| {
        let (mut now, mut attempts) = (renewal_ms(validity, None, random.next()), Vec::new());
        while now < validity.end_ms {
            attempts.push(now);
            let tries = attempts.len() as u32;
            let failed = FailedOrder { tries, current: Some(validity), retry_after_ms: 0 };
            now += retry_delay_ms(failed, now, random.next());
        }
        assert!(validity.length_ms() < DAY_MS || attempts.len() >= 25, "{validity:?}");
        // A burst of five, refilled by one every twelve minutes.
        for (count, time) in attempts.iter().enumerate() {
            assert!((count as u64) < 5 + (time - attempts[0]) / (12 * MINUTE_MS), "{validity:?}");
        }
    });
}

#[test]
fn extreme_times_do_not_overflow() {
    let times = [0, 1, START_MS, u64::MAX];
    let periods = times.map(|start_ms| times.map(|end_ms| Period { start_ms, end_ms })).concat();
    for (validity, window) in periods.iter().flat_map(|a| periods.iter().map(move |b| (*a, *b))) {
        assert!(renewal_ms(validity, Some(window), u64::MAX) <= validity.end_ms);
        let failed =
            FailedOrder { tries: u32::MAX, current: Some(validity), retry_after_ms: window.end_ms };
        assert!(retry_delay_ms(failed, window.start_ms, 0) <= 9 * DAY_MS);
    }
}
