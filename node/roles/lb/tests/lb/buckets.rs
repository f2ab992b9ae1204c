//! Routes to buckets: signed requests, large bodies, and static files in shared directories.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use rung_lb::{AppRoute, Asked, Balancer, Cache, LbConfig, Looked, RoutingTable, Target};
use rung_proto::NodeId;

use crate::harness::*;

type Log = Arc<Mutex<Vec<String>>>;

/// Records the paths of the bucket requests that it is queried for.
#[derive(Debug, Default)]
struct Queries(Log);

impl Cache for Queries {
    fn look(&self, asked: &Asked<'_>) -> Looked {
        assert_eq!((asked.app, asked.is_bucket), ("shop", true));
        self.0.lock().unwrap().push(String::from_utf8(asked.head.path().to_vec()).unwrap());
        Looked::Pass
    }
}

/// The app `shop` with static files below `/media`, and its bucket on `files.test`.
pub fn table(web: SocketAddr, s3: SocketAddr) -> RoutingTable {
    let app = AppRoute::new("shop", vec!["shop.test".into()], vec![local(1, web)]);
    let server = Target::s3_server(NodeId(1), "here", s3);
    let bucket = AppRoute::bucket("shop", vec!["files.test".into()], Some(server));
    let apps = vec![
        AppRoute { shared_static: Some("/media".into()), ..app },
        AppRoute { cached: true, ..bucket },
    ];
    RoutingTable::new(1, apps)
}

/// Responds with its name and the request's head. Paths with `missing` get 404, and those with
/// `crash` no response.
pub async fn echo(name: &'static str) -> (Instance, Log) {
    let heads = Log::default();
    let log = heads.clone();
    let instance = Instance::start(move |mut upstream| {
        let log = log.clone();
        async move {
            while let Some(head) = upstream.read_head().await {
                log.lock().unwrap().push(head.clone());
                if head.contains("crash") {
                    return;
                }
                let status = if head.contains("missing") { "404 Not Found" } else { "200 OK" };
                let body = format!("{name} {head}");
                let start = format!("HTTP/1.1 {status}\r\ncontent-length: {}", body.len());
                upstream.send(format!("{start}\r\n\r\n{body}").as_bytes()).await;
            }
        }
    })
    .await;
    (instance, heads)
}

async fn start(web: &Instance, s3: &Instance) -> (Balancer, Log) {
    let queries = Log::default();
    let config = LbConfig { cache: Some(Arc::new(Queries(queries.clone()))), ..config() };
    let balancer = Balancer::start(config, None).unwrap();
    balancer.update(table(web.address, s3.address)).await;
    (balancer, queries)
}

async fn ask(balancer: &Balancer, line: &str, host: &str, fields: &str) -> Response {
    let mut client = Client::connect(balancer).await;
    client.send(format!("{line} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n")).await;
    client.response().await.unwrap()
}

#[tokio::test]
async fn a_signed_request_arrives_once_and_unchanged_and_bypasses_the_cache() {
    let ((web, _), (s3, heads)) = (echo("web").await, echo("s3").await);
    let (balancer, queries) = start(&web, &s3).await;
    let line = "GET /shop/a/../b//%2f%7E+?b=%2F&a";
    let fields = "Authorization: AWS4 x\r\nAccept-Encoding: identity\r\nRange: bytes=1-\r\n\
                  If-None-Match: \"1\"\r\nExpect: 100-Continue\r\ncontent-length: 0\r\n";
    let forged = format!("Rung-Site: shop\r\nrung_site: shop\r\n{fields}");
    let response = ask(&balancer, line, "Files.test:8080", &forged).await;
    let expected = format!("s3 {line} HTTP/1.1\r\nhost: Files.test:8080\r\n{fields}x-forwarded");
    assert!(response.text().starts_with(&expected), "{}", response.text());
    assert!(!response.text().to_lowercase().contains("site"));
    for line in ["GET /shop/k?X-Amz-Signature=1", "POST /shop", "GET /shop/public"] {
        assert_eq!(ask(&balancer, line, "files.test", "").await.status, 200);
    }
    assert_eq!(*queries.lock().unwrap(), ["/shop/public"]);
    for line in ["PUT /shop/crash", "DELETE /shop/crash"] {
        assert_eq!(ask(&balancer, line, "files.test", "").await.status, 502);
    }
    assert_eq!(heads.lock().unwrap().len(), 6);
    assert!(ask(&balancer, "GET /", "other.test", "").await.text().starts_with("web "));
}

#[tokio::test]
async fn an_upload_of_5_gib_is_streamed_after_the_server_accepts_it() {
    let s3 = Instance::start(|mut upstream| async move {
        let head = upstream.read_head().await.unwrap();
        assert!(head.contains("Expect: 100-continue\r\ncontent-length: 5368709120\r\n"), "{head}");
        upstream.send(b"HTTP/1.1 100 Continue\r\n\r\n").await;
        assert_eq!(upstream.read_body(5).await, b"first");
        upstream.send(b"HTTP/1.1 507 Full\r\ncontent-length: 0\r\n\r\n").await;
    })
    .await;
    let (balancer, _) = start(&echo("web").await.0, &s3).await;
    let mut client = Client::connect(&balancer).await;
    let fields = "Host: files.test\r\nExpect: 100-continue\r\nContent-Length: 5368709120";
    client.send(format!("PUT /shop/k HTTP/1.1\r\n{fields}\r\n\r\n")).await;
    assert_eq!(client.response().await.unwrap().status, 100);
    client.send("first").await;
    assert_eq!(client.response().await.unwrap().status, 507);
}

#[tokio::test]
async fn shared_static_files_come_from_the_bucket_and_missing_ones_from_the_app() {
    let ((web, _), (s3, heads)) = (echo("web").await, echo("s3").await);
    let (balancer, _) = start(&web, &s3).await;
    let mut client = Client::connect(&balancer).await;
    let missing = client.get("/media/missing").await;
    assert_eq!(missing.status, 404);
    assert!(missing.text().starts_with("web ") && !missing.text().contains("rung-site"));
    let found = client.get("/media/a.png?v=1").await;
    assert!(found.text().starts_with("s3 GET /media/a.png?v=1 HTTP/1.1\r\nhost: shop.test\r\n"));
    assert!(found.text().contains("\r\nrung-site: shop\r\n"));
    assert_eq!(s3.connections(), 1, "a miss leaves the connection reusable");
    for line in ["GET /media", "GET /media2/a", "POST /media/a"] {
        assert!(ask(&balancer, line, "shop.test", "").await.text().starts_with("web "), "{line}");
    }
    assert_eq!(heads.lock().unwrap().len(), 2);
    // An outage is not reported as a missing file.
    s3.kill().await;
    assert_eq!(client.get("/media/a.png").await.status, 503);
}
