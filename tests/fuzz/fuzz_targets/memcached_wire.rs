//! What clients of memcached send: whatever it is, it is carried out or refused, and answered.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_cache_server::parse_any_text(bytes));
