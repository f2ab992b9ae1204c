//! HTTP/2 to instances, and gRPC through the balancer.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use rung_lb::{Balancer, RoutingTable};
use tokio::net::TcpStream;

use crate::harness::{self, Client, Instance, config, eventually, one_app, within};

/// What a server has seen.
#[derive(Default)]
pub struct Seen {
    calls: AtomicUsize,
    canceled: AtomicUsize,
    sent: AtomicUsize,
}

const FLOOD_BYTES: usize = 16 << 20;
const SMALL_MESSAGES: usize = 20_000;

fn ok() -> HeaderMap {
    HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())])
}

/// An HTTP/2 server whose paths name its behaviors.
pub async fn server() -> (Instance, Arc<Seen>) {
    let seen = Arc::new(Seen::default());
    let shared = seen.clone();
    let instance = Instance::start(move |upstream| {
        let seen = shared.clone();
        async move {
            upstream.stream.set_nodelay(true).unwrap();
            let mut builder = h2::server::Builder::new();
            let handshake = builder.data_frame_budget(64 << 20).handshake(upstream.stream);
            let Ok(mut connection) = handshake.await else { return };
            while let Some(Ok((request, respond))) = connection.accept().await {
                tokio::spawn(handle(request, respond, seen.clone()));
            }
        }
    });
    (instance.await, seen)
}

async fn handle(request: Request<RecvStream>, mut respond: SendResponse<Bytes>, seen: Arc<Seen>) {
    let is_first = seen.calls.fetch_add(1, SeqCst) == 0;
    let (request, mut body) = request.into_parts();
    assert_eq!(request.headers["te"], "trailers");
    assert_eq!(request.uri.host(), Some("shop.test"));
    let mut head = Response::builder().header("content-type", "application/grpc");
    match request.uri.path() {
        "/refuse-once" if is_first => return respond.send_reset(Reason::REFUSED_STREAM),
        "/reset" => return respond.send_reset(Reason::INTERNAL_ERROR),
        "/trailers-only" => {
            let head = head.header("grpc-status", 5).body(()).unwrap();
            return drop(respond.send_response(head, true));
        }
        "/length" => head = head.header("content-length", 4),
        _ => {}
    }
    let mut out = respond.send_response(head.body(()).unwrap(), false).unwrap();
    if request.uri.path() == "/flood" {
        for _ in 0..FLOOD_BYTES / 16_384 {
            send(&mut out, vec![7; 16_384].into()).await;
            seen.sent.fetch_add(16_384, SeqCst);
        }
    }
    while let Some(data) = body.data().await {
        let Ok(data) = data else {
            seen.canceled.fetch_add(1, SeqCst);
            return;
        };
        let length = data.len();
        send(&mut out, data).await;
        body.flow_control().release_capacity(length).unwrap();
    }
    if request.uri.path() == "/small" {
        (0..SMALL_MESSAGES)
            .for_each(|_| out.send_data(Bytes::from_static(b"12345"), false).unwrap());
    }
    out.send_trailers(ok()).unwrap();
}

/// Sends as the window allows.
async fn send(stream: &mut SendStream<Bytes>, mut data: Bytes) {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        while stream.capacity() == 0 {
            let Some(Ok(_)) = poll_fn(|cx| stream.poll_capacity(cx)).await else { return };
        }
        let piece = data.split_to(stream.capacity().min(data.len()));
        stream.send_data(piece, false).unwrap();
    }
}

pub fn with_h2c(mut table: RoutingTable) -> RoutingTable {
    let app = &mut table.apps[0];
    app.h2c_instances = app.instances.iter().map(|target| target.id).collect();
    table
}

/// A client with prior knowledge.
pub async fn connect(balancer: &Balancer) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(balancer.http_address()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 20).data_frame_budget(64 << 20);
    let (requests, connection) = builder.handshake(stream).await.unwrap();
    tokio::spawn(connection);
    requests
}

async fn start(instance: &Instance) -> (Balancer, SendRequest<Bytes>) {
    let balancer = Balancer::start(config(), None).unwrap();
    balancer.update(with_h2c(one_app(&[instance.address]))).await;
    let client = connect(&balancer).await;
    (balancer, client)
}

fn open(client: &mut SendRequest<Bytes>, path: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let request = Request::post(format!("http://shop.test{path}"));
    let request = request.header("content-type", "application/grpc").header("te", "trailers");
    client.send_request(request.body(()).unwrap(), false).unwrap()
}

/// The rest of the messages, and the gRPC status.
async fn finish(response: Response<RecvStream>) -> (Vec<u8>, u16) {
    let (head, mut body) = response.into_parts();
    assert_eq!(head.status, 200);
    let is_trailers_only = head.headers.contains_key("grpc-status");
    assert!(!is_trailers_only || body.is_end_stream(), "the headers must end the stream");
    let mut messages = Vec::new();
    while let Some(data) = within(body.data()).await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        messages.extend_from_slice(&data);
    }
    let trailers = within(body.trailers()).await.unwrap().unwrap_or(head.headers);
    (messages, trailers["grpc-status"].to_str().unwrap().parse().unwrap())
}

pub async fn call(client: &mut SendRequest<Bytes>, path: &str, message: &[u8]) -> (Vec<u8>, u16) {
    let (response, mut stream) = open(client, path);
    stream.send_data(Bytes::copy_from_slice(message), true).unwrap();
    finish(within(response).await.unwrap()).await
}

