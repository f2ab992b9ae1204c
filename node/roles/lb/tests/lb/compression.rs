//! Compression of the responses of instances.

use std::io::{Read, Write};
use std::sync::Arc;

use rung_lb::body::BodyDecoder;
use rung_lb::head::BodyLength;
use rung_lb::{AppRoute, Balancer, RoutingTable};
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;

use crate::harness::*;

const HTML: &str = "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\n";
const GZIP: &str = "Accept-Encoding: gzip, br\r\n";

fn text(lines: u64) -> String {
    (0..lines)
        .map(|line| format!("<p>{}</p>\n", line.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect()
}

fn with_length(head: &str, body: &str) -> String {
    format!("{head}content-length: {}\r\n\r\n{body}", body.len())
}

fn chunk(data: &str) -> String {
    format!("{:x}\r\n{data}\r\n", data.len())
}

/// Responds as a function of the request's head says, and closes after `connection: close`.
async fn instance(respond: impl Fn(&str) -> String + Clone + Send + Sync + 'static) -> Instance {
    Instance::start(move |mut upstream| {
        let respond = respond.clone();
        async move {
            while let Some(head) = upstream.read_head().await {
                let response = respond(&head);
                upstream.send(response.as_bytes()).await;
                if response.contains("connection: close") {
                    break;
                }
            }
        }
    })
    .await
}

async fn compressing(instance: &Instance) -> Balancer {
    let balancer = Balancer::start(rung_lb::LbConfig { threads: 1, ..config() }, None).unwrap();
    let app = AppRoute::new("shop", vec!["shop.test".into()], vec![local(1, instance.address)]);
    let apps = vec![AppRoute { compress: true, ..app }];
    balancer.update(RoutingTable::new(1, apps)).await;
    balancer
}

async fn request(client: &mut Client, line: &str, headers: &str) -> Response {
    client.send(format!("{line} HTTP/1.1\r\nHost: shop.test\r\n{headers}\r\n")).await;
    client.response_to(line.starts_with("HEAD")).await.unwrap()
}

fn decoded(response: &Response) -> String {
    let mut reader: Box<dyn Read> = match response.header("content-encoding") {
        Some("gzip") => Box::new(flate2::read::GzDecoder::new(&response.body[..])),
        Some("zstd") => Box::new(zstd::Decoder::new(&response.body[..]).unwrap()),
        _ => Box::new(&response.body[..]),
    };
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    text
}

#[tokio::test]
async fn bodies_of_every_framing_are_compressed_and_connections_are_reused() {
    let instance = instance(|head| match head.split(' ').nth(1).unwrap() {
        "/length" => with_length(HTML, &text(50_000)),
        "/chunked" => {
            let chunks: String = text(50_000).split_inclusive('\n').map(chunk).collect();
            format!("{HTML}transfer-encoding: chunked\r\n\r\n{chunks}0\r\n\r\n")
        }
        _ => format!("{HTML}connection: close\r\n\r\n{}", text(50_000)),
    })
    .await;
    let balancer = compressing(&instance).await;
    let (mut client, expected) = (Client::connect(&balancer).await, text(50_000));
    for path in ["/length", "/chunked", "/close"] {
        for (accepted, coding) in
            [("gzip, br", Some("gzip")), ("gzip, zstd", Some("zstd")), ("br, gzip;q=0", None)]
        {
            let header = format!("Accept-Encoding: {accepted}\r\n");
            let response = request(&mut client, &format!("GET {path}"), &header).await;
            assert_eq!(response.header("content-encoding"), coding, "{path}");
            assert_eq!(response.header("vary"), Some("Accept-Encoding"));
            assert!(decoded(&response) == expected, "{path} {coding:?}");
            assert_eq!(response.body.len() < expected.len() / 2, coding.is_some());
        }
    }
    assert_eq!(instance.connections(), 3, "only /close ends a connection");
}

#[tokio::test]
async fn other_responses_and_other_apps_are_left_alone() {
    let cases = [
        ("HTTP/1.1 200 OK\r\ncontent-type: image/png\r\n".to_owned(), 100),
        ("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n".to_owned(), 100),
        ("HTTP/1.1 200 OK\r\n".to_owned(), 100),
        ("HTTP/1.1 206 Partial Content\r\ncontent-type: text/html\r\n".to_owned(), 100),
        (format!("{HTML}cache-control: private, No-Transform\r\n"), 100),
        (format!("{HTML}content-encoding: br\r\n"), 100),
        (format!("{HTML}content-digest: sha-256=:AA==:\r\n"), 100),
        (HTML.to_owned(), 10),
    ];
    for (head, lines) in cases {
        let sent = with_length(&format!("{head}etag: \"a\"\r\n"), &text(lines));
        let instance = instance(move |_| sent.clone()).await;
        let balancer = compressing(&instance).await;
        let response = request(&mut Client::connect(&balancer).await, "GET /", GZIP).await;
        assert!(response.body == text(lines).as_bytes(), "{head}");
        assert_eq!(response.header("etag"), Some("\"a\""));
    }
    let instance = instance(|_| with_length(HTML, &text(100))).await;
    let plain = balancer(config(), &[instance.address]).await;
    let response = request(&mut Client::connect(&plain).await, "GET /", GZIP).await;
    assert_eq!((response.header("content-encoding"), response.header("vary")), (None, None));
}

#[tokio::test]
async fn an_app_that_compares_tags_as_strings_still_revalidates() {
    for (own, shown) in [("\"v1\"", "W/\"v1-rung-gzip\""), ("W/\"v1\"", "W/\"v1\"")] {
        let instance = instance(move |head| {
            let fields = format!("etag: {own}\r\nvary: Cookie\r\naccept-ranges: bytes\r\n");
            let whole = with_length(&format!("{HTML}{fields}"), &text(100));
            if head.contains(&format!("If-None-Match: {own}\r\n")) {
                format!("HTTP/1.1 304 Not Modified\r\n{fields}\r\n")
            } else if head.contains(&format!("If-Match: {own}\r\n")) {
                "HTTP/1.1 204 No Content\r\n\r\n".to_owned()
            } else if head.starts_with("HEAD") {
                whole.replace(&text(100), "")
            } else {
                whole
            }
        })
        .await;
        let balancer = compressing(&instance).await;
        let mut client = Client::connect(&balancer).await;
        let condition = format!("If-None-Match: {shown}\r\n");
        for (line, condition, status) in
            [("GET /", "", 200), ("HEAD /", "", 200), ("GET /", &condition, 304)]
        {
            let response = request(&mut client, line, &format!("{GZIP}{condition}")).await;
            assert_eq!((response.status, response.header("etag")), (status, Some(shown)));
            assert_eq!(response.header("vary"), Some("Cookie, Accept-Encoding"));
            assert_eq!(response.header("content-encoding").is_some(), status == 200);
            assert_eq!(
                response.header("content-length").or(response.header("accept-ranges")),
                None
            );
        }
        let without_gzip = request(&mut client, "GET /", &condition).await;
        assert_eq!(without_gzip.status, if own == shown { 304 } else { 200 });
        let deleted = request(&mut client, "DELETE /", &format!("If-Match: {shown}\r\n")).await;
        assert_eq!(deleted.status, 204);
    }
}

/// Reads a chunked body until its decompressed start equals `expected`.
async fn read_prefix(client: &mut Client, coding: &str, expected: &str) {
    let mut gzip = flate2::write::GzDecoder::new(Vec::new());
    let mut zstd = zstd::stream::write::Decoder::new(Vec::new()).unwrap();
    let mut chunks = BodyDecoder::new(BodyLength::Chunked);
    while gzip.get_ref() != expected.as_bytes() && zstd.get_ref() != expected.as_bytes() {
        if client.buffer.is_empty() {
            assert!(within(client.stream.read_buf(&mut client.buffer)).await.unwrap() > 0);
        }
        let step = chunks.decode(&client.buffer).unwrap();
        let decoder: &mut dyn Write = if coding == "gzip" { &mut gzip } else { &mut zstd };
        decoder.write_all(&client.buffer[step.skip..step.skip + step.data]).unwrap();
        decoder.flush().unwrap();
        client.buffer.drain(..step.skip + step.data);
    }
}

#[tokio::test]
async fn a_stream_is_not_delayed_and_one_that_is_cut_off_does_not_look_complete() {
    for coding in ["gzip", "zstd"] {
        let received = Arc::new(Notify::new());
        let signal = received.clone();
        let instance = Instance::start(move |mut upstream| {
            let signal = signal.clone();
            async move {
                upstream.read_head().await;
                let start = format!("{HTML}transfer-encoding: chunked\r\n\r\n{}", chunk("first"));
                upstream.send(start.as_bytes()).await;
                signal.notified().await;
            }
        })
        .await;
        let balancer = compressing(&instance).await;
        let mut client = Client::connect(&balancer).await;
        let head =
            format!("GET / HTTP/1.1\r\nHost: shop.test\r\nAccept-Encoding: {coding}\r\n\r\n");
        client.send(head).await;
        assert!(client.head().await.unwrap().1.contains(&format!("content-encoding: {coding}")));
        read_prefix(&mut client, coding, "first").await;
        received.notify_one();
        // The connection may also be reset.
        let _ = within(client.stream.read_to_end(&mut client.buffer)).await;
        assert_eq!(find(&client.buffer, b"0\r\n\r\n"), None);
    }
}

#[tokio::test]
async fn a_site_without_processes_refuses_other_methods_at_once() {
    let balancer = Balancer::start(config(), None).unwrap();
    let app = AppRoute::new("shop", vec!["shop.test".into()], Vec::new());
    let apps = vec![AppRoute { is_static_only: true, ..app }];
    balancer.update(RoutingTable::new(1, apps)).await;
    let response = request(&mut Client::connect(&balancer).await, "POST /", "").await;
    assert_eq!(response.status, 405);
    assert_eq!(response.header("allow"), Some("GET, HEAD"));
}
