//! The operator port: identity, revocation and limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_admin::Limits;
use rung_api::{OperatorRole, OperatorToken};
use rung_proto::{Code, Failure, Role};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::fake::Script;
use crate::fake_remote::RemoteNode;
use crate::wire::{Answered, PATIENCE, exchange, over_unix, until};

async fn connect(node: &RemoteNode) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(node.operators.ca.clone()).unwrap();
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(node.address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    TlsConnector::from(Arc::new(config)).connect("node".try_into().unwrap(), stream).await.unwrap()
}

fn head(token: Option<&OperatorToken>, method: &str, path: &str, headers: &str) -> String {
    let bearer = token.map(|token| format!("authorization: Bearer {token}\r\n"));
    let bearer = bearer.unwrap_or_default();
    format!("{method} /api/v1/{path} HTTP/1.1\r\nhost: n1\r\n{bearer}{headers}\r\n")
}

pub async fn call(
    node: &RemoteNode,
    token: Option<&OperatorToken>,
    method: &str,
    path: &str,
    body: &str,
) -> Answered {
    let headers = format!("connection: close\r\ncontent-length: {}\r\n", body.len());
    exchange(connect(node).await, (head(token, method, path, &headers) + body).as_bytes()).await
}

async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        bytes.push(timeout(PATIENCE, stream.read_u8()).await.unwrap().unwrap());
    }
    String::from_utf8(bytes).unwrap()
}

async fn closed(mut stream: impl AsyncRead + Unpin) {
    // A reset counts as well.
    let _ = timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await.expect("it stays open");
}

#[tokio::test]
async fn the_login_page_needs_no_token_and_other_sites_cannot_use_one() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    for (path, status) in [("/", 200), ("/login-method", 200), ("/metrics", 401)] {
        let request = format!("GET {path} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n");
        assert_eq!(exchange(connect(&node).await, request.as_bytes()).await.status, status);
    }
    let token = node.operators.add("ada", OperatorRole::Admin, None);
    for (site, status) in [("same-origin", 200), ("same-site", 403), ("cross-site", 403)] {
        let headers = format!("connection: close\r\nsec-fetch-site: {site}\r\n");
        let request = head(Some(&token), "GET", "status", &headers);
        assert_eq!(exchange(connect(&node).await, request.as_bytes()).await.status, status);
    }
}

#[tokio::test]
async fn metrics_need_a_token_that_may_inspect_every_app() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    for (token, status) in [
        (node.operators.add("prometheus", OperatorRole::Viewer, None), 200),
        (node.operators.add("ci", OperatorRole::Deployer, Some("photos")), 403),
    ] {
        let request = head(Some(&token), "GET", "metrics", "connection: close\r\n");
        let request = request.replace("/api/v1", "");
        let response = exchange(connect(&node).await, request.as_bytes()).await;
        assert_eq!((response.status, response.body.contains("revenue")), (status, status == 200));
    }
}

#[tokio::test]
async fn a_change_carries_the_identity_of_its_token_whatever_the_body_claims() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    node.fake.state().script = Script::Nothing;
    let token = node.operators.add("ci", OperatorRole::Deployer, Some("photos"));
    let body = format!(
        r#"{{"change":{{"kind":"rollback","app":"photos"}},"requested_by":"root","token_hash":"{}"}}"#,
        "07".repeat(32)
    );
    assert_eq!(call(&node, Some(&token), "POST", "operations", &body).await.status, 200);
    assert_eq!(over_unix(root.path(), "POST", "/api/v1/operations", &body).await.status, 200);
    let changes = node.fake.state().changes.clone();
    assert_eq!(changes[0].requested_by, "operator ci (for root)");
    assert_eq!(changes[0].token_hash, Some(node.operators.state().operators[0].token_hash));
    assert_eq!(changes[1].token_hash, None);

    assert_eq!(call(&node, Some(&token), "GET", "databases/other/url", "").await.status, 403);
    assert_eq!(call(&node, Some(&token), "GET", "databases/photos/url", "").await.status, 200);
    assert_eq!(node.operators.state().audit, ["read the password of the database photos"]);
}

#[tokio::test]
async fn a_deployer_whose_app_is_named_like_a_role_never_gets_the_logs_of_that_role() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    for (role, app) in [(OperatorRole::Deployer, Some("queue")), (OperatorRole::Viewer, None)] {
        let token = node.operators.add(role.name(), role, app);
        for path in ["logs?app=queue&role=queue", "logs/search?app=queue&role=queue"] {
            assert_eq!(call(&node, Some(&token), "GET", path, "").await.status, 200);
        }
    }
    let roles: Vec<_> = node.fake.state().log_queries.iter().map(|query| query.role).collect();
    assert_eq!(roles, [None, Some(Role::Queue)]);
    let roles: Vec<_> = node.fake.state().log_searches.iter().map(|search| search.role).collect();
    assert_eq!(roles, [None, Some(Role::Queue)]);
}

