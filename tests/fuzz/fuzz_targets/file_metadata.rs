//! The mode and the time of a file in a shared directory, which any S3 client can set.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_fuse::parse_any(bytes));
