//! Custom error pages and maintenance mode.

use std::time::Duration;

use rung_lb::{Balancer, CustomPage, PageKind, RateLimit};

use crate::harness::*;

fn page(kind: PageKind, body: &'static str) -> CustomPage {
    CustomPage { kind, content_type: "text/html; charset=utf-8", body: body.into() }
}

#[tokio::test]
async fn custom_pages_replace_only_the_errors_of_the_balancer() {
    let mut config = config();
    config.timeouts.wait = Duration::ZERO;
    let balancer = Balancer::start(config, None).unwrap();
    let mut table = one_app(&[]);
    let pages = vec![page(PageKind::Status(503), "down"), page(PageKind::Default, "sorry")];
    table.apps[0].error_pages = pages.clone();
    balancer.update(table).await;
    let mut client = Client::connect(&balancer).await;
    let response = client.get("/").await;
    assert_eq!((response.status, response.text()), (503, "down"));
    assert_eq!(response.header("cache-control"), Some("no-store"));
    client.send("HEAD / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response_to(true).await.unwrap().header("content-length"), Some("4"));
    client.send("GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n").await;
    assert!(client.response().await.unwrap().text().starts_with("{\"status\":503"));

    let instance = Instance::start(|mut upstream| async move {
        upstream.read_head().await;
        upstream.send(b"HTTP/1.1 503 Busy\r\ncontent-length: 3\r\n\r\napp").await;
    })
    .await;
    let mut table = one_app(&[instance.address]);
    table.apps[0].error_pages = pages;
    table.apps[0].rate = Some(RateLimit { per_second: 0.001, burst: 1 });
    balancer.update(table).await;
    assert_eq!(client.get("/").await.text(), "app");
    let response = client.get("/").await;
    assert_eq!((response.status, response.text()), (429, "sorry"));
}

#[tokio::test]
async fn in_maintenance_only_acme_challenges_are_served() {
    let instance = Instance::answering("app").await;
    let balancer = Balancer::start(config(), None).unwrap();
    balancer.set_proofs([("token".to_owned(), "proof".to_owned())].into());
    let mut table = one_app(&[instance.address]);
    table.apps[0].maintenance = true;
    let mut client = Client::connect(&balancer).await;
    for (added, expected) in [
        (page(PageKind::Status(502), "502"), "The app is down for maintenance"),
        (page(PageKind::Default, "any error"), "any error"),
        (page(PageKind::Status(503), "unavailable"), "unavailable"),
        (page(PageKind::Maintenance, "back soon"), "back soon"),
    ] {
        table.apps[0].error_pages.push(added);
        balancer.update(table.clone()).await;
        let response = client.get("/").await;
        assert_eq!((response.status, response.header("retry-after")), (503, Some("60")));
        assert_eq!(response.header("cache-control"), Some("no-store"));
        assert!(response.text().contains(expected), "{}", response.text());
    }
    assert_eq!(client.get("/.well-known/acme-challenge/token").await.text(), "proof");
    assert_eq!(client.get("/.well-known/acme-challenge/other").await.status, 503);
    assert_eq!(instance.connections(), 0);
    table.apps[0].maintenance = false;
    balancer.update(table).await;
    assert_eq!(client.get("/").await.text(), "app");
}
