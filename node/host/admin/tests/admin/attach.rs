//! Attaching to runs.

use std::path::Path;

use rung_admin::Limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::fake::{Fake, serve};
use crate::wire::{PATIENCE, connect, over_tcp, over_unix};

const PATH: &str = "/api/v1/runs/7/attach";

/// Requests the upgrade, and returns the response's status with the connection.
async fn attach(directory: &Path) -> (u16, UnixStream) {
    let mut stream = connect(directory).await;
    let request = format!(
        "GET {PATH} HTTP/1.1\r\nhost: n\r\nconnection: upgrade\r\nupgrade: rung-run\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (head[9..12].parse().unwrap(), stream)
}

async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut bytes = Vec::new();
    // Closing a socket that has unread input resets it, after the data that was sent.
    let _ = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut bytes)).await.unwrap();
    bytes
}

#[tokio::test]
async fn bytes_flow_both_ways_until_either_side_closes() {
    let (root, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let _server = serve(root.path(), &fake, Limits::default()).await;
    let mut node = fake.accept_attach();
    let (status, mut client) = attach(root.path()).await;
    assert_eq!(status, 101);
    client.write_all(b"input").await.unwrap();
    drop(client);
    assert_eq!(read_to_end(&mut node).await, b"input");

    let mut node = fake.accept_attach();
    let (_, mut client) = attach(root.path()).await;
    node.write_all(&[7; 60_000]).await.unwrap();
    drop(node);
    client.write_all(b"too late").await.unwrap();
    assert_eq!(read_to_end(&mut client).await, [7; 60_000]);
}

#[tokio::test]
async fn an_attachment_counts_as_a_stream_and_ends_with_the_server() {
    let (root, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let server = serve(root.path(), &fake, Limits { streams: 1, ..Limits::default() }).await;
    assert_eq!(attach(root.path()).await.0, 404);
    let (mut node, _unused) = (fake.accept_attach(), fake.accept_attach());
    let (status, mut client) = attach(root.path()).await;
    assert_eq!((status, attach(root.path()).await.0), (101, 503));
    server.stop().await;
    assert!(read_to_end(&mut client).await.is_empty());
    assert!(read_to_end(&mut node).await.is_empty());
}

#[tokio::test]
async fn attaching_needs_the_unix_socket_an_upgrade_and_a_number() {
    let (root, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let server = serve(root.path(), &fake, Limits::default()).await;
    let _node = fake.accept_attach();
    assert_eq!(over_unix(root.path(), "GET", PATH, "").await.status, 400);
    assert_eq!(over_unix(root.path(), "POST", PATH, "").await.status, 405);
    assert_eq!(over_unix(root.path(), "GET", "/api/v1/runs/x/attach", "").await.status, 400);
    let headers = ["host: 127.0.0.1", "upgrade: rung-run"];
    let public = over_tcp(server.tcp_addr(), "GET", PATH, &headers).await;
    assert!((400..500).contains(&public.status), "{}", public.head);
    assert_eq!(fake.state().attaches.len(), 1);
}
