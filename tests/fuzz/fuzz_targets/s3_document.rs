//! The XML bodies of S3 requests, and the policies of form uploads.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_s3::fuzz::document(bytes));
