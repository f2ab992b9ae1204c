//! `ctl dashboard`: what its port accepts. tests/clients/dashboard tests the pages.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Child;
use tokio::time::timeout;

use crate::fake::Script;
use crate::run::{PATIENCE, World};

const DRAIN: &str = r#"{"change":{"kind":"drain","node":"n2"},"dry_run":true,"requested_by":"x"}"#;

struct Dashboard {
    _ctl: Child,
    address: String,
    ticket: String,
}

impl Dashboard {
    async fn start(world: &World) -> Self {
        let mut ctl = world.start(&["dashboard"]);
        let mut lines = BufReader::new(ctl.stdout.take().unwrap()).lines();
        let url = timeout(PATIENCE, lines.next_line()).await.unwrap().unwrap().unwrap();
        let (address, ticket) =
            url.strip_prefix("http://").unwrap().split_once("/#ticket=").unwrap();
        Self { _ctl: ctl, address: address.to_owned(), ticket: ticket.to_owned() }
    }

    /// `target` is a method and a path. Returns the status and the body.
    async fn send(&self, target: &str, headers: &str, body: &str) -> (u16, String) {
        let length = body.len();
        let request = format!(
            "{target} HTTP/1.1\r\n{headers}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(PATIENCE, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    /// Returns the headers of a request with the session.
    async fn log_in(&self) -> String {
        let (status, session) = self.send("POST /session", &bearer(&self.ticket), "").await;
        assert_eq!(status, 200);
        bearer(session.trim_matches('"'))
    }
}

fn bearer(secret: &str) -> String {
    format!("host: localhost\r\nauthorization: Bearer {secret}\r\n")
}

#[tokio::test]
async fn the_link_opens_one_session_and_only_for_this_site() {
    let world = World::new().await;
    let dashboard = Dashboard::start(&world).await;
    let ticket = bearer(&dashboard.ticket);
    assert_eq!(dashboard.send("GET /", "host: localhost\r\n", "").await.0, 200);
    assert_eq!(dashboard.send("POST /session", &bearer("wrong"), "").await.0, 401);
    let session = dashboard.log_in().await;
    assert_eq!(dashboard.send("POST /session", &ticket, "").await.0, 401);
    for (headers, status) in [
        ("host: localhost\r\n".to_owned(), 401),
        (ticket, 401),
        (session.replace("localhost", "rebound.test"), 421),
        (format!("{session}sec-fetch-site: same-site\r\n"), 403),
    ] {
        assert_eq!(dashboard.send("GET /api/v1/status", &headers, "").await.0, status);
        assert_eq!(dashboard.send("POST /api/v1/operations", &headers, DRAIN).await.0, status);
    }
    assert!(world.fake.state().changes.is_empty());
    assert!(dashboard.send("GET /api/v1/status", &session, "").await.1.contains("photos"));
}

#[tokio::test]
async fn only_the_requests_of_the_pages_are_relayed() {
    let world = World::new().await;
    world.fake.state().script = Script::Plan(vec!["move the instances".to_owned()]);
    let dashboard = Dashboard::start(&world).await;
    let session = dashboard.log_in().await;
    for target in ["GET /api/v1/roles/db/photos/url", "POST /api/v1/tokens", "GET /metrics"] {
        assert_eq!(dashboard.send(target, &session, "").await.0, 403, "{target}");
    }
    let remove = r#"{"change":{"kind":"remove-app","app":"photos"}}"#;
    assert_eq!(dashboard.send("POST /api/v1/operations", &session, remove).await.0, 403);
    assert_eq!(dashboard.send("POST /api/v1/operations", &session, "{").await.0, 400);

    let (_, plan) = dashboard.send("POST /api/v1/operations", &session, DRAIN).await;
    assert!(plan.contains("move the instances"), "{plan}");
    let changes = world.fake.state().changes.clone();
    assert!(matches!(&changes[..], [it] if it.dry_run && it.requested_by.contains("ada")));
}

#[tokio::test]
async fn it_listens_only_on_a_loopback_address() {
    let ran = World::new().await.ctl(&["dashboard", "--listen", "0.0.0.0:0"]).await;
    assert!(ran.code == 2 && ran.err.contains("not a loopback address"), "{ran:?}");
}
