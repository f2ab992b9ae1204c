//! A seeded property test: whatever clients request and the app responds, each request reaches the
//! app at most once, with its own method and credentials, and its client gets the right bytes.
//!
//! The only other requests are anonymous background fetches. `RUNG_SEED` selects another seed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::Range;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::harness::*;

const RESOURCES: usize = 250;
const ETAG: &str = "\"v1\"";
const MODIFIED: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
/// Header lines, and whether a response with them may go to other clients.
const POLICIES: &[(&str, bool)] = &[
    ("cache-control: public, max-age=600\r\n", true),
    ("cache-control: public, max-age=600\r\n", true),
    ("cache-control: max-age=600\r\n", true),
    ("cache-control: s-maxage=600\r\nvary: accept-encoding\r\n", true),
    // These are stale on arrival.
    ("cache-control: public, max-age=5\r\nage: 9\r\n", true),
    ("cache-control: public, max-age=5, must-revalidate\r\nage: 9\r\n", true),
    ("cache-control: public, max-age=5, stale-while-revalidate=600\r\nage: 9\r\n", true),
    ("cache-control: private, max-age=600\r\n", false),
    ("cache-control: no-store\r\n", false),
    ("cache-control: public, max-age=600\r\nset-cookie: s=1\r\n", false),
    ("cache-control: public, max-age=600\r\nvary: *\r\n", false),
    ("cache-control: max-age=600\r\ncdn-cache-control: no-store\r\n", false),
    ("", false),
];

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

