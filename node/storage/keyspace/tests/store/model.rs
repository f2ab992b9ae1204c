//! A store does what a simple map does.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rung_cache::{Config, Expiry, Key, Policy, Store, Value};

const NOW: u64 = 1_800_000_000_000;

#[derive(Clone, Debug)]
enum Step {
    Set(u8, usize, Option<u64>),
    Keep(u8, usize),
    Append(u8, usize),
    Remove(u8),
    Rename(u8, u8),
    Expire(u8, u64),
    Wait(u64),
    Tend,
}

fn step() -> impl Strategy<Value = Step> {
    let size = prop_oneof![0..200_usize, 0..10_000_usize];
    prop_oneof![
        4 => (0..40_u8, size.clone(), prop::option::of(1..900_u64))
            .prop_map(|(key, size, ttl)| Step::Set(key, size, ttl)),
        1 => (0..40_u8, size.clone()).prop_map(|(key, size)| Step::Keep(key, size)),
        1 => (0..40_u8, size).prop_map(|(key, size)| Step::Append(key, size)),
        2 => (0..40_u8).prop_map(Step::Remove),
        1 => (0..40_u8, 0..40_u8).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (0..40_u8, 0..900_u64).prop_map(|(key, ttl)| Step::Expire(key, ttl)),
        1 => (0..500_u64).prop_map(Step::Wait),
        1 => Just(Step::Tend),
    ]
}

/// Texts with the time at which they expire, 0 for never.
type Model = BTreeMap<u8, (Vec<u8>, u64)>;

fn text(size: usize) -> Vec<u8> {
    (0..size).map(|at| (at * 7 + size) as u8).collect()
}

fn run(steps: Vec<Step>) {
    let config = Config { limit: 1 << 30, policy: Policy::Default, seed: 3 };
    let (mut store, mut model, mut now) = (Store::new(config, NOW), Model::new(), NOW);
    let name = |key: u8| format!("a key with the number {key}");
    for step in steps {
        let is_there = |model: &Model, key| model.contains_key(&key);
        match step {
            Step::Set(number, size, ttl) => {
                let expiry = ttl.map_or(Expiry::Never, |ttl| Expiry::At(now + ttl));
                store.set(Key::new(1, name(number).as_bytes()), &text(size), expiry);
                model.insert(number, (text(size), ttl.map_or(0, |ttl| now + ttl)));
            }
            Step::Keep(number, size) => {
                store.set(Key::new(1, name(number).as_bytes()), &text(size), Expiry::Keep);
                model.entry(number).or_default().0 = text(size);
            }
            Step::Append(number, size) => {
                let end = model.get(&number).map_or(0, |(text, _)| text.len());
                let writes = [(end, text(size))];
                store.write_text(Key::new(1, name(number).as_bytes()), &writes).unwrap();
                model.entry(number).or_default().0.extend(text(size));
            }
            Step::Remove(number) => {
                let removed = store.remove(Key::new(1, name(number).as_bytes()));
                assert_eq!(removed, model.remove(&number).is_some());
            }
            Step::Rename(from, to) => {
                let taken = store.take(Key::new(1, name(from).as_bytes()));
                assert_eq!(taken.is_some(), is_there(&model, from));
                if let Some((object, expiry)) = taken {
                    store.put_back(Key::new(1, name(to).as_bytes()), object, expiry);
                    let moved = model.remove(&from).unwrap();
                    model.insert(to, moved);
                }
            }
            Step::Expire(number, ttl) => {
                let expired = store.expire(Key::new(1, name(number).as_bytes()), now + ttl);
                assert_eq!(expired, is_there(&model, number));
                if let Some((_, expires)) = model.get_mut(&number) {
                    *expires = now + ttl;
                }
            }
            Step::Wait(time) => {
                now += time;
                store.set_time(now);
            }
            Step::Tend => drop(store.tend(now)),
        }
        model.retain(|_, (_, expires)| *expires == 0 || *expires > now);
    }
    for number in 0..40 {
        let name = name(number);
        let key = Key::new(1, name.as_bytes());
        assert!(store.peek(Key::new(0, name.as_bytes())).is_none());
        let expires = model.get(&number).map(|(_, expires)| *expires);
        assert_eq!(store.expires(key), expires);
        let found = match store.get(key) {
            Some(Value::Text(text)) => Some(text.to_vec()),
            Some(Value::Object(_)) => panic!("there are only texts"),
            None => None,
        };
        assert_eq!(found.as_ref(), model.get(&number).map(|(text, _)| text));
    }
    assert_eq!(store.len(1), model.len());
    let mut scanned = 0;
    let mut from = Some(0);
    while let Some(tag) = from {
        let (keys, next) = store.scan(tag, 3);
        scanned += keys.count();
        from = next;
    }
    assert_eq!(scanned, model.len());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_store_does_what_a_map_does(steps in prop::collection::vec(step(), 1..300)) {
        run(steps);
    }
}
