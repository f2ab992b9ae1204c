//! `traceparent` headers, responses of OTLP collectors, and `OTEL_*` variables.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_lb::TraceParent;

fuzz_target!(|bytes: &[u8]| {
    if let Some(parent) = TraceParent::parse(bytes) {
        assert_eq!(TraceParent::parse(parent.to_header().as_bytes()), Some(parent));
    }
    let _ = rung_otlp::rejected_items(bytes);
    let text = String::from_utf8_lossy(bytes);
    let lookup = |name: &str| {
        text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let _ = rung_otlp::Config::read(None, &lookup);
});
