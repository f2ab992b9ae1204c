use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

pub fn base(generation: u64, sequence: u64, ms: u64) -> String {
    format!("{}/base-{generation:06}-{sequence:020}-{ms:014}.rung", generation_folder(generation))
}

pub fn entries(generation: u64, (after, last): (u64, u64), (from, to): (u64, u64)) -> String {
    let folder = generation_folder(generation);
    format!("{folder}/entries-{generation:06}-{after}-{last}-{from}-{to}.rung{COMPRESSED}")
}

pub fn marker(generation: u64, sequence: u64, ms: u64) -> String {
    format!("{}/{}", generation_folder(generation), marker_name(sequence, ms))
}

pub fn index(names: impl IntoIterator<Item = String>) -> ShardIndex {
    names.into_iter().map(|name| (name, 1)).collect()
}

fn names(chain: &Chain<'_>) -> Vec<String> {
    [chain.base].iter().chain(&chain.entries).map(|file| file.name.clone()).collect()
}

#[test]
fn a_point_needs_the_newest_base_before_it_and_the_entries_up_to_it() {
    let files = [
        base(1, 0, 100),
        entries(1, (0, 5), (110, 150)),
        base(1, 5, 150),
        entries(1, (5, 8), (200, 230)),
        entries(1, (8, 9), (300, 300)),
        marker(1, 9, 500),
        "generation-1/notes.txt".to_owned(),
    ];
    let shard = index(files.clone());
    assert_eq!(shard.plan(99), Err(Unrestorable::TooEarly));
    assert_eq!(names(&shard.plan(120).unwrap()), files[..2]);
    assert_eq!(names(&shard.plan(250).unwrap()), files[2..4]);
    assert_eq!(names(&shard.plan(u64::MAX).unwrap()), files[2..5]);
    assert_eq!(shard.ranges(), std::slice::from_ref(&(100..=500)));
    let expired: Vec<_> = shard.expired(160).iter().map(|file| file.name.clone()).collect();
    assert_eq!(expired, files[..2]);
    assert!(shard.expired(149).is_empty());
}

#[test]
fn a_forced_recovery_ends_a_range_even_if_sequence_numbers_repeat() {
    let shard = index([
        base(1, 0, 100),
        entries(1, (0, 9), (110, 200)),
        marker(1, 9, 250),
        base(2, 4, 400),
        entries(2, (4, 6), (410, 420)),
        marker(2, 6, 500),
    ]);
    assert_eq!(shard.ranges(), [100..=250, 400..=500]);
    assert_eq!(shard.plan(300), Err(Unrestorable::Gap));
    assert_eq!(shard.plan(u64::MAX).unwrap().last, 6);
    assert_eq!(shard.expired(450).len(), 3);
}

#[test]
fn entries_that_await_their_base_are_not_an_error() {
    let shard = index([base(1, 0, 100), marker(1, 0, 150), entries(1, (50, 60), (300, 310))]);
    assert_eq!(shard.plan(u64::MAX).unwrap().end_ms, 150);
}

#[test]
fn a_removed_shard_expires_entirely() {
    let shard = index([base(1, 0, 100), marker(1, 0, 150), REMOVED.to_owned()]);
    assert!(shard.expired(150).is_empty());
    assert_eq!(shard.expired(151).len(), 2);
}

#[test]
fn a_base_is_due_by_weight_or_age_but_never_without_changes() {
    const DAY: u64 = 86_400_000;
    let due = |base_bytes, weight, days| is_base_due(base_bytes, 0, weight, 30 * DAY, days * DAY);
    assert!(!due(1 << 30, 1 << 29, 6) && due(1 << 30, 1 << 30, 0));
    assert!(!due(4096, 1 << 20, 0) && due(4096, MIN_BASE_BYTES, 0));
    assert!(due(1 << 30, 1, 7) && !due(1 << 30, 0, 700));
    assert!(is_base_due(1 << 30, 0, 1, DAY, DAY), "a short retention needs frequent bases");
}

/// Commit `n` is made at time `10 * n`. Returns the files and the last sequence number.
fn random_history(random: &mut StdRng, overlaps: bool) -> (Vec<String>, u64) {
    let (mut files, mut last) = (vec![base(1, 0, 0)], 0);
    for _ in 0..random.random_range(1..30) {
        let back = if overlaps { random.random_range(0..4) } else { 0 };
        let after = last - back.min(last);
        last += random.random_range(1..6);
        files.push(entries(1, (after, last), (10 * (after + 1), 10 * last)));
        if random.random_bool(0.2) {
            let at = random.random_range(after..=last);
            files.push(base(1, at, 10 * at));
        } else if overlaps && random.random_bool(0.1) {
            // The log was purged.
            files.push(marker(1, last, 10 * last + 5));
            last += 10;
            files.push(base(1, last, 10 * last));
        }
    }
    files.push(marker(1, last, 10 * last + 5));
    files.sort();
    files.dedup();
    (files, last)
}

fn assert_restores(chain: &Chain<'_>, at_ms: u64) {
    assert!(chain.base.last <= at_ms / 10 && at_ms / 10 <= chain.last, "{at_ms}: {chain:?}");
    let mut reached = chain.base.last;
    for file in &chain.entries {
        assert!(file.after <= reached && reached < file.last && file.first_ms <= at_ms);
        reached = file.last;
    }
}

#[test]
fn every_time_in_a_range_is_restored_exactly_and_survives_retention() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let (files, last) = random_history(&mut random, true);
        let (shard, cutoff) = (index(files.clone()), random.random_range(0..=10 * last + 50));
        let (ranges, expired) = (shard.ranges(), shard.expired(cutoff));
        let kept =
            index(files.into_iter().filter(|it| expired.iter().all(|file| file.name != *it)));
        assert_eq!(kept.plan(u64::MAX), shard.plan(u64::MAX), "seed {seed}");
        for at_ms in 0..=10 * last + 5 {
            let plan = shard.plan(at_ms);
            assert_eq!(plan.is_ok(), ranges.iter().any(|it| it.contains(&at_ms)), "seed {seed}");
            plan.iter().for_each(|chain| assert_restores(chain, at_ms));
            if at_ms >= cutoff {
                assert_eq!(kept.plan(at_ms).map(|it| names(&it)), plan.map(|it| names(&it)));
            }
        }
    }
}

#[test]
fn a_deleted_file_never_yields_an_older_state() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut files, last) = random_history(&mut random, false);
        let deleted = files.remove(random.random_range(0..files.len()));
        let shard = index(files);
        for at_ms in (0..=10 * last).chain([u64::MAX]) {
            if let Ok(chain) = shard.plan(at_ms) {
                assert_restores(&chain, at_ms.min(10 * last));
            }
        }
        assert!(shard.plan(u64::MAX).is_ok() || !deleted.contains("complete"), "seed {seed}");
    }
}
