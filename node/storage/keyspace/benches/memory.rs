//! How much memory the process takes beside the limit of its store, with different mixes of
//! sizes one after the other: `cargo bench -p rung-cache --bench memory`.

use rung_cache::{Config, Expiry, Key, Policy, Store};

const LIMIT: usize = 256 << 20;
const COMMANDS: u64 = 4_000_000;

/// Memory that this process has, in bytes.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").expect("this is Linux");
    let pages = text.split(' ').nth(1).and_then(|word| word.parse::<usize>().ok());
    pages.expect("the second number is that of resident pages") * 4096
}

fn main() {
    let now = 1_800_000_000_000;
    let text = vec![b'x'; 200_000];
    let empty = resident();
    let mut store = Store::new(Config { limit: LIMIT, policy: Policy::Default, seed: 3 }, now);
    let mut random = 1_u64;
    println!("{:24} {:>9} {:>9} {:>9}", "sizes up to", "keys", "counted", "resident");
    for (round, sizes) in
        [&[64][..], &[1000], &[200, 9_000], &[64], &[60_000], &[64, 200_000], &[3_000]]
            .iter()
            .enumerate()
    {
        for command in 0..COMMANDS / (1 + sizes.iter().max().unwrap() / 2_000) as u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040);
            let size = sizes[(random >> 60) as usize % sizes.len()];
            let length = (random >> 20) as usize % size;
            let name = (random >> 30) % 10_000_000;
            let at = now + round as u64 * 1_000_000 + command / 100;
            store.set_time(at);
            let expiry = if random >> 63 == 0 { Expiry::Never } else { Expiry::At(at + 20_000) };
            store.set(Key::new(0, &name.to_le_bytes()), &text[..length], expiry);
            if command % 10_000 == 0 {
                store.tend(at);
            }
        }
        let of_limit = |bytes: usize| format!("{:.1}%", bytes as f64 * 100.0 / LIMIT as f64);
        let (counted, taken) = (of_limit(store.memory()), of_limit(resident() - empty));
        println!("{:24} {:9} {counted:>9} {taken:>9}", format!("{sizes:?}"), store.len(0));
    }
}
