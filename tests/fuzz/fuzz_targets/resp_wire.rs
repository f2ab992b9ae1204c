//! What clients of the cache send: whatever it is, it is carried out or refused, and the app's
//! data stays within its memory.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_resp::parse_any(bytes));
