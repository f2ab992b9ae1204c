//! The value within a payload of RESTORE: it is rejected, or survives a round trip.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_resp::rdb::parse_any_dump(bytes));
