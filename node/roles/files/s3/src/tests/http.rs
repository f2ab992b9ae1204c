//! The server, over real connections.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use jiff::Timestamp;
use rung_bucket::memory::MemoryBucket;
use rung_bucket::{Bucket, BucketError, NewObject};
use rung_sigv4::{CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, canonical_query, sha256_hex};

use super::{SECRET, config};
use crate::{BucketConfig, Limits, Server, ServerConfig, ServerError};

const TIMEOUT: Duration = Duration::from_secs(30);
const HOST: &str = "files.app.test";

struct Fixture {
    server: Server,
    bucket: Arc<MemoryBucket>,
}

impl Fixture {
    fn start(limits: Limits) -> Self {
        let (listen, spool) = (([127, 0, 0, 1], 0).into(), std::env::temp_dir());
        let server = Server::start(ServerConfig { listen, threads: 1, spool, limits }).unwrap();
        let bucket = Arc::new(MemoryBucket::new());
        server.set_buckets(vec![config("app", bucket.clone()), config("other", bucket.clone())]);
        Self { server, bucket }
    }

    /// Stores an object without attributes, as a shared directory does.
    fn store(&self, key: &str, data: &[u8]) {
        let body = stream::iter([Ok(Bytes::copy_from_slice(data))]).boxed();
        let staged = self.bucket.stage(data.len() as u64, body).now_or_never().unwrap().unwrap();
        self.bucket.put(NewObject::new(key), staged).now_or_never().unwrap().unwrap();
    }

