//! What a proxy reports of its client: a PROXY protocol header, or `X-Forwarded-For`.
#![no_main]

use std::net::IpAddr;

use libfuzzer_sys::fuzz_target;
use rung_lb::head::HeadLimits;
use rung_lb::proxy_protocol::{MAX_HEADER_BYTES, parse};
use rung_lb::request_head::parse_request;
use rung_lb::{Networks, client_address};

fuzz_target!(|input: &[u8]| {
    match parse(input) {
        Ok(Some((header, length))) => {
            assert!(length <= MAX_HEADER_BYTES);
            assert_eq!(parse(&input[..length]).ok(), Some(Some((header, length))));
            for cut in 0..length {
                assert!(matches!(parse(&input[..cut]), Ok(None)), "cut at {cut}");
            }
        }
        Ok(None) => assert!(input.len() < MAX_HEADER_BYTES),
        Err(_) => {}
    }
    // Whatever a client sends, the address that the trusted proxy appends is the result.
    let trusted = Networks::new(&["10.0.0.0/8".parse().expect("a network")]);
    let start = b"GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: ".as_slice();
    let request = [start, input, b"\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n"].concat();
    if let Ok(Some((head, length))) = parse_request(&request, &HeadLimits::default()) {
        let client = client_address(&head, IpAddr::from([10, 0, 0, 1]), &trusted);
        assert!(length < request.len() || client == IpAddr::from([192, 0, 2, 1]));
    }
});
