//! How long a command takes in the store: `cargo bench -p rung-cache`.

use std::hint::black_box;

use rung_cache::{Config, Expiry, Key, Policy, Store};
use rustix::time::{ClockId, clock_gettime};

const KEYS: u64 = 1_000_000;

/// Processor time of this thread, in nanoseconds.
fn spent() -> i64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

fn measure(what: &str, mut each: impl FnMut(u64)) {
    let begun = spent();
    let mut random = 1_u64;
    for _ in 0..KEYS {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        each((random >> 20) % KEYS);
    }
    let each = (spent() - begun) / KEYS as i64;
    println!("{what:28} {each:5} ns");
}

fn main() {
    let now = 1_800_000_000_000;
    let config = Config { limit: 1 << 30, policy: Policy::Default, seed: 3 };
    let mut store = Store::new(config, now);
    let mut name = *b"key:000000000000";
    let mut key = move |number: u64| {
        name[4..12].copy_from_slice(&number.to_le_bytes());
        name
    };
    measure("set, new", |number| {
        store.set(Key::new(0, &key(number)), &[b'x'; 64], Expiry::Never);
    });
    measure("set, again", |number| {
        store.set(Key::new(0, &key(number)), &[b'x'; 64], Expiry::Never);
    });
    measure("get", |number| {
        black_box(store.get(Key::new(0, &key(number))));
    });
    measure("set with expiry", |number| {
        store.set(Key::new(0, &key(number)), &[b'x'; 64], Expiry::At(now + number * 10));
    });
    for policy in [Policy::Default, Policy::Lru, Policy::Lfu, Policy::Fifo] {
        store.configure(64 << 20, policy);
        let mut next = KEYS;
        measure(&format!("set, evicting, {}", policy.word()), |_| {
            next += 1;
            store.set_time(now + next / 100);
            store.set(Key::new(0, &key(next)), &[b'x'; 64], Expiry::Never);
        });
    }
}
