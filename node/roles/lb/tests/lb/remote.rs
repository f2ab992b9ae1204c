//! Instances on other nodes, over a real mesh.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rung_lb::{
    AppRoute, Balancer, PROXY_STREAM, Place, REFUSED, RoutingTable, Target, TargetState,
    UNREACHABLE, parse_stream_header,
};
use rung_proto::{ClusterId, InstanceId, NodeId};
use rung_test_nodes::start_mesh;
use rung_transport::{CertificateAuthority, Mesh};
use tokio::net::TcpStream;

use crate::harness::*;

/// A node that owns instances, as the web role does.
struct Owner {
    mesh: Mesh,
    instances: Arc<Mutex<HashMap<u64, SocketAddr>>>,
    /// Takes streams and does nothing with them, as a node that hangs.
    hangs: Arc<AtomicBool>,
    streams: Arc<AtomicUsize>,
}

fn mesh(ca: &CertificateAuthority, node: u64, stream: rung_transport::StreamHandler) -> Mesh {
    let call: rung_transport::CallHandler =
        Arc::new(|_| Box::pin(async { Ok(bytes::Bytes::new()) }));
    start_mesh(ca, NodeId(node), "here", call, stream)
}

impl Owner {
    fn start(ca: &CertificateAuthority, node: u64) -> Owner {
        let instances: Arc<Mutex<HashMap<u64, SocketAddr>>> = Arc::default();
        let (hangs, streams) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (known, hanging, counter) = (instances.clone(), hangs.clone(), streams.clone());
        let stream = Arc::new(
            move |_, kind, header: bytes::Bytes, mut stream: rung_transport::MeshStream| {
                assert_eq!(kind, PROXY_STREAM);
                counter.fetch_add(1, SeqCst);
                let (id, _flags) = parse_stream_header(&header).unwrap();
                let address = known.lock().unwrap().get(&id.0).copied();
                let hangs = hanging.load(SeqCst);
                tokio::spawn(async move {
                    if hangs {
                        return std::future::pending().await;
                    }
                    let Some(address) = address else { return stream.abort(REFUSED) };
                    match TcpStream::connect(address).await {
                        Ok(mut instance) => {
                            let _ = tokio::io::copy_bidirectional(&mut stream, &mut instance).await;
                        }
                        Err(_) => stream.abort(UNREACHABLE),
                    }
                });
            },
        );
        Owner { mesh: mesh(ca, node, stream), instances, hangs, streams }
    }

    fn has(&self, id: u64, address: SocketAddr) {
        self.instances.lock().unwrap().insert(id, address);
    }
}

fn remote(id: u64, node: u64) -> Target {
    Target {
        id: InstanceId(id),
        node: NodeId(node),
        dc: "here".into(),
        place: Place::Remote,
        state: TargetState::Ready,
        since_ms: 0,
    }
}

fn table(instances: Vec<Target>) -> RoutingTable {
    let app = AppRoute {
        policy: rung_lb::Policy::RoundRobin,
        ..AppRoute::new("shop", vec!["shop.test".into()], instances)
    };
    RoutingTable::new(1, vec![app])
}

/// A balancer on node 1 and owners on nodes 2 and 3.
fn cluster() -> (Balancer, Owner, Owner) {
    let ca = CertificateAuthority::create(ClusterId(7)).unwrap();
    let (two, three) = (Owner::start(&ca, 2), Owner::start(&ca, 3));
    let own = mesh(&ca, 1, Arc::new(|_, _, _, _| {}));
    own.set_peer(NodeId(2), two.mesh.local_addr());
    own.set_peer(NodeId(3), three.mesh.local_addr());
    (Balancer::start(config(), Some(own)).unwrap(), two, three)
}

#[tokio::test]
async fn requests_reach_instances_of_other_nodes_and_streams_are_used_again() {
    let (balancer, two, _three) = cluster();
    let instance = Instance::answering("far").await;
    two.has(1, instance.address);
    balancer.update(table(vec![remote(1, 2)])).await;
    let mut client = Client::connect(&balancer).await;
    for _ in 0..10 {
        assert_eq!(client.get("/").await.text(), "far");
    }
    assert_eq!(two.streams.load(SeqCst), 1);
    assert_eq!(instance.connections(), 1);
}

