//! A record of the log of `[redis]`, and the link from a relay to the primary.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let _ = rung_redis::apply_any(input);
    rung_redis::parse_any(input);
});
