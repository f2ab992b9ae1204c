//! SMTP replies: an accepted one ends exactly where the input does.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_alerts::Reply;

fuzz_target!(|bytes: &[u8]| {
    let Ok(Some(reply)) = Reply::parse(bytes) else { return };
    assert!(reply.code < 1000 && !reply.lines.is_empty());
    let _ = reply.offers("AUTH", Some("PLAIN"));
    for length in [0, bytes.len() / 2, bytes.len() - 1] {
        assert_eq!(Reply::parse(&bytes[..length]), Ok(None));
    }
    assert!(Reply::parse(&[bytes, &b"2"[..]].concat()).is_err());
});