#[tokio::test]
async fn at_the_stream_limit_of_either_node_a_request_gets_503_and_the_instance_stays_in_use() {
    for is_local in [true, false] {
        let ca = CertificateAuthority::create(ClusterId(7)).unwrap();
        let (own, two) = (mesh(&ca, 1, Arc::new(|_, _, _, _| {})), Owner::start(&ca, 2));
        own.set_peer(NodeId(2), two.mesh.local_addr());
        let budget = if is_local { &own } else { &two.mesh }.budgets().remove(0);
        let all = budget.try_take(rung_budget::Tenant::NODE, budget.usage().max).unwrap();
        let mut config = config();
        config.timeouts.connect = Duration::from_secs(30);
        let balancer = Balancer::start(config, Some(own)).unwrap();
        let instance = Instance::answering("far").await;
        two.has(1, instance.address);
        balancer.update(table(vec![remote(1, 2)])).await;
        for _ in 0..10 {
            let response = Client::connect(&balancer).await.get("/").await;
            assert_eq!(response.status, 503);
            assert!(response.text().contains("limit of connections between nodes"));
        }
        drop(all);
        assert_eq!(Client::connect(&balancer).await.get("/").await.text(), "far");
    }
}

#[tokio::test]
async fn large_bodies_pass_the_mesh_both_ways() {
    let (balancer, two, _three) = cluster();
    let instance = Instance::start(|mut upstream| async move {
        while upstream.read_head().await.is_some() {
            let body = upstream.read_body(3_000_000).await;
            upstream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 3000000\r\n\r\n").await;
            upstream.send(&body).await;
        }
    })
    .await;
    two.has(1, instance.address);
    balancer.update(table(vec![remote(1, 2)])).await;
    let mut client = Client::connect(&balancer).await;
    let body: Vec<u8> = (0..3_000_000_u32).map(|at| at as u8).collect();
    for _ in 0..2 {
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3000000\r\n\r\n").await;
        client.send(&body).await;
        assert!(client.response().await.unwrap().body == body);
    }
}

#[tokio::test]
async fn any_request_goes_elsewhere_when_the_owner_refuses_it() {
    let (balancer, two, three) = cluster();
    let instance = Instance::start(|mut upstream| async move {
        while upstream.read_head().await.is_some() {
            let body = upstream.read_body(4).await;
            upstream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n").await;
            upstream.send(&body).await;
        }
    })
    .await;
    let dead = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    // Node 2 does not have instance 1, and instance 2 takes no connections.
    two.has(2, dead);
    three.has(3, instance.address);
    balancer.update(table(vec![remote(1, 2), remote(2, 2), remote(3, 3)])).await;
    let mut client = Client::connect(&balancer).await;
    for _ in 0..12 {
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nabcd").await;
        let response = client.response().await.unwrap();
        assert_eq!((response.status, response.text()), (200, "abcd"));
    }
    assert!(two.streams.load(SeqCst) >= 2, "it was asked");
}

#[tokio::test]
async fn a_safe_request_that_waits_at_a_suspected_node_is_tried_elsewhere() {
    let (balancer, two, three) = cluster();
    let instance = Instance::answering("alive").await;
    two.hangs.store(true, SeqCst);
    three.has(2, instance.address);
    balancer.update(table(vec![remote(1, 2)])).await;
    let balancer = Arc::new(balancer);
    let waiting: Vec<_> = ["GET", "POST"]
        .into_iter()
        .map(|method| {
            let balancer = balancer.clone();
            tokio::spawn(async move {
                let mut client = Client::connect(&balancer).await;
                client.send(format!("{method} / HTTP/1.1\r\nHost: a\r\n\r\n")).await;
                client.response().await.unwrap().status
            })
        })
        .collect();
    eventually("both wait", || two.streams.load(SeqCst) == 2).await;
    balancer.update(table(vec![remote(1, 2), remote(2, 3)])).await;
    balancer.avoid_node(NodeId(2), true);
    let mut waiting = waiting.into_iter();
    assert_eq!(within(waiting.next().unwrap()).await.unwrap(), 200);
    assert_eq!(balancer.in_flight(InstanceId(1)), 1, "the unsafe one waits on");
    let mut client = Client::connect(&balancer).await;
    for _ in 0..6 {
        assert_eq!(client.get("/").await.text(), "alive");
    }
    assert_eq!(two.streams.load(SeqCst), 2, "nothing more goes there");
    // The mesh gives the connection up: now the unsafe one knows, too.
    two.mesh.close().await;
    assert_eq!(within(waiting.next().unwrap()).await.unwrap(), 502);
}

