//! A file of the CDN's disk tier, which a crash or a failing disk may have damaged.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    rung_cdn::parse_any(bytes);
});
