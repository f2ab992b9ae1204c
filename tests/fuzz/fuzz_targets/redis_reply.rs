//! The URL and the replies of an outside Redis server.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_redis_copy::parse_any(bytes));