#[tokio::test]
async fn a_retry_leaves_the_data_center_of_a_suspected_node_if_it_can() {
    for (last_dc, expected) in [("west", "last"), ("east", "next")] {
        let (balancer, two, three) = cluster();
        let (next, last) = (Instance::answering("next").await, Instance::answering("last").await);
        two.hangs.store(true, SeqCst);
        (2..=9).for_each(|id| three.has(id, next.address));
        three.has(10, if last_dc == "west" { last.address } else { next.address });
        let at = |dc: &str, id, node| Target { dc: dc.into(), ..remote(id, node) };
        let neighbors = (2..=9).map(|id| at("east", id, 3));
        let all = neighbors.chain([at("east", 1, 2), at(last_dc, 10, 3)]).collect();
        balancer.update(table(all)).await;
        balancer.avoid_node(NodeId(3), true);
        let mut clients = Vec::new();
        for _ in 0..3 {
            let mut client = Client::connect(&balancer).await;
            client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
            clients.push(client);
        }
        eventually("all wait", || two.streams.load(SeqCst) >= 3).await;
        balancer.avoid_node(NodeId(3), false);
        balancer.avoid_node(NodeId(2), true);
        for mut client in clients {
            assert_eq!(within(client.response()).await.unwrap().text(), expected);
        }
    }
}

#[tokio::test]
async fn the_last_attempt_leaves_a_remote_data_center_before_any_node_is_suspected() {
    let (balancer, two, three) = cluster();
    let dying =
        Instance::start(|mut upstream| async move { drop(upstream.read_head().await) }).await;
    let last = Instance::answering("last").await;
    (1..=20).for_each(|id| two.has(id, dying.address));
    three.has(21, last.address);
    let at = |dc: &str, id, node| Target { dc: dc.into(), ..remote(id, node) };
    let mut client = Client::connect(&balancer).await;
    for state in [rung_lb::TargetState::Warm, rung_lb::TargetState::Ready] {
        let east = (1..=20).map(|id| at("east", id, 2));
        let west = Target { state, ..at("west", 21, 3) };
        balancer.update(table(east.chain([west]).collect())).await;
        for _ in 0..5 {
            assert_eq!(client.get("/").await.text(), "last");
        }
    }
    assert!(dying.connections() >= 2);
}

#[tokio::test]
async fn a_retry_returns_to_that_data_center_if_the_others_are_at_their_stream_limit() {
    let ca = CertificateAuthority::create(ClusterId(7)).unwrap();
    let own = mesh(&ca, 1, Arc::new(|_, _, _, _| {}));
    let [two, three, four] = [2, 3, 4].map(|node| {
        let owner = Owner::start(&ca, node);
        own.set_peer(NodeId(node), owner.mesh.local_addr());
        owner
    });
    let budget = four.mesh.budgets().remove(0);
    let _all = budget.try_take(rung_budget::Tenant::NODE, budget.usage().max).unwrap();
    let balancer = Balancer::start(config(), Some(own)).unwrap();
    let next = Instance::answering("next").await;
    two.hangs.store(true, SeqCst);
    three.has(2, next.address);
    let at = |dc: &str, id, node| Target { dc: dc.into(), ..remote(id, node) };
    let west = (3..=9).map(|id| at("west", id, 4));
    balancer.update(table(west.chain([at("east", 1, 2), at("east", 2, 3)]).collect())).await;
    let avoid_others = |avoid| [3, 4].map(|node| balancer.avoid_node(NodeId(node), avoid));
    avoid_others(true);
    let mut client = Client::connect(&balancer).await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    eventually("it waits", || two.streams.load(SeqCst) == 1).await;
    avoid_others(false);
    balancer.avoid_node(NodeId(2), true);
    assert_eq!(within(client.response()).await.unwrap().text(), "next");
}

#[tokio::test]
async fn upgrades_pass_the_mesh_on_a_stream_of_their_own() {
    let (balancer, two, _three) = cluster();
    let instance = Instance::start(|mut upstream| async move {
        upstream.read_head().await;
        upstream
            .send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            .await;
        let frame = upstream.read_body(5).await;
        upstream.send(&frame).await;
    })
    .await;
    two.has(1, instance.address);
    balancer.update(table(vec![remote(1, 2)])).await;
    let mut client = Client::connect(&balancer).await;
    client
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nframe")
        .await;
    assert_eq!(client.head().await.unwrap().0, 101);
    let mut echoed = std::mem::take(&mut client.buffer);
    within(tokio::io::AsyncReadExt::read_to_end(&mut client.stream, &mut echoed)).await.unwrap();
    assert_eq!(echoed, b"frame");
}

#[tokio::test]
async fn grpc_passes_the_mesh_and_avoids_an_owner_that_refuses() {
    let (balancer, two, three) = cluster();
    let (instance, _) = crate::grpc::server().await;
    three.has(2, instance.address);
    balancer.update(crate::grpc::with_h2c(table(vec![remote(1, 2), remote(2, 3)]))).await;
    let mut client = crate::grpc::connect(&balancer).await;
    for _ in 0..6 {
        assert_eq!(crate::grpc::call(&mut client, "/echo", b"ping").await, (b"ping".to_vec(), 0));
    }
    assert!(two.streams.load(SeqCst) > 0);
    assert_eq!(three.streams.load(SeqCst), 1);
}