#[derive(Clone, Debug)]
struct Resource {
    status: u16,
    /// The policy of its first two responses, and that of later ones.
    policies: [(&'static str, bool); 2],
    length: usize,
    is_chunked: bool,
    has_validators: bool,
    supports_ranges: bool,
    /// The app closes the connection in the middle of the body.
    breaks_off: bool,
}

impl Resource {
    fn new(random: &mut StdRng) -> Resource {
        let policy = pick(random, POLICIES);
        let later = if random.random_bool(0.2) { pick(random, POLICIES) } else { policy };
        let length = pick(random, &[0, 1, 900, 900, 20_000, 70_000, 400_000, 1_500_000, 5_000_000]);
        Resource {
            status: pick(random, &[200, 200, 200, 200, 200, 200, 301, 403, 404, 410, 503]),
            policies: [policy, later],
            length,
            is_chunked: random.random_bool(0.3),
            has_validators: random.random_bool(0.7),
            supports_ranges: random.random_bool(0.7),
            breaks_off: length > 1 && random.random_bool(0.06),
        }
    }

    fn is_unmodified(&self, request: &Head) -> bool {
        match request.field("if-none-match") {
            Some(tag) => self.has_validators && tag == ETAG,
            None => self.has_validators && request.field("if-modified-since").is_some(),
        }
    }

    /// The range that a request may get; empty if it cannot be satisfied.
    fn range(&self, request: &Head) -> Option<Range<usize>> {
        let is_current =
            request.field("if-range").is_none_or(|tag| self.has_validators && tag == ETAG);
        let text = request.field("range").filter(|_| is_current && request.word(0) == "GET")?;
        let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
        Some(match (first.parse::<usize>(), last.parse::<usize>()) {
            (Ok(first), Ok(last)) => first..self.length.min(last + 1),
            (Ok(first), _) => first..self.length,
            (_, count) => self.length.saturating_sub(count.ok()?)..self.length,
        })
    }

    async fn respond(
        &self,
        request: &Head,
        earlier: usize,
        mut stream: TcpStream,
    ) -> Option<TcpStream> {
        let (policy, is_shared) = self.policies[usize::from(earlier >= 2)];
        let (id, cookie) = (request.field("x-id").unwrap(), request.field("cookie"));
        let is_private = !is_shared || cookie.is_some() || self.status == 403;
        let mut fields = format!("{policy}x-for: {id}\r\nx-private: {is_private}\r\n");
        if self.has_validators {
            write!(fields, "etag: {ETAG}\r\nlast-modified: {MODIFIED}\r\n").unwrap();
        }
        let length = self.length;
        let (status, range) = match self.range(request).filter(|_| self.supports_ranges) {
            _ if self.status != 200 => (self.status, 0..length),
            _ if self.is_unmodified(request) => (304, 0..0),
            Some(range) if range.is_empty() => (416, 0..0),
            Some(range) => {
                let (first, last) = (range.start, range.end - 1);
                write!(fields, "content-range: bytes {first}-{last}/{length}\r\n").unwrap();
                (206, range)
            }
            None => (200, 0..length),
        };
        let mut body = content(range);
        if self.is_chunked {
            fields.push_str("transfer-encoding: chunked\r\n");
            body = body.chunks(30_000).chain([&[][..]]).map(chunk).collect::<Vec<_>>().concat();
        } else {
            write!(fields, "content-length: {}\r\n", body.len()).unwrap();
        }
        if status == 304 || request.word(0) == "HEAD" {
            body.clear();
        }
        let (first, second) = body.split_at(body.len() / 2);
        let head = format!("HTTP/1.1 {status} X\r\n{fields}\r\n");
        stream.write_all(&[head.as_bytes(), first].concat()).await.ok()?;
        tokio::task::yield_now().await;
        if self.breaks_off && !body.is_empty() {
            return None;
        }
        stream.write_all(second).await.ok()?;
        Some(stream)
    }
}

fn random_request(random: &mut StdRng, resource: usize, id: usize) -> Head {
    let method =
        pick(random, &["GET", "GET", "GET", "GET", "GET", "GET", "GET", "HEAD", "HEAD", "POST"]);
    let mut head = format!("{method} /{resource} HTTP/1.1\r\nx-id: {id}\r\n");
    let ranges = ["0-", "0-1", "5-600", "-100", "60000-", "1400000-1400009", "9000000-"];
    for (probability, name, value) in [
        (0.4, "range", format!("bytes={}", pick(random, &ranges))),
        (0.1, "if-range", pick(random, &[ETAG, "\"v0\""]).to_owned()),
        (0.15, "if-none-match", pick(random, &[ETAG, "\"v0\""]).to_owned()),
        (0.1, "if-modified-since", MODIFIED.to_owned()),
        (0.03, "if-match", "*".to_owned()),
        (0.25, "cookie", format!("session={id}")),
        (0.3, "accept-encoding", "gzip".to_owned()),
    ] {
        if random.random_bool(probability) {
            write!(head, "{name}: {value}\r\n").unwrap();
        }
    }
    Head(head)
}

/// Sends a request and checks its response. Returns the response's status and `Cache-Status`.
async fn exchange(
    site: &Site,
    resource: &Resource,
    sent: &Head,
    leaves: bool,
) -> Option<(u16, String)> {
    let (_, fields) = sent.0.split_once("\r\n").unwrap();
    let context = format!("{resource:?} {sent:?}");
    let Some(mut response) = try_request(site.address(), sent.word(0), sent.word(1), fields).await
    else {
        assert!(resource.breaks_off, "no response: {context}");
        return None;
    };
    let head = response.head.clone();
    let context = format!("{context} {head:?}");
    if head.field("x-private") == Some("true") {
        assert_eq!(head.field("x-for"), sent.field("x-id"), "it is private: {context}");
    }
    let status = head.word(1).parse().unwrap();
    let expected = match (status, resource.range(sent)) {
        (304, _) if resource.is_unmodified(sent) => 0..0,
        (416, Some(range)) if range.is_empty() => 0..0,
        (206, Some(range)) => {
            let expected = format!("bytes {}-{}/{}", range.start, range.end - 1, resource.length);
            assert_eq!(head.field("content-range"), Some(&*expected), "{context}");
            range
        }
        _ => {
            assert_eq!(status, resource.status, "{context}");
            0..if sent.word(0) == "HEAD" { 0 } else { resource.length }
        }
    };
    if !leaves {
        let body = response.body().await;
        assert!(body.map_or(resource.breaks_off, |body| body == content(expected)), "{context}");
    }
    Some((status, head.field("cache-status").unwrap().to_owned()))
}

/// Checks what the app saw of one request, given the `Cache-Status` of its response.
fn check_arrivals(sent: &Head, cache_status: Option<&str>, arrivals: &[&Head]) {
    let context = format!("{sent:?} {cache_status:?} {arrivals:?}");
    let is_probe = |it: &Head| sent.field("cookie").is_some() && it.field("cookie").is_none();
    let (probes, arrivals): (Vec<&Head>, Vec<&Head>) =
        arrivals.iter().copied().partition(|it| is_probe(it));
    assert!(arrivals.len() <= 1 && probes.len() <= 2, "it was sent twice: {context}");
    assert!(
        probes.iter().all(|it| it.word(0) == "GET")
            && (probes.is_empty() || sent.word(0) != "POST")
    );
    let is_hit = cache_status.is_some_and(|status| status.contains("hit"));
    let Some(arrived) = arrivals.first() else {
        return assert!(is_hit || cache_status.is_none(), "it was never sent: {context}");
    };
    if is_hit {
        let is_stale = cache_status.is_some_and(|status| status.contains("ttl=-"));
        return assert!(is_stale, "only a stale hit is revalidated: {context}");
    }
    assert_eq!(arrived.word(0), sent.word(0), "{context}");
    assert_eq!(arrived.field("cookie"), sent.field("cookie"), "{context}");
}

async fn run(seed: u64, disk: Option<u64>) {
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let resources: Arc<[Resource]> = (0..RESOURCES).map(|_| Resource::new(&mut random)).collect();
    let (known, counts) = (Arc::clone(&resources), std::sync::Mutex::new([0; RESOURCES]));
    let site = Site::start(16 << 20, disk, move |request: Head, stream| {
        let number: usize = request.word(1)[1..].parse().unwrap();
        let mut counts = counts.lock().unwrap();
        let (resource, earlier) = (known[number].clone(), counts[number]);
        counts[number] += 1;
        async move { resource.respond(&request, earlier, stream).await }
    });
    let (site, mut results, mut id) = (Arc::new(site.await), Vec::new(), 0);
    for (number, resource) in resources.iter().enumerate() {
        for _ in 0..4 {
            let mut clients = JoinSet::new();
            for _ in 0..pick(&mut random, &[1, 1, 2, 5]) {
                id += 1;
                let (sent, leaves) =
                    (random_request(&mut random, number, id), random.random_bool(0.1));
                let (site, resource) = (Arc::clone(&site), resource.clone());
                clients
                    .spawn(async move { (exchange(&site, &resource, &sent, leaves).await, sent) });
            }
            results.extend(clients.join_all().await);
        }
    }
    let seen = site.seen.lock().unwrap();
    let mut arrivals = BTreeMap::<_, Vec<_>>::new();
    seen.iter().for_each(|head| arrivals.entry(head.field("x-id")).or_default().push(head));
    let mut covered = BTreeSet::new();
    for (result, sent) in &results {
        let cache_status = result.as_ref().map(|result| &*result.1);
        check_arrivals(sent, cache_status, arrivals.get(&sent.field("x-id")).map_or(&[], |it| it));
        covered.extend(result.as_ref().map(|(status, cache)| format!("{status} {cache}")));
    }
    for case in [
        "200 rung; hit; ttl=-",
        "200 rung; fwd=stale",
        "200 rung; fwd=bypass",
        "206 rung; hit",
        "206 rung; fwd=uri-miss; stored",
        "304 rung; hit",
        "416 rung; hit",
    ] {
        assert!(covered.iter().any(|it| it.starts_with(case)), "no case of {case}");
    }
    println!("{} requests, {} at the app, {:?}", results.len(), seen.len(), site.cache.counts());
}

#[tokio::test]
async fn a_request_reaches_the_app_at_most_once_and_with_its_own_method() {
    let seed = std::env::var("RUNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    run(seed, None).await;
    run(seed + 1, Some(24 << 20)).await;
}
