//! The `aws-chunked` bodies of S3 uploads.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| rung_s3::fuzz::chunked(bytes));
