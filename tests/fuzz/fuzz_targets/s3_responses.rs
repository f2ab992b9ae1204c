//! The XML responses of an S3 service: none is mistaken for another kind.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_s3_client::xml::{ErrorResponse, Page, completed, is_public_read, upload_id};

fuzz_target!(|body: &[u8]| {
    let accepted = [
        Page::parse(body).is_ok(),
        ErrorResponse::parse(body).is_some(),
        upload_id(body).is_ok(),
        completed(body).is_ok(),
        is_public_read(body).is_ok(),
    ];
    assert!(accepted.iter().filter(|it| **it).count() <= 1);
});
