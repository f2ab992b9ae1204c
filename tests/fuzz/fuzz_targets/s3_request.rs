//! The URL and headers of an S3 request, including its signature.
#![no_main]

use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use rung_bucket::memory::MemoryBucket;

fuzz_target!(|text: &str| rung_s3::fuzz::request(text, Arc::new(MemoryBucket::new())));
