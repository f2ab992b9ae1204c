//! Two requests for one URL and the response to the first, as lines of fields: whatever
//! they say, nothing private is shared, and an answer is a response that the balancer reads.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_cdn::{Body, Cache, CacheConfig, Field, Look, Policy, Request, Response, Verdict};
use rung_lb::head::HeadLimits;
use rung_lb::request_head::Method;
use rung_lb::response_head::parse_response;

const NOW: u64 = 1_800_000_000_000;

/// The fields of one message; a line without a colon, or with what no head may hold, is none.
fn fields(text: &[u8]) -> Vec<Field<'_>> {
    let lines = text.split(|byte| *byte == b'\n').take(40);
    lines
        .filter_map(|line| {
            let colon = line.iter().position(|byte| *byte == b':')?;
            let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
            let good_name = !name.is_empty()
                && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-');
            let good_value = value.iter().all(|byte| *byte >= b' ' && *byte != 0x7f);
            (good_name && good_value).then_some((name, value))
        })
        .collect()
}

fn request<'a>(fields: &'a [Field<'a>]) -> Request<'a> {
    Request {
        app: "a",
        policy: Policy::Full,
        https: false,
        host: b"a.test",
        path: b"/",
        method: b"GET",
        fields,
    }
}

// The first byte is how many seconds pass; messages are separated by zeros.
fuzz_target!(|input: &[u8]| {
    let Some((later, input)) = input.split_first() else { return };
    let mut messages = input.splitn(3, |byte| *byte == 0).map(fields);
    let [first, response, second] = [(); 3].map(|()| messages.next().unwrap_or_default());
    let cache = Cache::new(CacheConfig { memory: 1 << 20 });
    let Look::Record(mut fill) = cache.look(&request(&first), NOW) else { return };
    let is_partial = response.iter().any(|field| field.0.eq_ignore_ascii_case(b"content-range"));
    let status = if is_partial { 206 } else { 200 };
    let head = Response { status, reason: b"OK", fields: &response, length: None };
    if matches!(fill.head(&first, &head, NOW), Verdict::Consume(_)) && fill.data(b"0123456789") {
        fill.end(NOW);
    } else {
        drop(fill);
    }
    let now = NOW + u64::from(*later) * 1000;
    let (Look::Answer(answer) | Look::AnswerAndFetch(answer, _)) =
        cache.look(&request(&second), now)
    else {
        return;
    };
    let has = |fields: &[Field<'_>], name: &str| {
        fields.iter().any(|field| field.0.eq_ignore_ascii_case(name.as_bytes()))
    };
    assert!(!has(&response, "set-cookie"));
    let limits = HeadLimits { head_bytes: 1 << 20, ..HeadLimits::default() };
    let read = parse_response(&answer.head, Method::Get, &limits);
    let (head, length) = read.expect("a good head").expect("a whole head");
    assert_eq!(length, answer.head.len());
    assert!([200, 206, 304, 416].contains(&head.status));
    if head.status != 304 {
        let Body::Memory(body) = answer.body else { panic!("the body is not in memory") };
        assert_eq!(head.content_length, Some(body.len() as u64));
    }
});
