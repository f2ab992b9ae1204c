//! The request queue, in front of instances that serve one request at a time.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rung_lb::{AppMetrics, Balancer, LbConfig, Networks, RoutingTable};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Barrier, Semaphore};

use crate::harness::*;

/// Accepts the next connection only after it has responded, which takes one permit.
struct Serial {
    address: SocketAddr,
    permits: Arc<Semaphore>,
    paths: Arc<Mutex<Vec<String>>>,
}

impl Serial {
    async fn start() -> Serial {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (permits, paths) = (Arc::new(Semaphore::new(0)), Arc::<Mutex<Vec<_>>>::default());
        let serial = Serial {
            address: listener.local_addr().unwrap(),
            permits: permits.clone(),
            paths: paths.clone(),
        };
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let mut upstream = Upstream { stream, buffer: Vec::new() };
                let Some(head) = upstream.read_head().await else { continue };
                paths.lock().unwrap().push(head.split(' ').nth(1).unwrap().to_owned());
                permits.acquire().await.unwrap().forget();
                upstream
                    .send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                    .await;
            }
        });
        serial
    }

    fn open(&self) {
        self.permits.add_permits(10_000);
    }

    fn has_seen(&self, path: &str) -> bool {
        self.paths.lock().unwrap().iter().any(|seen| seen == path)
    }
}

fn table(addresses: &[SocketAddr]) -> RoutingTable {
    let mut table = one_app(addresses);
    table.apps[0].has_queue = true;
    table
}

async fn queueing(config: LbConfig, address: SocketAddr) -> Balancer {
    let balancer = Balancer::start(config, None).unwrap();
    balancer.update(table(&[address])).await;
    balancer
}

fn app(balancer: &Balancer) -> AppMetrics {
    balancer.metrics().apps.remove(0)
}

/// Sends a request from 127.0.0.`source`, and returns once the balancer has counted it.
async fn send(balancer: &Balancer, source: u8, path: &str, fields: &str) -> Client {
    let seen = || app(balancer).requests;
    let before = seen().requests() + seen().in_flight as u64;
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, source], 0).into()).unwrap();
    let stream = socket.connect(balancer.http_address()).await.unwrap();
    let mut client = Client { stream, buffer: Vec::new() };
    client.send(format!("GET {path} HTTP/1.1\r\nHost: shop.test\r\n{fields}\r\n")).await;
    eventually("the request arrives", || seen().requests() + seen().in_flight as u64 > before)
        .await;
    client
}

/// Sends requests until one is queued. That one is the last.
async fn fill(balancer: &Balancer) -> Vec<Client> {
    let mut clients = Vec::new();
    while app(balancer).queued == 0 {
        clients.push(send(balancer, 1, "/first", "").await);
        assert!(clients.len() < 20, "nothing is queued");
    }
    eventually("the instance is congested", || balancer.metrics().instances[0].limit.is_some())
        .await;
    clients
}

async fn status(client: &mut Client) -> u16 {
    client.response().await.expect("a response").status
}

#[tokio::test]
async fn a_burst_waits_in_the_balancer_and_is_served() {
    let server = Serial::start().await;
    let balancer = queueing(config(), server.address).await;
    let mut clients = fill(&balancer).await;
    for _ in 0..30 {
        clients.push(send(&balancer, 1, "/later", "").await);
    }
    assert!(app(&balancer).queued > 30);
    server.open();
    for client in &mut clients {
        assert_eq!(status(client).await, 200);
    }
    let requests = app(&balancer).requests;
    assert!(requests.rejected == 0 && requests.queue_us > 0, "{requests:?}");
}

#[tokio::test]
async fn a_new_instance_takes_the_queued_requests_unless_they_are_sticky() {
    let (server, new) = (Serial::start().await, Instance::answering("new").await);
    let balancer = Balancer::start(config(), None).unwrap();
    let sticky = |addresses: &[SocketAddr]| {
        let mut table = table(addresses);
        table.apps[0].sticky = true;
        table
    };
    balancer.update(sticky(&[server.address])).await;
    server.permits.add_permits(1);
    let welcome = Client::connect(&balancer).await.get("/").await;
    let cookie = welcome.header("set-cookie").unwrap().split(';').next().unwrap();
    let _first = fill(&balancer).await;
    let mut bound = send(&balancer, 1, "/bound", &format!("Cookie: {cookie}\r\n")).await;
    let mut free = send(&balancer, 1, "/free", "").await;
    balancer.update(sticky(&[server.address, new.address])).await;
    assert_eq!(free.response().await.unwrap().text(), "new");
    server.open();
    assert_eq!(status(&mut bound).await, 200);
    assert!(server.has_seen("/bound"));
}