#[tokio::test]
async fn unary_calls_keep_their_trailers_and_reuse_a_connection() {
    let (instance, _) = server().await;
    let (_balancer, mut client) = start(&instance).await;
    for _ in 0..200 {
        assert_eq!(call(&mut client, "/echo", b"ping").await, (b"ping".to_vec(), 0));
    }
    assert_eq!(call(&mut client, "/length", b"ping").await, (b"ping".to_vec(), 0));
    assert_eq!(call(&mut client, "/echo", b"").await, (vec![], 0));
    assert_eq!(instance.connections(), 1);
    assert_eq!(call(&mut client, "/trailers-only", b"ping").await, (vec![], 5));
    let large: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    assert!(call(&mut client, "/echo", &large).await == (large, 0));
}

#[tokio::test]
async fn messages_pass_both_ways_until_the_client_cancels() {
    let (instance, seen) = server().await;
    let (balancer, mut client) = start(&instance).await;
    let (response, mut stream) = open(&mut client, "/echo");
    let mut response = within(response).await.unwrap();
    for message in ["one", "two", "three"] {
        stream.send_data(message.into(), false).unwrap();
        assert_eq!(within(response.body_mut().data()).await.unwrap().unwrap(), message);
    }
    stream.send_reset(Reason::CANCEL);
    eventually("the server sees it", || seen.canceled.load(SeqCst) == 1).await;
    eventually("it is over", || balancer.in_flight(rung_proto::InstanceId(1)) == 0).await;
    assert_eq!(call(&mut client, "/echo", b"next").await.1, 0);
}

#[tokio::test]
async fn a_client_that_does_not_read_stalls_only_its_own_stream() {
    let (instance, seen) = server().await;
    let (_balancer, mut client) = start(&instance).await;
    let (response, mut stream) = open(&mut client, "/flood");
    stream.send_data(Bytes::new(), true).unwrap();
    let response = within(response).await.unwrap();
    eventually("the buffers fill", || seen.sent.load(SeqCst) > 1 << 20).await;
    for _ in 0..200 {
        assert_eq!(call(&mut client, "/echo", b"ping").await.1, 0);
    }
    assert!(seen.sent.load(SeqCst) < 3 << 20, "{} bytes", seen.sent.load(SeqCst));
    let (messages, status) = finish(response).await;
    assert_eq!((messages.len(), status), (FLOOD_BYTES, 0));
}

#[tokio::test]
async fn a_burst_of_small_messages_passes_in_both_directions() {
    let (instance, _) = server().await;
    let (_balancer, mut client) = start(&instance).await;
    let (response, mut stream) = open(&mut client, "/small");
    (0..SMALL_MESSAGES)
        .for_each(|_| stream.send_data(Bytes::from_static(b"12345"), false).unwrap());
    stream.send_data(Bytes::new(), true).unwrap();
    let (messages, status) = finish(within(response).await.unwrap()).await;
    assert_eq!((messages.len(), status), (2 * 5 * SMALL_MESSAGES, 0));
}

#[tokio::test]
async fn only_a_refused_stream_is_retried() {
    let (instance, seen) = server().await;
    let (_balancer, mut client) = start(&instance).await;
    assert_eq!(call(&mut client, "/refuse-once", b"ping").await, (b"ping".to_vec(), 0));
    assert_eq!(call(&mut client, "/reset", b"ping").await, (vec![], 14));
    assert_eq!(seen.calls.load(SeqCst), 3);
}

#[tokio::test]
async fn the_errors_of_the_balancer_are_grpc_statuses() {
    let (instance, _) = server().await;
    let mut config = config();
    config.timeouts.wait = Duration::ZERO;
    let balancer = Balancer::start(config, None).unwrap();
    let mut client = connect(&balancer).await;
    assert_eq!(call(&mut client, "/echo", b"").await.1, 12, "no app");
    let mut table = with_h2c(one_app(&[instance.address]));
    table.apps[0].rate = Some(rung_lb::RateLimit { per_second: 0.001, burst: 2 });
    balancer.update(table).await;
    let (response, _stream) = open(&mut client, "/echo");
    let response = within(response).await.unwrap();
    instance.kill().await;
    assert_eq!(finish(response).await.1, 14, "the instance died during the call");
    assert_eq!(call(&mut client, "/echo", b"").await.1, 14, "no instance");
    assert_eq!(call(&mut client, "/echo", b"").await.1, 8, "rate limit");
}

#[tokio::test]
async fn an_http1_client_reaches_an_http2_instance() {
    let (instance, _) = server().await;
    let (balancer, _) = start(&instance).await;
    let mut client = Client::connect(&balancer).await;
    let post = "POST /echo HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 4\r\n";
    client.send(format!("{post}\r\nping")).await;
    assert_eq!(client.response().await.unwrap().text(), "ping");
    client.send("HEAD /length HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
    assert_eq!(client.response_to(true).await.unwrap().header("content-length"), Some("4"));
    assert_eq!(client.get("/a<b").await.status, 400, "no URI can hold this path");
    client.send(format!("{post}TE: trailers\r\nConnection: close\r\n\r\nping")).await;
    client.head().await.unwrap();
    let mut rest = harness::Upstream { stream: client.stream, buffer: client.buffer };
    let body = within(rest.read_until(b"\r\n\r\n")).await;
    assert_eq!(body, b"4\r\nping\r\n0\r\ngrpc-status: 0\r\n\r\n");
}

#[tokio::test]
async fn each_instance_is_reached_in_its_own_protocol() {
    let ((new, _), old) = (server().await, Instance::answering("old").await);
    let balancer = Balancer::start(config(), None).unwrap();
    let mut table = one_app(&[new.address, old.address]);
    table.apps[0].policy = rung_lb::Policy::RoundRobin;
    table.apps[0].h2c_instances = [rung_proto::InstanceId(1)].into();
    balancer.update(table).await;
    let mut client = Client::connect(&balancer).await;
    let mut bodies = [client.get("/echo").await.body, client.get("/echo").await.body];
    bodies.sort();
    assert_eq!(bodies, [b"".to_vec(), b"old".to_vec()]);
}
