//! The limit holds, and little memory is lost around the data.

use rung_cache::{Config, Expiry, Key, Policy, Set, Store};

const NOW: u64 = 1_800_000_000_000;

fn store(limit: usize) -> Store {
    Store::new(Config { limit, policy: Policy::Default, seed: 7 }, NOW)
}

#[test]
fn sixteen_bytes_with_sixty_four_take_at_most_a_hundred_and_twenty() {
    let mut store = store(1 << 30);
    let empty = store.memory();
    for number in 1..=400_000_usize {
        let name = format!("{number:016}");
        store.set(Key::new(0, name.as_bytes()), &[b'x'; 64], Expiry::Never);
        // From where on tables and segments are many, at any size.
        if number > 20_000 && number % 1_000 == 0 {
            let each = (store.memory() - empty) as f64 / number as f64;
            assert!(each <= 120.0, "{each} bytes with {number} keys");
        }
    }
}

#[test]
fn the_limit_holds_whatever_is_written_and_what_is_removed_makes_room() {
    const LIMIT: usize = 8 << 20;
    let mut store = store(LIMIT);
    let text = vec![b'x'; 300_000];
    let mut random = 1_u64;
    for round in 0..300_000_u64 {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040);
        store.set_time(NOW + round);
        let name = (random >> 40).to_string();
        let key = Key::new((random >> 33) as u8 & 3, name.as_bytes());
        let expiry = if random >> 63 == 0 { Expiry::Never } else { Expiry::At(NOW + round + 500) };
        match random >> 20 & 0xFF {
            0 => store.set(key, &text[..(random >> 5) as usize % 300_000], expiry),
            1..20 => store.set(key, &text[..(random >> 5) as usize % 9_000], expiry),
            20..30 => {
                let add = |set: &mut Set| (0..50_u8).for_each(|it| _ = set.add(&[it]));
                let _ = store.edit_or_create(key, add);
            }
            30..60 => drop(store.remove(key)),
            _ => store.set(key, &text[..(random >> 5) as usize % 200], expiry),
        }
        assert!(store.memory() <= LIMIT, "{} bytes after {round}", store.memory());
    }
    assert!(store.figures().evicted > 0);
    store.clear_all();
    assert!(store.memory() < 200_000, "{} bytes when it is empty", store.memory());
}

#[test]
fn keys_that_nobody_asks_for_expire_and_their_memory_comes_back() {
    let mut store = store(1 << 30);
    for number in 0..100_000_u32 {
        let expiry = Expiry::At(NOW + 1_000 + u64::from(number % 7) * 100);
        store.set(Key::new(0, &number.to_le_bytes()), &[b'x'; 100], expiry);
    }
    store.set(Key::new(0, b"stays"), b"here", Expiry::Never);
    let full = store.memory();
    while store.tend(NOW + 3_000) {}
    assert_eq!(store.len(0), 1);
    assert_eq!(store.figures().expired, 100_000);
    assert!(store.memory() < full / 40, "{} of {full} bytes", store.memory());
    assert!(store.peek(Key::new(0, b"stays")).is_some());
}

#[test]
fn texts_that_change_their_size_all_the_time_do_not_fill_the_memory() {
    let mut store = store(1 << 30);
    for round in 0..2_000_000_usize {
        let name = (round % 1_000).to_le_bytes();
        store.set(Key::new(0, &name), &[b'x'; 900][..round % 900], Expiry::Never);
        if round % 1_000 == 0 {
            store.tend(NOW);
        }
    }
    assert!(store.memory() < 3 << 20, "{} bytes for at most 900 kB", store.memory());
}