#[tokio::test]
async fn a_request_whose_client_has_left_is_dropped_and_a_half_close_is_served() {
    let server = Serial::start().await;
    let balancer = queueing(config(), server.address).await;
    let _first = fill(&balancer).await;
    let left = send(&balancer, 1, "/left", "").await;
    socket2::SockRef::from(&left.stream).set_linger(Some(Duration::ZERO)).unwrap();
    drop(left);
    eventually("it is dropped", || app(&balancer).requests.abandoned == 1).await;
    let mut half = Client::connect(&balancer).await;
    half.send("GET /half HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
    half.stream.shutdown().await.unwrap();
    eventually("it is queued", || app(&balancer).queued == 2).await;
    server.open();
    assert_eq!(status(&mut half).await, 200);
    assert!(!server.has_seen("/left"));
}

#[tokio::test]
async fn requests_are_rejected_only_after_several_clients_have_left() {
    let (server, mut config) = (Serial::start().await, config());
    config.timeouts.overloaded_queue = Duration::ZERO;
    let balancer = queueing(config, server.address).await;
    let mut first = fill(&balancer).await;
    let mut impatient = Vec::new();
    for source in 2..5 {
        impatient.push(send(&balancer, source, "/left", "").await);
    }
    // The condition is time itself: a client that leaves sooner has only changed its mind.
    let since = Instant::now();
    eventually("they have waited", || since.elapsed() > Duration::from_millis(1_100)).await;
    impatient.truncate(1);
    eventually("two have left", || app(&balancer).requests.abandoned == 2).await;
    assert_eq!(app(&balancer).requests.rejected, 0);
    impatient.clear();
    let rejected = first.last_mut().unwrap().response().await.unwrap();
    assert_eq!((rejected.status, rejected.header("retry-after")), (503, Some("3")));
    server.open();
    assert_eq!(status(&mut first[0]).await, 200);
    assert!(!server.has_seen("/left"));
}

#[tokio::test]
async fn a_late_request_is_abandoned_when_its_client_leaves_but_a_long_poll_is_not() {
    let instance = Instance::start(|mut upstream| async move {
        while let Some(head) = upstream.read_head().await {
            if head.starts_with("GET /page ") {
                upstream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
            }
        }
    })
    .await;
    let balancer = queueing(config(), instance.address).await;
    assert_eq!(Client::connect(&balancer).await.get("/page").await.status, 200);
    let poll = send(&balancer, 2, "/poll", "").await;
    let late = send(&balancer, 3, "/page?hang", "").await;
    let since = Instant::now();
    eventually("the page is late", || since.elapsed() > Duration::from_secs(2)).await;
    drop((poll, late));
    eventually("it is counted", || app(&balancer).requests.abandoned > 0).await;
    let requests = app(&balancer).requests;
    assert_eq!((requests.abandoned, requests.in_flight), (1, 1));
}

#[tokio::test]
async fn the_visit_cookie_alone_reaches_neither_the_app_nor_a_cache() {
    let instance = Instance::start(|mut upstream| async move {
        while let Some(head) = upstream.read_head().await {
            let status = if head.contains("rung_visit") { 400 } else { 200 };
            upstream
                .send(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
                .await;
        }
    })
    .await;
    let balancer = queueing(config(), instance.address).await;
    assert_eq!(status(&mut send(&balancer, 1, "/", "Cookie: rung_visit=1f\r\n").await).await, 200);
}

#[tokio::test]
async fn a_full_queue_rejects_the_client_that_fills_it() {
    let (server, mut config) = (Serial::start().await, config());
    // Half of them may be queued, and one app gets seven eighths of those.
    config.limits.connections = 64;
    config.timeouts.overloaded_queue = PATIENCE;
    let balancer = queueing(config, server.address).await;
    let mut flood = fill(&balancer).await;
    while app(&balancer).requests.rejected == 0 {
        flood.push(send(&balancer, 1, "/flood", "").await);
    }
    let mut visitor = send(&balancer, 2, "/visitor", "").await;
    flood.push(send(&balancer, 1, "/flood", "").await);
    assert_eq!(app(&balancer).queued, 28);
    server.open();
    assert_eq!(status(&mut visitor).await, 200);
    let paths = server.paths.lock().unwrap().clone();
    assert!(paths.iter().position(|path| path == "/visitor") < Some(10), "{paths:?}");
}

#[tokio::test]
async fn long_polls_and_open_streams_are_not_limited() {
    const COUNT: usize = 200;
    let barrier = Arc::new(Barrier::new(COUNT));
    let polls = Instance::start(move |mut upstream| {
        let barrier = barrier.clone();
        async move {
            while upstream.read_head().await.is_some() {
                barrier.wait().await;
                upstream.send(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n").await;
            }
        }
    })
    .await;
    let balancer = queueing(config(), polls.address).await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        for _ in 0..COUNT {
            let mut client = Client::connect(&balancer).await;
            client.send("GET /poll HTTP/1.1\r\nHost: shop.test\r\n\r\n").await;
            streams.push(client);
        }
        for client in streams.iter_mut().rev().take(COUNT) {
            assert_eq!(client.head().await.unwrap().0, 200);
        }
    }
}

#[tokio::test]
async fn without_the_queue_every_request_is_forwarded_and_nothing_is_probed() {
    let heads = Arc::new(AtomicUsize::new(0));
    let counter = heads.clone();
    let silent = Instance::start(move |mut upstream| {
        let counter = counter.clone();
        async move {
            while upstream.read_head().await.is_some() {
                counter.fetch_add(1, SeqCst);
            }
        }
    })
    .await;
    let balancer = balancer(config(), &[silent.address]).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(send(&balancer, 1, "/", "").await);
    }
    eventually("all arrive", || heads.load(SeqCst) == 20).await;
    assert_eq!(silent.connections(), 20);
}

#[tokio::test]
async fn a_blocked_network_gets_403() {
    let instance = Instance::answering("ok").await;
    let balancer = Balancer::start(config(), None).unwrap();
    let mut table = table(&[instance.address]);
    table.apps[0].blocked = Networks::new(&["127.0.0.64/30".parse().unwrap()]);
    balancer.update(table).await;
    assert_eq!(status(&mut send(&balancer, 66, "/", "").await).await, 403);
    assert_eq!(status(&mut send(&balancer, 68, "/", "").await).await, 200);
}
