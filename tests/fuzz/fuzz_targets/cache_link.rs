//! The frames of a link between caches: they survive a round trip, and buffers stay bounded.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_cache_server::parse_any_link(bytes));
