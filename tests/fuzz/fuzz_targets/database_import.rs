//! The URL of an import's source, and the roles in its dump.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = String::from_utf8_lossy(bytes).parse::<rung_postgres::import::Address>();
    rung_postgres::fuzz_dump_roles(bytes);
});
