//! Calls, replies and stream headers between the replicas of a bucket.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    rung_files::check_message(input);
});
