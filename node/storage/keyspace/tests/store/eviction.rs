//! Which keys go when memory is short.

use rung_cache::{Config, Expiry, Key, Policy, Store};

const NOW: u64 = 1_800_000_000_000;
const LIMIT: usize = 4 << 20;

/// How many of these keys are still there.
fn there(store: &mut Store, keys: std::ops::Range<u32>) -> usize {
    keys.filter(|number| store.peek(Key::new(0, &number.to_be_bytes())).is_some()).count()
}

/// Writes 20,000 keys, asks for the second quarter of them often and for the first one once,
/// later, and writes as many others.
fn after_pressure(policy: Policy) -> [usize; 4] {
    let mut store = Store::new(Config { limit: LIMIT, policy, seed: 7 }, NOW);
    let mut now = NOW;
    let mut at_next = |store: &mut Store| {
        now += 1;
        store.set_time(now);
    };
    for number in 0..20_000_u32 {
        at_next(&mut store);
        store.set(Key::new(0, &number.to_be_bytes()), &[b'x'; 128], Expiry::Never);
    }
    for _ in 0..50 {
        for number in 5_000..10_000_u32 {
            store.get(Key::new(0, &number.to_be_bytes()));
        }
    }
    for _ in 0..1_000 {
        at_next(&mut store);
    }
    for number in 0..5_000_u32 {
        at_next(&mut store);
        store.get(Key::new(0, &number.to_be_bytes()));
    }
    for number in 100_000..120_000_u32 {
        at_next(&mut store);
        store.set(Key::new(0, &number.to_be_bytes()), &[b'x'; 128], Expiry::Never);
    }
    assert!(store.memory() <= LIMIT);
    [0..5_000, 5_000..10_000, 10_000..15_000, 15_000..20_000].map(|keys| there(&mut store, keys))
}

#[test]
fn each_policy_has_its_own_victims() {
    let [once, often, old, new] = after_pressure(Policy::Lru);
    assert!(once > 2_000 && often + old + new < 500, "lru: {once} {often} {old} {new}");
    let [once, often, old, new] = after_pressure(Policy::Lfu);
    assert!(often > 4_900 && old + new < 3_000, "lfu: {once} {often} {old} {new}");
    let [once, often, old, new] = after_pressure(Policy::Fifo);
    assert!(once + often + old < 500 && new > 2_000, "fifo: {once} {often} {old} {new}");
    let [once, often, old, new] = after_pressure(Policy::Default);
    assert!(often > 4_900 && old + new < 500, "default: {once} {often} {old} {new}");
}

#[test]
fn a_new_large_value_pushes_out_no_more_than_it_needs() {
    for policy in [Policy::Default, Policy::Lru, Policy::Lfu, Policy::Fifo] {
        let mut store = Store::new(Config { limit: 8 * LIMIT, policy, seed: 7 }, NOW);
        let text = vec![b'x'; 50_000];
        for number in 0..10_000_u32 {
            store.set_time(NOW + u64::from(number) * 10);
            store.set(Key::new(0, &number.to_be_bytes()), &text, Expiry::Never);
            let (memory, limit) = (store.memory(), 8 * LIMIT);
            assert!(memory <= limit, "{policy:?}");
            assert!(number < 1_000 || memory > limit / 10 * 9, "{policy:?} {number} {memory}");
        }
    }
}

#[test]
fn heap_fragmentation_does_not_make_a_store_refuse_writes() {
    for policy in [Policy::VolatileLru, Policy::NoEviction] {
        let mut store = Store::new(Config { limit: LIMIT, policy, seed: 7 }, NOW);
        for number in 0..LIMIT * 9 / 10 / 2000 {
            store.set(Key::new(0, &number.to_be_bytes()), &[b'x'; 2000], Expiry::Never);
        }
        assert!(!store.stays_full(), "{policy:?}");
        store.set_holes(LIMIT, LIMIT);
        assert!(!store.stays_full(), "{policy:?} with fragmentation");
    }
}

/// A trace in which some keys are asked for far more often than others.
struct Zipf {
    sums: Vec<f64>,
    random: u64,
}

impl Zipf {
    fn new(keys: usize) -> Self {
        let mut sum = 0.0;
        let sums = (1..=keys)
            .map(|rank| {
                sum += 1.0 / rank as f64;
                sum
            })
            .collect();
        Self { sums, random: 99 }
    }

    fn next(&mut self) -> u32 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let part = (self.random >> 11) as f64 / (1_u64 << 53) as f64;
        let wanted = part * self.sums.last().unwrap();
        self.sums.partition_point(|sum| *sum < wanted) as u32
    }
}

/// The part of requests that were hits, in percent, when every miss is filled.
fn hit_ratio(policy: Policy, with_scans: bool) -> f64 {
    let mut store = Store::new(Config { limit: 2 << 20, policy, seed: 7 }, NOW);
    let mut trace = Zipf::new(500_000);
    let (mut hits, mut asked, mut scanned) = (0_u32, 0_u32, 1_000_000_u32);
    for round in 0..300_000_u64 {
        store.set_time(NOW + round);
        if with_scans && round % 50_000 > 40_000 {
            scanned += 1;
            store.set(Key::new(0, &scanned.to_be_bytes()), &[b'x'; 100], Expiry::Never);
        }
        let name = trace.next().to_be_bytes();
        let is_hit = store.get(Key::new(0, &name)).is_some();
        if round > 150_000 {
            asked += 1;
            hits += u32::from(is_hit);
        }
        if !is_hit {
            store.set(Key::new(0, &name), &[b'x'; 100], Expiry::Never);
        }
    }
    f64::from(hits) * 100.0 / f64::from(asked)
}

#[test]
fn the_default_hits_more_than_the_others_on_a_skewed_trace() {
    for with_scans in [false, true] {
        let [default, lru, lfu, fifo] = [Policy::Default, Policy::Lru, Policy::Lfu, Policy::Fifo]
            .map(|policy| hit_ratio(policy, with_scans));
        println!(
            "scans {with_scans}: s3-fifo {default:.1} lru {lru:.1} lfu {lfu:.1} fifo {fifo:.1}"
        );
        assert!(default > lru + 2.0 && lru > fifo + 1.0, "{default} {lru} {lfu} {fifo}");
    }
}

#[test]
fn the_capacity_for_keys_without_a_ttl_does_not_depend_on_earlier_evictions() {
    const LIMIT: usize = 1 << 20;
    const VALUE: [u8; 2_000] = [b'x'; 2_000];
    for seed in 0..20 {
        let mut store = Store::new(Config { limit: LIMIT, policy: Policy::VolatileLru, seed }, NOW);
        for number in 0..1_500_u32 {
            store.set_time(NOW + u64::from(number));
            store.set(Key::new(1, &number.to_be_bytes()), &VALUE, Expiry::At(2 * NOW));
        }
        let mut keys = 0_usize;
        while !store.stays_full() {
            store.set(Key::new(0, &keys.to_be_bytes()), &VALUE, Expiry::Never);
            keys += 1;
        }
        assert_eq!((store.len(0), store.len(1)), (keys, 0));
        assert!((LIMIT / 10 * 9..LIMIT).contains(&(keys * VALUE.len())), "seed {seed}: {keys}");
        assert!(store.memory() < LIMIT / 2 * 3, "seed {seed}: {}", store.memory());
    }
}
