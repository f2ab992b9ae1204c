//! php-fpm's records, and the response head that a script writes into them.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_php::parse_any(bytes));
