//! Server spans and the propagation of `traceparent`.

use std::sync::{Arc, Mutex};

use rung_lb::{LbConfig, RequestSpan, TraceParent, Tracer};

use crate::harness::*;

const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Samples unless the client has decided otherwise.
#[derive(Debug, Default)]
struct Spans(Mutex<Vec<(TraceParent, Option<u64>, String)>>);

impl Tracer for Spans {
    fn is_sampled(&self, _: u128, is_parent_sampled: Option<bool>) -> bool {
        is_parent_sampled.unwrap_or(true)
    }

    fn record(&self, span: &RequestSpan<'_>) {
        let own = TraceParent { trace_id: span.trace_id, span_id: span.span_id, is_sampled: true };
        let text = format!("{} {} {}", span.method, span.path, span.status);
        self.0.lock().unwrap().push((own, span.parent_id, text));
    }
}

/// Responds with the values of the trace headers that it received.
async fn reporter() -> Instance {
    Instance::start(|mut upstream| async move {
        while let Some(head) = upstream.read_head().await {
            let head = head.to_ascii_lowercase();
            let fields = head.lines().filter(|line| line.starts_with("trace"));
            let values: Vec<_> = fields.map(|line| line.split_once(": ").unwrap().1).collect();
            let body = values.join(" ");
            let length = body.len();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
            upstream.send(response.as_bytes()).await;
        }
    })
    .await
}

#[tokio::test]
async fn the_app_continues_the_span_of_the_load_balancer() {
    let (instance, spans) = (reporter().await, Arc::new(Spans::default()));
    let config = LbConfig { tracer: Some(spans.clone()), ..config() };
    let balancer = balancer(config, &[instance.address]).await;
    let mut client = Client::connect(&balancer).await;
    let mut received = Vec::new();
    for fields in [
        format!("Traceparent: {}", PARENT.replace("-01", "-00")),
        format!("Tracestate: a=1\r\nTraceparent: {PARENT}"),
        format!("Tracestate: a=1\r\nTraceparent: {PARENT}\r\nTraceparent: {PARENT}"),
        format!(
            "Authorization: AWS4-HMAC-SHA256 SignedHeaders=traceparent\r\nTraceparent: {PARENT}"
        ),
    ] {
        client.send(format!("GET /a?key=secret HTTP/1.1\r\nHost: a\r\n{fields}\r\n\r\n")).await;
        received.push(client.response().await.unwrap().text().to_owned());
    }
    eventually("three spans", || spans.0.lock().unwrap().len() == 3).await;
    let spans = spans.0.lock().unwrap().clone();
    let parent = TraceParent::parse(PARENT.as_bytes()).unwrap();
    let unsampled = TraceParent::parse(received[0].as_bytes()).unwrap();
    assert_eq!((unsampled.trace_id, unsampled.is_sampled), (parent.trace_id, false));

    let (child, parent_id, text) = &spans[0];
    assert_eq!(received[1], format!("a=1 {}", child.to_header()));
    assert_eq!((child.trace_id, *parent_id), (parent.trace_id, Some(parent.span_id)));
    assert_ne!(child.span_id, parent.span_id);
    assert_eq!(text, "GET /a 200");

    let (root, parent_id, _) = &spans[1];
    assert_eq!((&received[2], *parent_id), (&root.to_header(), None));
    assert_ne!(root.trace_id, parent.trace_id);
    assert_eq!(received[3], PARENT);
}

#[test]
fn only_valid_headers_are_continued() {
    let parse = |text: &str| TraceParent::parse(text.as_bytes()).map(TraceParent::to_header);
    assert_eq!(parse(PARENT).unwrap(), PARENT);
    assert_eq!(parse(&format!("01{}9-more", &PARENT[2..54])).unwrap(), PARENT);
    for invalid in [
        format!("{PARENT}-more"),
        format!("ff{}", &PARENT[2..]),
        PARENT.to_uppercase(),
        PARENT.replace("00f067aa0ba902b7", "0000000000000000"),
        PARENT.replace("4bf9", "+bf9"),
        PARENT[..54].to_owned(),
    ] {
        assert_eq!(parse(&invalid), None, "{invalid}");
    }
}
