//! Data streams: isolation, budgets, threads and failures.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_transport::{
    CallError, LinkShape, MeshLimits, MeshStream, OVER_LIMIT, StreamKind, Traffic, abort_code,
    run_data_thread,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::support::*;

const KIND: StreamKind = StreamKind(3);

/// Only an explicit close can end a connection in time.
fn limits() -> MeshLimits {
    MeshLimits { idle_timeout: HOUR, connect_timeout: LONG, ..MeshLimits::default() }
}

/// Node 1 is in the east, and node 2 in the west.
fn nodes(first: MeshLimits, second: MeshLimits) -> (Node, Node) {
    let cluster = Cluster::new();
    let a = cluster.node_with(1, Setup { limits: first, ..Setup::default() });
    let b = cluster.node_with(2, Setup { limits: second, dc: "west", ..Setup::default() });
    a.knows(&b);
    (a, b)
}

async fn accept(node: &mut Node) -> MeshStream {
    timeout(LONG, node.streams.recv()).await.expect("no stream arrived").unwrap().3
}

async fn connect(a: &Node, b: &mut Node, traffic: Traffic) -> (MeshStream, MeshStream) {
    (a.mesh.open(traffic, b.id, KIND, Bytes::new(), LONG).await.unwrap(), accept(b).await)
}

async fn assert_transfers(from: &mut MeshStream, to: &mut MeshStream) {
    let (sent, mut received) = (vec![7; 100_000], vec![0; 100_000]);
    let both = async { tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received)) };
    timeout(LONG, both).await.expect("the stream is blocked").unwrap();
    assert_eq!(sent, received);
}

async fn read_error(stream: &mut MeshStream) -> std::io::Error {
    timeout(LONG, stream.read(&mut [0])).await.expect("the stream is still open").unwrap_err()
}

#[tokio::test]
async fn more_unread_streams_than_a_connection_holds_block_no_other_stream() {
    let limits =
        MeshLimits { threads: 1, stream_window: 4096, connection_window: 1 << 19, ..limits() };
    let (a, mut b) = nodes(limits.clone(), limits);
    let mut unread = Vec::new();
    for _ in 0..1100 {
        let (ours, mut theirs) = connect(&a, &mut b, Traffic::http("video")).await;
        timeout(LONG, theirs.write_all(&[0; 4096])).await.expect("no credit").unwrap();
        assert!(theirs.write(&[0]).now_or_never().is_none(), "the window is not full");
        unread.push((ours, theirs));
    }
    let (mut ours, mut theirs) = connect(&a, &mut b, Traffic::http("video")).await;
    assert_transfers(&mut theirs, &mut ours).await;
}

#[tokio::test]
async fn an_app_at_the_limit_of_either_node_leaves_streams_for_other_apps_and_classes() {
    for is_local in [true, false] {
        let small = MeshLimits { max_streams: 16, ..limits() };
        let (a, mut b) = if is_local { nodes(small, limits()) } else { nodes(limits(), small) };
        let mut held = Vec::new();
        for _ in 0..14 {
            held.push(connect(&a, &mut b, Traffic::http("video")).await);
        }
        let refused = a.mesh.open(Traffic::http("video"), b.id, KIND, Bytes::new(), LONG).await;
        if is_local {
            assert!(matches!(refused, Err(CallError::Limit(_))), "{refused:?}");
        } else {
            assert_eq!(abort_code(&read_error(&mut refused.unwrap()).await), Some(OVER_LIMIT));
        }
        connect(&a, &mut b, Traffic::http("shop")).await;
        connect(&a, &mut b, Traffic::sessions("video")).await;
        held.clear();
        connect(&a, &mut b, Traffic::http("video")).await;
    }
}

#[tokio::test]
async fn windows_shrink_when_the_buffer_budget_is_used_up() {
    let limits = MeshLimits { stream_window: 512 << 10, buffer_bytes: 6 * (600 << 10), ..limits() };
    let (a, mut b) = nodes(limits.clone(), limits);
    let (content, mut held) = (vec![0; 1 << 20], Vec::new());
    for kib in [512, 256, 256, 64, 64] {
        let (mut ours, mut theirs) = connect(&a, &mut b, Traffic::http("video")).await;
        assert_eq!(theirs.write(&content).await.unwrap(), kib << 10);
        assert_eq!(ours.write(&content).await.unwrap().div_ceil(1024), kib);
        held.push((ours, theirs));
    }
}

