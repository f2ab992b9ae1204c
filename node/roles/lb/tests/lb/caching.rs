//! The balancer with a cache before the apps: what it is asked, what it is shown, and what
//! clients get of it.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rung_lb::request_head::RequestHead;
use rung_lb::response_head::ResponseHead;
use rung_lb::{
    AppRoute, Asked, BodyStream, Cache, CachedBody, CachedResponse, LbConfig, Looked, Recorded,
    Recorder, Rewrite, RoutingTable,
};

use crate::harness::*;

/// Bodies by path.
type Stored = Arc<Mutex<HashMap<String, Vec<u8>>>>;

/// Keeps everything for ever, and treats responses below `/stale` as stale.
#[derive(Clone, Debug, Default)]
struct Keeps(Stored);

fn head(length: usize) -> Vec<u8> {
    format!("HTTP/1.1 200 Kept\r\nage: 7\r\ncontent-length: {length}\r\n\r\n").into_bytes()
}

impl Cache for Keeps {
    fn look(&self, asked: &Asked<'_>) -> Looked {
        assert_eq!((asked.app, asked.host, asked.https), ("shop", &b"shop.test"[..], false));
        let path = String::from_utf8(asked.head.path().to_vec()).unwrap();
        if path.starts_with("/pass") {
            return Looked::Pass;
        }
        let known = self.0.lock().unwrap().get(&path).cloned();
        let recording = Recording { stored: self.0.clone(), path: path.clone(), body: Vec::new() };
        let Some(bytes) = known else { return Looked::Record(Box::new(recording)) };
        let head = head(bytes.len());
        let body = if path.starts_with("/file") {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&bytes).unwrap();
            CachedBody::File(Arc::new(file), 0..bytes.len() as u64)
        } else {
            CachedBody::Memory(bytes.into())
        };
        match path.starts_with("/stale") {
            true => Looked::AnswerAndFetch(CachedResponse { head, body }, Box::new(recording)),
            false => Looked::Answer(CachedResponse { head, body }),
        }
    }
}

struct Recording {
    stored: Stored,
    path: String,
    body: Vec<u8>,
}

/// Yields the body of a path once it is stored.
#[derive(Debug)]
struct WhenStored(Stored, Option<String>);

impl BodyStream for WhenStored {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<CachedBody>>> {
        let Some(path) = &self.1 else { return Poll::Ready(Ok(None)) };
        let Some(body) = self.0.lock().unwrap().get(path).cloned() else {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        self.1 = None;
        Poll::Ready(Ok(Some(CachedBody::Memory(body.into()))))
    }
}

impl Recorder for Recording {
    fn rewrite(&self) -> Option<Rewrite> {
        Some(Rewrite { remove: &["x-removed"], add: vec![("if-none-match", b"\"v1\"".to_vec())] })
    }

    fn is_credential(&self, name: &[u8]) -> bool {
        matches!(&name.to_ascii_lowercase()[..], b"cookie" | b"authorization")
    }

    fn head(&mut self, _request: &RequestHead, response: &ResponseHead) -> Recorded {
        let body = Box::new(WhenStored(self.stored.clone(), Some(self.path.clone())));
        let head = head(response.content_length.unwrap() as usize);
        Recorded::Consume(CachedResponse { head, body: CachedBody::Stream(body) })
    }

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn data(&mut self, data: &[u8]) -> bool {
        self.body.extend_from_slice(data);
        true
    }

    fn end(self: Box<Self>) {
        self.stored.lock().unwrap().insert(self.path, self.body);
    }

