//! A record of the log of `[redis]`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let _ = rung_redis::apply_any(input);
});
