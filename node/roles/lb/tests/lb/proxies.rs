//! Behind another proxy: trusted `X-Forwarded-*` headers and the PROXY protocol.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rung_lb::{AccessLog, Asked, Balancer, Cache, LbConfig, Looked, Networks, RateLimit};

use crate::harness::*;

pub fn networks(network: &str) -> Networks {
    Networks::new(&[network.parse().unwrap()])
}

/// Responds with the address and the scheme that it was given.
pub async fn reporter() -> Instance {
    Instance::start(|mut upstream| async move {
        while let Some(head) = upstream.read_head().await {
            let head = head.to_ascii_lowercase();
            let values = |name: &str| -> String {
                head.lines().filter_map(|line| line.strip_prefix(name)).collect()
            };
            let body = format!("{} {}", values("x-forwarded-for: "), values("x-forwarded-proto: "));
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            upstream.send(response.as_bytes()).await;
        }
    })
    .await
}

async fn via(client: &mut Client, addresses: &str, scheme: &str) -> Response {
    let fields = format!("X-Forwarded-For: {addresses}\r\nX-Forwarded-Proto: {scheme}");
    client.send(format!("GET /a HTTP/1.1\r\nHost: shop.test:8080\r\n{fields}\r\n\r\n")).await;
    client.response().await.unwrap()
}

/// Records the scheme of each lookup.
#[derive(Debug, Default)]
struct Schemes(Mutex<Vec<bool>>);

impl Cache for Schemes {
    fn look(&self, asked: &Asked<'_>) -> Looked {
        self.0.lock().unwrap().push(asked.https);
        Looked::Pass
    }
}

#[tokio::test]
async fn the_reported_client_reaches_the_app_the_cache_and_the_log_for_one_request() {
    let dir = tempfile::tempdir().unwrap();
    let (path, schemes) = (dir.path().join("access.log"), Arc::new(Schemes::default()));
    let access_log = AccessLog::File { path: path.clone(), max_bytes: 1 << 20, keep: 1 };
    let config = LbConfig { access_log, cache: Some(schemes.clone()), ..config() };
    let (instance, balancer) = (reporter().await, Balancer::start(config, None).unwrap());
    let mut table = one_app(&[instance.address]);
    (table.apps[0].trusted_proxies, table.apps[0].cached) = (networks("127.0.0.0/8"), true);
    balancer.update(table.clone()).await;
    let mut client = Client::connect(&balancer).await;
    let response = via(&mut client, "10.9.9.9, 192.0.2.1, 127.0.0.5", "https").await;
    assert_eq!(response.text(), "192.0.2.1 https");
    assert_eq!(client.get("/").await.text(), "127.0.0.1 http");
    table.apps[0].trusted_proxies = networks("192.0.2.0/24");
    balancer.update(table).await;
    assert_eq!(via(&mut client, "192.0.2.1", "https").await.text(), "127.0.0.1 http");
    assert_eq!(*schemes.0.lock().unwrap(), [true, false, false]);
    balancer.stop(Duration::from_secs(5)).await;
    let log = std::fs::read_to_string(path).unwrap();
    let reported: Vec<bool> = log.lines().map(|line| line.contains("\"192.0.2.1\"")).collect();
    assert_eq!(reported, [true, false, false], "{log}");
}

#[tokio::test]
async fn rate_limits_and_redirects_apply_to_the_reported_client() {
    let (instance, balancer) = (reporter().await, Balancer::start(config(), None).unwrap());
    let mut table = one_app(&[instance.address]);
    let app = &mut table.apps[0];
    (app.trusted_proxies, app.https_only) = (networks("127.0.0.1/32"), true);
    app.rate = Some(RateLimit { per_second: 0.001, burst: 1 });
    balancer.update(table).await;
    let mut client = Client::connect(&balancer).await;
    for visitor in 1..=20 {
        assert_eq!(via(&mut client, &format!("192.0.2.{visitor}"), "https").await.status, 200);
    }
    assert_eq!(via(&mut client, "192.0.2.99, 192.0.2.1", "https").await.status, 429);
    let plain = via(&mut client, "192.0.2.50", "http").await;
    assert_eq!((plain.status, plain.header("location")), (308, Some("https://shop.test/a")));
}

#[tokio::test]
async fn a_proxy_protocol_header_is_required_from_listed_peers() {
    let instance = reporter().await;
    let mut config = LbConfig { proxy_protocol: networks("127.0.0.0/8"), ..config() };
    config.timeouts.client_head = Duration::from_secs(1);
    let balancer = balancer(config, &[instance.address]).await;
    let v2_with_tls = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x14\xC0\0\x02\x02\x0A\0\0\x01\0\x01\0\x50\
                        \x20\0\x05\x01\0\0\0\0";
    for (header, expected) in [
        (b"PROXY TCP4 192.0.2.1 10.0.0.1 1 80\r\n".as_slice(), "192.0.2.1 http"),
        (b"PROXY UNKNOWN\r\n", "127.0.0.1 http"),
        (v2_with_tls, "192.0.2.2 https"),
    ] {
        let mut client = Client::connect(&balancer).await;
        client.stream.set_nodelay(true).unwrap();
        for piece in header.chunks(7) {
            client.send(piece).await;
        }
        assert_eq!(via(&mut client, "10.9.9.9", "http").await.text(), expected);
        assert_eq!(client.get("/").await.text(), expected);
    }
    for start in ["GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n", "PROXY TCP4 192.0", ""] {
        let mut client = Client::connect(&balancer).await;
        client.send(start).await;
        assert!(client.is_closed().await, "{start}");
    }
    assert_eq!(balancer.metrics().bad_proxy_headers, 1);
}

#[tokio::test]
async fn other_peers_cannot_send_a_proxy_protocol_header() {
    let instance = reporter().await;
    let config = LbConfig { proxy_protocol: networks("192.0.2.0/24"), ..config() };
    let balancer = balancer(config, &[instance.address]).await;
    let mut client = Client::connect(&balancer).await;
    client.send("PROXY TCP4 192.0.2.1 10.0.0.1 1 80\r\n").await;
    assert!(client.get("/").await.status >= 400);
    assert_eq!(instance.connections(), 0);
    assert_eq!(Client::connect(&balancer).await.get("/").await.text(), "127.0.0.1 http");
}