    fn fail(self: Box<Self>) -> Option<CachedResponse> {
        None
    }
}

/// An instance that answers each path with a body of its own, and the heads that it got.
async fn shop(body: impl Fn(&str) -> String + Clone + Send + Sync + 'static) -> (Instance, Heads) {
    let heads = Heads::default();
    let seen = heads.clone();
    let instance = Instance::start(move |mut upstream| {
        let (seen, body) = (seen.clone(), body.clone());
        async move {
            while let Some(head) = upstream.read_head().await {
                let body = body(head.split(' ').nth(1).unwrap());
                seen.lock().unwrap().push(head);
                let length = body.len();
                let head = format!("HTTP/1.1 200 OK\r\nx-app: 1\r\ncontent-length: {length}\r\n");
                upstream.send(format!("{head}\r\n{body}").as_bytes()).await;
            }
        }
    })
    .await;
    (instance, heads)
}

type Heads = Arc<Mutex<Vec<String>>>;

async fn cached(instance: &Instance) -> rung_lb::Balancer {
    cached_by(Keeps::default(), instance).await
}

async fn cached_by(cache: impl Cache + 'static, instance: &Instance) -> rung_lb::Balancer {
    let config = LbConfig { cache: Some(Arc::new(cache)), ..config() };
    let balancer = rung_lb::Balancer::start(config, None).unwrap();
    let domains = vec!["shop.test".to_owned()];
    let app = AppRoute::new("shop", domains, vec![local(1, instance.address)]);
    let apps = vec![AppRoute { cached: true, ..app }];
    balancer.update(RoutingTable::new(1, apps)).await;
    balancer
}

#[tokio::test]
async fn what_the_cache_has_seen_it_answers() {
    // One fits into the buffers and the other does not.
    let (instance, heads) =
        shop(|path| path.repeat(if path != "/small" { 200_000 } else { 1 })).await;
    let balancer = cached(&instance).await;
    let mut client = Client::connect(&balancer).await;
    for path in ["/small", "/large", "/file"] {
        let first = client.get(path).await;
        assert!(first.text().starts_with(path));
        for _ in 0..2 {
            let again = client.get(path).await;
            assert_eq!((again.status, again.header("age")), (200, Some("7")));
            assert!(again.body == first.body, "{path}");
        }
    }
    client.send("HEAD /small HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
    let head = client.response_to(true).await.unwrap();
    assert_eq!(head.header("content-length"), Some("6"));
    let passed = client.get("/pass").await;
    assert_eq!(passed.header("cache-status"), Some("rung; fwd=bypass"));
    assert_eq!(heads.lock().unwrap().len(), 4);
    eventually("all are counted", || balancer.metrics().apps[0].requests.requests() == 11).await;
}

#[tokio::test]
async fn what_is_fetched_for_the_cache_says_nothing_of_who_asked() {
    let (instance, heads) = shop(str::to_owned).await;
    let balancer = cached(&instance).await;
    let mut client = Client::connect(&balancer).await;
    client.get("/stale?x=1").await;
    client
        .send(
            "GET /stale?x=1 HTTP/1.1\r\nHost: shop.test\r\nCookie: a=1\r\nAuthorization: b\r\n\
             Range: bytes=1-\r\nIf-Range: x\r\nIf-Modified-Since: y\r\nAccept: z\r\nX-Removed: 1\r\n\r\n",
        )
        .await;
    let response = client.response().await.unwrap();
    assert_eq!((response.text(), response.header("age")), ("/stale?x=1", Some("7")));
    eventually("it is revalidated", || heads.lock().unwrap().len() == 2).await;
    let heads = heads.lock().unwrap();
    let [_, head] = &heads[..] else { panic!("{heads:?}") };
    let head = head.to_lowercase();
    assert!(head.starts_with("get /stale?x=1 http/1.1\r\nhost: shop.test\r\n"), "{head}");
    assert!(head.contains("\r\naccept: z\r\n") && head.contains("\r\nif-none-match: \"v1\"\r\n"));
    for personal in ["cookie", "authorization", "range", "modified", "x-removed"] {
        assert!(!head.contains(personal), "{personal} in {head}");
    }
}

#[tokio::test]
async fn apps_that_do_not_ask_for_it_are_not_cached() {
    let (instance, heads) = shop(str::to_owned).await;
    let config = LbConfig { cache: Some(Arc::new(Keeps::default())), ..config() };
    let balancer = balancer(config, &[instance.address]).await;
    let mut client = Client::connect(&balancer).await;
    for _ in 0..2 {
        assert_eq!(client.get("/a").await.header("cache-status"), None);
    }
    assert_eq!(heads.lock().unwrap().len(), 2);
}

/// Static files that are being unpacked until this time.
#[derive(Debug)]
struct Unpacking(Instant);

impl Cache for Unpacking {
    fn look(&self, _: &Asked<'_>) -> Looked {
        if Instant::now() < self.0 {
            return Looked::Load(Box::pin(tokio::time::sleep_until(self.0.into())));
        }
        let head = b"HTTP/1.1 200 OK\r\nx-file: 1\r\ncontent-length: 0\r\n\r\n".to_vec();
        Looked::Answer(CachedResponse { head, body: CachedBody::Memory(Vec::new().into()) })
    }
}

#[tokio::test]
async fn a_request_waits_for_static_files_longer_than_for_a_cached_response() {
    let (instance, heads) = shop(str::to_owned).await;
    // A request waits 5 s for a response that another request is fetching.
    let files = Unpacking(Instant::now() + Duration::from_secs(6));
    let balancer = cached_by(files, &instance).await;
    let response = Client::connect(&balancer).await.get("/static/app.css").await;
    assert_eq!(response.header("x-file"), Some("1"));
    assert!(heads.lock().unwrap().is_empty());
}

#[tokio::test]
async fn static_files_do_not_count_toward_the_rate() {
    #[derive(Debug)]
    struct Files;

    impl Cache for Files {
        fn look(&self, asked: &Asked<'_>) -> Looked {
            let empty =
                CachedResponse { head: head(0), body: CachedBody::Memory(Vec::new().into()) };
            match asked.head.path() {
                b"/logo.png" => Looked::File(empty),
                b"/cached" => Looked::Answer(empty),
                _ => Looked::Pass,
            }
        }
    }

    let instance = Instance::answering("page").await;
    let config = LbConfig { cache: Some(Arc::new(Files)), ..config() };
    let balancer = rung_lb::Balancer::start(config, None).unwrap();
    let mut table = one_app(&[instance.address]);
    let rate = rung_lb::RateLimit { per_second: 0.001, burst: 2 };
    (table.apps[0].cached, table.apps[0].rate) = (true, Some(rate));
    balancer.update(table).await;
    let mut client = Client::connect(&balancer).await;
    let (file, page, cached) = ("/logo.png", "/", "/cached");
    for (path, status) in [
        (file, 200),
        (file, 200),
        (page, 200),
        (cached, 200),
        (page, 429),
        (cached, 429),
        (file, 200),
    ] {
        assert_eq!(client.get(path).await.status, status, "{path}");
    }
}
