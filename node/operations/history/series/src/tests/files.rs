use std::fs;

use proptest::prelude::*;

use super::*;
use crate::frame::Merge;
use crate::tier::HOUR_MS;
use crate::{Frame, Header, Tier, key};

/// A replica with the frames of n1, whose step `n` has `n` requests per second.
fn recorded(steps: u64) -> Replica {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    (1..=steps).for_each(|step| replica.record(&mut n1, &http(1, 5 * step * (step + 1), 0), step));
    replica
}

fn rates(steps: u32) -> Vec<Option<f64>> {
    (1..=steps).map(|step| Some(f64::from(step))).collect()
}

/// A frame with one request for each millisecond that it covers.
fn frame(tier: Tier, node: u64, start_ms: u64, covered_ms: u32) -> Vec<u8> {
    let header = Header { tier, origin: NodeId(node), start_ms, covered_ms };
    let mut frame = Frame::new(header, &name(node));
    frame.add(&key::new("http", [("app", "shop")]), Merge::Add, &[f64::from(covered_ms)]);
    frame.encode()
}

fn total(replica: &mut Replica, step: u64) -> Option<f64> {
    replica.query(&query(&["request_count"], &[]), step).series.first()?.overall
}

#[test]
fn a_full_disk_keeps_recent_frames_in_memory_until_it_recovers() {
    let (mut replica, mut n1) = (Replica::of(&[1]), sampler(1, 0));
    // A file in place of the directory makes every write fail, also for root.
    fs::write(replica.path(), "").unwrap();
    (1..=2).for_each(|step| replica.record(&mut n1, &http(1, 10 * step, 0), step));
    assert!(replica.store.write_error().is_some());
    assert_eq!(replica.values("requests", 2), [Some(1.0); 2]);
    fs::remove_file(replica.path()).unwrap();
    replica.store.maintain(at(2), true);
    assert!(replica.store.write_error().is_none());
    replica.reopen();
    assert_eq!(replica.values("requests", 2), [Some(1.0); 2]);
}

#[test]
fn a_directory_that_is_deleted_while_in_use_is_refilled_from_a_peer() {
    let (mut replica, mut peer) = (recorded(4), recorded(5));
    fs::remove_dir_all(replica.path()).unwrap();
    replica.pull(&mut peer, 5);
    replica.reopen();
    assert_eq!(replica.values("requests", 5), rates(5));
}

#[test]
fn old_files_expire_but_a_wrong_clock_erases_nothing() {
    let mut replica = recorded(12);
    let expected = total(&mut replica, 12);
    for wrong_ms in [0, at(0) + 1000 * DAY_MS] {
        replica.store.maintain(wrong_ms, false);
    }
    assert_eq!(total(&mut replica, 12), expected);
    for (age_ms, files) in [(HOUR_MS, 3), (2 * HOUR_MS, 2), (30 * DAY_MS, 1), (33 * DAY_MS, 0)] {
        replica.store.maintain(at(0) + age_ms, true);
        assert_eq!(replica.files().len(), files);
        assert_eq!(total(&mut replica, age_ms / SAMPLE_MS), expected.filter(|_| files > 0));
    }
}

#[test]
fn the_number_and_size_of_files_are_bounded_and_evicted_ones_are_not_pulled_again() {
    let (mut replica, mut peer) = (Replica::of(&[1]), Replica::of(&[1]));
    let last_step = 60 * DAY_MS / SAMPLE_MS;
    for start_ms in (0..60).map(|day| at(0) + day * DAY_MS) {
        let frame = frame(Tier::Month, 1, start_ms, 1);
        assert_eq!(peer.store.insert(&frame, start_ms), Ok(false), "it lies in the future");
        assert_eq!(peer.store.insert(&frame, start_ms + HOUR_MS), Ok(true));
        peer.store.maintain(start_ms + HOUR_MS, false);
    }
    assert_eq!(peer.files().len(), 34);
    replica.store = Store::open(&replica.path(), 10 * peer.store.bytes() / 34);
    assert_eq!(replica.pull(&mut peer, last_step), 32);
    replica.store.maintain(at(last_step), true);
    assert_eq!(replica.files().len(), 10);
    assert_eq!(replica.pull(&mut peer, last_step), 0);
    assert_eq!(total(&mut replica, last_step), Some(10.0));
}

proptest! {
    #![proptest_config(cases(32))]

    #[test]
    fn damage_loses_only_the_damaged_frames_and_a_peer_restores_them(
        position in any::<prop::sample::Index>(),
        is_torn in any::<bool>(),
        restarts in any::<bool>(),
    ) {
        let (mut replica, mut peer) = (recorded(8), recorded(8));
        let path = replica.files().remove(0);
        let mut content = fs::read(&path).unwrap();
        let position = position.index(content.len());
        if is_torn { content.truncate(position) } else { content[position] ^= 0x40 }
        fs::write(&path, content).unwrap();
        if restarts {
            replica.reopen();
        }
        let history = replica.query(&query(&["requests"], &[]), 8);
        let values = history.series.first().map_or(vec![None; 8], |it| it.values.clone());
        prop_assert!(values.iter().zip(rates(8)).all(|(it, rate)| it.is_none() || *it == rate));
        let lost = values.iter().filter(|value| value.is_none()).count() as u64;
        prop_assert!(lost == 1 || (is_torn && lost > 1));
        prop_assert_eq!(history.gaps[0].missing_ms, lost * SAMPLE_MS);
        replica.pull(&mut peer, 8);
        replica.reopen();
        prop_assert_eq!(replica.values("requests", 8), rates(8));
    }

    /// Each frame reaches some replicas, which downsample what they have at arbitrary times.
    #[test]
    fn replicas_converge_and_every_resolution_has_the_exact_total(
        frames in prop::collection::btree_map(
            (0..200_u64, 1..3_u64),
            (1..=10_000_u32, 1..8_usize, any::<bool>()),
            1..40,
        ),
    ) {
        let mut replicas = [(); 3].map(|()| Replica::of(&[1, 2]));
        for ((step, node), (covered_ms, receivers, maintains)) in &frames {
            for (_, it) in replicas.iter_mut().enumerate().filter(|(n, _)| receivers >> n & 1 == 1) {
                it.store.insert(&frame(Tier::Hour, *node, at(*step), *covered_ms), at(*step)).unwrap();
                if *maintains {
                    it.store.maintain(at(*step), true);
                }
            }
        }
        let [a, b, c] = &mut replicas;
        for round in 0..3 {
            let requests = a.pull(b, 210) + b.pull(c, 210) + c.pull(a, 210);
            prop_assert!(round < 2 || requests == 0);
            [&mut *a, &mut *b, &mut *c].into_iter().for_each(|it| it.store.maintain(at(210), true));
        }
        let expected = frames.values().map(|(covered_ms, ..)| f64::from(*covered_ms)).sum();
        for replica in &mut replicas {
            for step in [210, 1_000, 20_000] {
                prop_assert_eq!(total(replica, step), Some(expected));
                replica.store.maintain(at(step), true);
                prop_assert_eq!(total(replica, step), Some(expected));
            }
        }
    }
}