#[tokio::test]
async fn revocation_closes_the_streams_and_consoles_of_that_token_only() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    let token = node.operators.add("ci", OperatorRole::Deployer, Some("photos"));
    let other = node.operators.add("ada", OperatorRole::Viewer, None);
    let open = async |token, path, headers, end| {
        let mut stream = connect(&node).await;
        stream.write_all(head(Some(token), "GET", path, headers).as_bytes()).await.unwrap();
        read_until(&mut stream, end).await;
        stream
    };
    let logs = open(&token, "logs?app=photos&follow=true", "", "line 2").await;
    let mut events = open(&other, "events?follow=true", "", "photos 4").await;
    let mut run = node.fake.accept_attach();
    let upgrade = "connection: upgrade\r\nupgrade: rung-run\r\n";
    let mut console = open(&token, "runs/5/attach", upgrade, "\r\n\r\n").await;
    console.write_all(b"input").await.unwrap();
    read_until(&mut run, "input").await;

    let revoked = Instant::now();
    node.operators.state().operators.remove(0);
    tokio::join!(closed(logs), closed(console), closed(run));
    assert!(revoked.elapsed() < Duration::from_secs(10));
    let source = node.fake.state().log_sender.clone().unwrap();
    until("the logs are no longer collected", || source.is_closed()).await;
    assert_eq!(call(&node, Some(&token), "GET", "status", "").await.status, 401);
    node.fake.add_event(crate::fake::event(20, "note", "still open"));
    read_until(&mut events, "still open").await;

    node.operators.state().is_cut_off = true;
    closed(events).await;
    assert_eq!(call(&node, Some(&other), "GET", "status", "").await.status, 503);
    timeout(PATIENCE, node.server.stop()).await.unwrap();
    assert!(TcpStream::connect(node.address).await.is_err());
}

#[tokio::test]
async fn a_connection_cannot_switch_to_a_token_that_is_not_watched() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    let viewer = node.operators.add("viewer", OperatorRole::Viewer, None);
    let admin = node.operators.add("admin", OperatorRole::Admin, None);
    let both = head(Some(&viewer), "GET", "login", "") + &head(Some(&admin), "GET", "audit", "");
    let answered = exchange(connect(&node).await, both.as_bytes()).await;
    assert!(
        answered.status == 200 && answered.body.contains("only one token"),
        "{}",
        answered.body
    );
}

#[tokio::test]
async fn failed_attempts_are_rate_limited_and_silent_clients_are_dropped() {
    let root = tempfile::tempdir().unwrap();
    let limits = Limits { head: Duration::from_secs(2), ..Limits::default() };
    let node = RemoteNode::start(root.path(), limits, 3).await;
    let token = node.operators.add("ada", OperatorRole::Viewer, None);
    // A refusal by role is not a failed attempt.
    for _ in 0..4 {
        assert_eq!(call(&node, Some(&token), "GET", "audit", "").await.status, 403);
    }
    let guess = OperatorToken::random(token.ca_hash);
    for _ in 0..3 {
        let refused = call(&node, Some(&guess), "GET", "status", "").await;
        assert_eq!((refused.status, refused.json::<Failure>().code), (401, Code::TokenInvalid));
    }
    let limited = call(&node, Some(&guess), "GET", "status", "").await;
    assert!(limited.status == 429 && limited.header("retry-after").is_some(), "{}", limited.head);
    assert_eq!(call(&node, Some(&token), "GET", "login", "").await.status, 200);
    let before_handshake = TcpStream::connect(node.address).await.unwrap();
    tokio::join!(closed(before_handshake), closed(connect(&node).await));
}

#[tokio::test]
async fn idle_connections_are_evicted_in_favor_of_a_new_client() {
    let root = tempfile::tempdir().unwrap();
    let limits = Limits { head: PATIENCE * 10, ..Limits::default() };
    let node = RemoteNode::start(root.path(), limits, 3).await;
    let token = node.operators.add("ada", OperatorRole::Viewer, None);
    let mut idle = Vec::new();
    for _ in 0..64 {
        idle.push(TcpStream::connect(node.address).await.unwrap());
    }
    assert_eq!(call(&node, Some(&token), "GET", "login", "").await.status, 200);
    closed(idle.remove(0)).await;
}

#[tokio::test]
async fn one_token_cannot_hold_all_connections_or_streams() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 3).await;
    let token = node.operators.add("ci", OperatorRole::Viewer, None);
    let other = node.operators.add("ada", OperatorRole::Viewer, None);
    let follow = async |token| {
        let mut stream = connect(&node).await;
        let request = head(Some(token), "GET", "events?follow=true", "");
        stream.write_all(request.as_bytes()).await.unwrap();
        read_until(&mut stream, "\r\n").await.contains("200").then_some(stream)
    };
    let mut streams = Vec::new();
    for _ in 0..Limits::default().streams / 2 {
        streams.push(follow(&token).await.unwrap());
    }
    let refused = call(&node, Some(&token), "GET", "login", "").await;
    assert_eq!(refused.json::<Failure>().code, Code::Overloaded);
    assert!(follow(&other).await.is_some());
    streams.pop();
    timeout(PATIENCE, async { while follow(&token).await.is_none() {} }).await.unwrap();
}