#[tokio::test]
async fn idle_tunnels_leave_large_windows_for_requests() {
    let limits = MeshLimits { stream_window: 512 << 10, buffer_bytes: 6 * (2 << 20), ..limits() };
    let (a, mut b) = nodes(limits.clone(), limits);
    let (content, mut held) = (vec![0; 1 << 20], Vec::new());
    let tunnels = [512, 256, 256, 64, 64, 64].map(|kib| (Traffic::tunnel("chat"), kib));
    let requests = [512, 512, 256].map(|kib| (Traffic::http("chat"), kib));
    for (traffic, kib) in tunnels.into_iter().chain(requests) {
        let (ours, mut theirs) = connect(&a, &mut b, traffic).await;
        assert_eq!(theirs.write(&content).await.unwrap(), kib << 10);
        held.push((ours, theirs));
    }
    let (reduced, _theirs) = held.pop().unwrap();
    assert!(!reduced.is_undersized());
    held.pop();
    assert!(reduced.is_undersized());
    assert!(!held.pop().unwrap().0.is_undersized());
}

#[tokio::test]
async fn with_a_spare_connection_the_first_stream_of_a_thread_awaits_no_handshake() {
    let (a, b) = nodes(limits(), limits());
    let opens_at_once = || {
        let (mesh, to) = (a.mesh.clone(), b.id);
        let open = async move {
            let opening = mesh.open(Traffic::http("shop"), to, KIND, Bytes::new(), LONG);
            opening.now_or_never().is_some_and(|stream| stream.is_ok())
        };
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(run_data_thread(0, open))
        });
        thread.join().unwrap()
    };
    a.echo(&b).await.unwrap();
    assert!(!opens_at_once());
    let _spare = a.mesh.dial_ahead(b.id);
    eventually("there is a spare connection", opens_at_once).await;
    a.mesh.disconnect(b.id);
    a.echo(&b).await.unwrap();
    eventually("the spare connection is dialed again", opens_at_once).await;
}

#[tokio::test]
async fn the_threads_of_a_pool_reach_different_threads_and_end_their_streams() {
    let (a, mut b) = nodes(limits(), MeshLimits { threads: 4, ..limits() });
    for index in 0..4 {
        let ((stop, stopped), mesh, to) = (oneshot::channel::<()>(), a.mesh.clone(), b.id);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(run_data_thread(index, async {
                let stream = mesh.open(Traffic::http("shop"), to, KIND, Bytes::new(), LONG).await;
                stopped.await.unwrap();
                stream.unwrap()
            }))
        });
        let mut theirs = accept(&mut b).await;
        stop.send(()).unwrap();
        read_error(&mut theirs).await;
        read_error(&mut thread.join().unwrap()).await;
    }
    let expected: BTreeSet<_> = (0..4).map(|index| format!("rung-mesh-{index}")).collect();
    assert_eq!(*b.seen.stream_threads.lock().unwrap(), expected);
}

#[tokio::test]
async fn simulated_links_delay_both_directions() {
    let (a, mut b) = nodes(limits(), limits());
    let shape = Some(LinkShape { delay_ms: 40, ..LinkShape::default() });
    a.mesh.shape("west", shape);
    b.mesh.shape("east", shape);
    let (mut from, mut to) = connect(&a, &mut b, Traffic::sessions("shop")).await;
    for _ in 0..2 {
        let started = std::time::Instant::now();
        from.write_u8(1).await.unwrap();
        timeout(LONG, to.read_u8()).await.unwrap().unwrap();
        assert!(started.elapsed().as_millis() >= 40);
        std::mem::swap(&mut from, &mut to);
    }
    assert!(b.seen.stream_threads.lock().unwrap().iter().all(|it| it.starts_with("rung-mesh")));
}

#[tokio::test]
async fn streams_end_when_their_peer_is_declared_down_is_removed_or_stops() {
    for cause in ["down", "removed", "stops"] {
        let (a, mut b) = nodes(limits(), limits());
        let (mut ours, mut theirs) = connect(&a, &mut b, Traffic::REPLICATION).await;
        match cause {
            "down" => a.mesh.disconnect(b.id),
            "removed" => b.mesh.remove_peer(a.id),
            _ => a.mesh.close().await,
        }
        read_error(&mut ours).await;
        read_error(&mut theirs).await;
    }
}

#[tokio::test]
async fn streams_pass_a_firewall_that_admits_only_the_mesh_ports() {
    let (a, mut b) = nodes(limits(), limits());
    let firewall = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    a.mesh.set_peer(b.id, firewall.local_addr().unwrap());
    let ends = [a.mesh.local_addr(), b.mesh.local_addr()];
    tokio::spawn(async move {
        let mut packet = vec![0; 65_536];
        while let Ok((length, from)) = firewall.recv_from(&mut packet).await {
            if let Some(end) = ends.iter().position(|end| *end == from) {
                let _ = firewall.send_to(&packet[..length], ends[1 - end]).await;
            }
        }
    });
    let opened = a.mesh.open(Traffic::http("shop"), b.id, KIND, Bytes::new(), LONG / 4).await;
    assert_transfers(&mut opened.unwrap(), &mut accept(&mut b).await).await;
}