    fn connect(&self, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(self.server.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    #[track_caller]
    fn expect(&self, request: &str, status: u16, parts: &[&str]) -> String {
        let response = read_all(self.connect(request));
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}\n{response}");
        assert!(parts.iter().all(|part| response.contains(part)), "{parts:?}\n{response}");
        response
    }

    fn wait_for_connections(&self, count: usize) {
        let deadline = Instant::now() + TIMEOUT;
        while self.server.connections() != count {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn read_all(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn plain(line: &str, host: &str, headers: &[&str]) -> String {
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    format!("{line} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{headers}\r\n")
}

fn signing_key(time: &str) -> SigningKey {
    SigningKey::new(SECRET, &time[..8], "rung")
}

fn now() -> String {
    Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn signed(line: &str, payload_hash: &str, headers: &[&str]) -> String {
    let ((method, url), time) = (line.split_once(' ').unwrap(), now());
    let (path, flag) = url.split_once('?').map_or((url, None), |(path, it)| (path, Some((it, ""))));
    let own = [format!("x-amz-content-sha256: {payload_hash}"), format!("x-amz-date: {time}")];
    let lines = [headers, &[&own[0], &own[1]]].concat();
    let pairs = lines.iter().map(|line| line.split_once(": ").unwrap()).chain([("host", HOST)]);
    let mut pairs: Vec<_> = pairs.map(|(name, value)| (name, value.as_bytes())).collect();
    pairs.sort_unstable();
    let (query, key) = (&canonical_query(flag), signing_key(&time));
    let request = CanonicalRequest { method, path, query, headers: &pairs, payload_hash };
    let authorization = format!(
        "authorization: AWS4-HMAC-SHA256 Credential=app/{}, SignedHeaders={}, Signature={}",
        key.scope(),
        request.signed_headers(),
        key.sign_request(&time, &request)
    );
    plain(line, HOST, &[&lines[..], &[&authorization]].concat())
}

#[test]
fn only_public_objects_are_anonymous_and_cacheable() {
    let it = Fixture::start(Limits::default());
    it.store("public/a.png", b"picture");
    it.store("secret", b"secret");
    let public = ["cache-control: public, max-age=60", "Authorization", "image/png", "picture"];
    for (line, host) in
        [("GET /app/public/a.png?v=1", HOST), ("GET /public/a.png", "App.files.app.test:80")]
    {
        assert!(!it.expect(&plain(line, host, &[]), 200, &public).contains("no-store"));
    }
    for (line, status) in [
        ("GET /app/secret", 403),
        ("GET /app/missing", 403),
        ("GET /app?prefix=public/", 403),
        ("GET /", 403),
        ("GET /app/public/a.png?acl", 403),
        ("DELETE /app/public/a.png", 403),
        ("GET /app/public/a.png?response-content-type=text/html", 400),
        ("GET /app/public/../secret", 404),
        ("GET /other/public/a.png", 404),
    ] {
        it.expect(&plain(line, HOST, &[]), status, &["cdn-cache-control: no-store"]);
    }
    let request = signed("GET /app/public/a.png", UNSIGNED_PAYLOAD, &[]);
    assert!(
        !it.expect(&request, 200, &["cdn-cache-control: no-store"]).contains("\ncache-control")
    );
    assert_eq!((it.server.counters().requests, it.server.counters().denied), (12, 6));
}

#[test]
fn cors_allows_only_the_hosts_of_the_app() {
    let it = Fixture::start(Limits::default());
    for (origin, status) in [
        ("https://app.test", 200),
        ("http://a.app.example:8080", 200),
        ("https://myapp.example", 403),
        ("https://app.test.other.test", 403),
        ("null", 403),
    ] {
        let headers = [&format!("origin: {origin}"), "access-control-request-headers: content-md5"];
        let allowed = format!("access-control-allow-origin: {origin}\r\n");
        let preflight = plain("OPTIONS /app/a?X-Amz-Signature=0", HOST, &headers);
        let preflight = it.expect(&preflight, status, &["vary: Origin"]);
        assert_eq!(preflight.contains("allow-headers: content-md5"), status == 200);
        let error = it.expect(&plain("GET /app/a", HOST, &headers), 403, &[]);
        assert_eq!([preflight, error].map(|it| it.contains(&allowed)), [status == 200; 2]);
    }
}

#[test]
fn a_site_is_sandboxed_and_hides_dotfiles() {
    let it = Fixture::start(Limits::default());
    for key in ["media/a b.html", "media/.env", "media/.git/x", "media/d/", "secret"] {
        it.store(key, b"0123456789");
    }
    let get = |path: &str, header: &str| {
        plain(&format!("GET {path}"), "app.test", &["rung-site: app", header])
    };
    let headers = ["text/html", "nosniff", "policy: sandbox", "cache-control: no-cache"];
    let response = it.expect(&get("/uploads/a%20b.html?acl", "authorization: x"), 200, &headers);
    let etag = response.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    it.expect(&get("/uploads/a%20b.html", &format!("if-none-match: W/{etag}")), 304, &[]);
    it.expect(&get("/uploads/a%20b.html", "range: bytes=2-3"), 206, &["2-3/10", "\r\n\r\n23"]);
    it.expect(&get("/uploads/a%20b.html", "range: bytes=10-"), 416, &["bytes */10"]);
    it.expect(&get("/uploads/a%20b.html", "range: bytes=2-3\r\nif-range: \"old\""), 200, &[]);
    for path in ["/.env", "/.git/x", "/%2e%2e/secret", "/d/", "/none", "", "a%20b.html"] {
        it.expect(&get(&format!("/uploads{path}"), "a: b"), 404, &["\r\n\r\nNot Found\n"]);
    }
}

#[test]
fn a_body_is_requested_only_after_authentication() {
    let it = Fixture::start(Limits::default());
    let headers = ["expect: 100-continue", "content-length: 2"];
    it.expect(&plain("PUT /app/a", HOST, &headers), 403, &[]);
    let mut stream = it.connect(&signed("PUT /app/a", UNSIGNED_PAYLOAD, &headers));
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");

    // A request in progress survives the stop.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut stop = Box::pin(it.server.stop(TIMEOUT));
    assert!(runtime.block_on(async { (&mut stop).now_or_never() }).is_none());
    stream.write_all(b"ok").unwrap();
    assert!(read_all(stream).starts_with("HTTP/1.1 200 "));
    runtime.block_on(stop);
}

#[test]
fn a_refused_upload_leaves_the_old_object() {
    let it = Fixture::start(Limits { body_timeout: Duration::from_secs(1), ..Limits::default() });
    it.store("a", b"old");
    let put = |line, hash: &str| signed(line, hash, &["content-length: 3"]);
    it.expect(&(put("PUT /app/a", &sha256_hex(b"x")) + "new"), 400, &["SHA256Mismatch"]);
    it.expect(&(put("PUT /app/a", UNSIGNED_PAYLOAD) + "n"), 400, &["RequestTimeout"]);
    it.expect(&(put("PUT /app/a?future", UNSIGNED_PAYLOAD) + "new"), 501, &["NotImplemented"]);
    let unknown_length = signed("PUT /app/a", UNSIGNED_PAYLOAD, &["transfer-encoding: chunked"]);
    it.expect(&(unknown_length + "0\r\n\r\n"), 411, &["MissingContentLength"]);
    let trailer = "0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n";
    for (body, code) in [
        (format!("3\r\nabd\r\n{trailer}"), "BadDigest"),
        (format!("4\r\nabcd\r\n{trailer}"), "IncompleteBody"),
        (format!("2\r\nab\r\n{trailer}"), "IncompleteBody"),
        ("3\r\nabc\r\n0\r\n\r\n".to_owned(), "MalformedTrailerError"),
        ("3\r\nabc\r\n".to_owned(), "IncompleteBody"),
    ] {
        let length = format!("content-length: {}", body.len());
        let headers =
            [&length, "x-amz-decoded-content-length: 3", "x-amz-trailer: x-amz-checksum-crc32"];
        let head = signed("PUT /app/a", "STREAMING-UNSIGNED-PAYLOAD-TRAILER", &headers);
        it.expect(&(head + &body), 400, &[code]);
    }
    it.expect(&signed("GET /app/a", UNSIGNED_PAYLOAD, &[]), 200, &["\r\n\r\nold"]);
}

fn form(file: &str) -> String {
    let key = signing_key(&now());
    let policy = BASE64_STANDARD.encode(
        r#"{"expiration": "2999-01-01T00:00:00Z", "conditions": [{"key": "f"},
        ["starts-with", "$x-amz-algorithm", ""], ["starts-with", "$x-amz-credential", ""]]}"#,
    );
    let fields = [
        ("key", "f"),
        ("x-amz-algorithm", "AWS4-HMAC-SHA256"),
        ("x-amz-credential", &format!("app/{}", key.scope())),
        ("x-amz-signature", &key.sign(policy.as_bytes())),
        ("policy", &policy),
        ("file", file),
    ]
    .map(|(name, value)| {
        format!("--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    });
    let body = fields.concat() + "--b--\r\n";
    let length = format!("content-length: {}", body.len());
    plain("POST /app", HOST, &[&length, "content-type: multipart/form-data; boundary=b"]) + &body
}

#[test]
fn the_temporary_files_of_forms_are_bounded_and_released() {
    let it = Fixture::start(Limits { spool_bytes: 1 << 20, ..Limits::default() });
    it.expect(&form(&"a".repeat(2 << 20)), 503, &["SlowDown"]);
    for _ in 0..2 {
        it.expect(&form(&"a".repeat(1 << 20)), 204, &["location: http://files.app.test/app/f"]);
    }
}

#[test]
fn failures_of_the_bucket_have_their_statuses() {
    let it = Fixture::start(Limits::default());
    let request = signed("PUT /app/a", UNSIGNED_PAYLOAD, &[]);
    for (failure, status) in [
        (BucketError::Unavailable("no quorum".into()), 503),
        (BucketError::OutcomeUnknown, 500),
        (BucketError::QuotaExceeded(1), 403),
        (BucketError::DiskFull, 507),
    ] {
        it.bucket.set_failure(Some(failure.clone()));
        it.expect(&request, status, &[&failure.to_string()]);
    }
    for (secret, status) in [(None, 503), (Some("rotated".to_owned()), 403)] {
        it.server.set_buckets(vec![BucketConfig { secret, ..config("app", Arc::default()) }]);
        it.expect(&request, status, &[]);
    }
}

#[test]
fn idle_stalled_and_excess_connections_are_closed() {
    let timeout = Duration::from_secs(1);
    let it = Fixture::start(Limits { idle_timeout: timeout, ..Limits::default() });
    assert_eq!(read_all(it.connect("")), "");

    let it = Fixture::start(Limits { body_timeout: timeout, ..Limits::default() });
    it.store("public/large", &vec![0; 32 << 20]);
    let mut stalled = it.connect(&plain("GET /app/public/large", HOST, &[]));
    stalled.read_exact(&mut [0]).unwrap();
    it.wait_for_connections(0);
    assert!(read_all(stalled).len() < 32 << 20);

    let it = Fixture::start(Limits { connections: 1, ..Limits::default() });
    let _first = it.connect("");
    let refusal = read_all(it.connect(""));
    assert!(refusal.starts_with("HTTP/1.1 503 ") && refusal.contains("SlowDown"), "{refusal}");
    assert_eq!(it.server.counters().connections_refused, 1);
    let (listen, spool, limits) = (it.server.address(), "".into(), Limits::default());
    let taken = Server::start(ServerConfig { listen, threads: 1, spool, limits });
    assert!(matches!(taken, Err(ServerError::Listen { .. })));
}

#[test]
fn every_domain_of_a_bucket_serves_only_that_bucket() {
    let it = Fixture::start(Limits::default());
    it.store("public/a", b"data");
    it.expect(&plain("GET /public/a", "app.next.app.test", &[]), 200, &["data"]);
    it.expect(&plain("GET /other/public/a", "next.app.test", &[]), 404, &["NoSuchBucket"]);
}

#[test]
fn a_private_acl_hides_an_object_only_with_the_setting() {
    let it = Fixture::start(Limits::default());
    let put = |path: &str, header: &str, status| {
        let line = format!("PUT /app/{path}");
        it.expect(&signed(&line, UNSIGNED_PAYLOAD, &["content-length: 0", header]), status, &[]);
    };
    let get = |path: &str, headers: &[&str], status| {
        it.expect(&plain(&format!("GET {path}"), HOST, headers), status, &[]);
    };
    let honoring = config("app", it.bucket.clone());
    it.server.set_buckets(vec![BucketConfig { honor_private_acl: false, ..honoring.clone() }]);
    put("public/a", "x-amz-acl: private", 200);
    put("public/a?acl", "x-amz-acl: private", 400);
    get("/app/public/a", &[], 200);
    it.server.set_buckets(vec![honoring]);
    get("/app/public/a", &["if-none-match: *"], 403);
    put("media/b", "x-amz-copy-source: app/public/a", 200);
    get("/uploads/b", &["rung-site: app"], 403);
}
