//! The limits on connections: in total, per app and per client IP.

use rung_lb::{AppRoute, Balancer, Networks};

use crate::harness::*;

const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\n";

/// Serves `shop.test` and `blog.test`. `edit` changes the route of the shop.
async fn start(connections: usize, edit: impl FnOnce(&mut AppRoute)) -> (Balancer, Instance) {
    let instance = Instance::start(|mut upstream| async move {
        while let Some(head) = upstream.read_head().await {
            let response = match head.contains("websocket") {
                true => format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n"),
                false => "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned(),
            };
            upstream.send(response.as_bytes()).await;
        }
    })
    .await;
    let mut config = config();
    config.limits.connections = connections;
    let balancer = balancer(config, &[]).await;
    let mut table = one_app(&[instance.address]);
    edit(&mut table.apps[0]);
    table.apps.push(AppRoute::new(
        "blog",
        vec!["blog.test".into()],
        vec![local(2, instance.address)],
    ));
    balancer.update(table).await;
    (balancer, instance)
}

async fn request(client: &mut Client, app: &str, headers: &str) -> u16 {
    client.send(format!("GET / HTTP/1.1\r\nHost: {app}.test\r\n{headers}\r\n")).await;
    client.response().await.unwrap().status
}

async fn open(balancer: &Balancer, app: &str, headers: &str, status: u16) -> Client {
    let mut client = Client::connect(balancer).await;
    assert_eq!(request(&mut client, app, headers).await, status);
    client
}

async fn wait_for_connections(balancer: &Balancer, count: usize) {
    eventually("the connection count", || balancer.metrics().connections == count).await;
}

#[tokio::test]
async fn a_connection_beyond_the_total_gets_503() {
    let (balancer, _instance) = start(2, |_| {}).await;
    let silent = [Client::connect(&balancer).await, Client::connect(&balancer).await];
    wait_for_connections(&balancer, 2).await;
    assert!(open(&balancer, "shop", "", 503).await.is_closed().await);
    drop(silent);
    wait_for_connections(&balancer, 0).await;
    open(&balancer, "shop", "", 200).await;
    assert_eq!(balancer.connection_usage("").refused, 1);
}

#[tokio::test]
async fn the_websockets_of_one_app_leave_connections_for_another() {
    let (balancer, _instance) = start(32, |_| {}).await;
    let mut sockets = Vec::new();
    for _ in 0..28 {
        sockets.push(open(&balancer, "shop", UPGRADE, 101).await);
    }
    assert!(open(&balancer, "shop", UPGRADE, 503).await.is_closed().await);
    let mut pooled = open(&balancer, "blog", "", 200).await;
    assert_eq!(request(&mut pooled, "shop", UPGRADE).await, 503, "the charge follows the app");

    let stream = Client::connect(&balancer).await.stream;
    let (mut http2, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let get = http::Request::get("http://shop.test/").body(()).unwrap();
    let (response, _) = http2.send_request(get, true).unwrap();
    assert_eq!(within(response).await.unwrap().status(), 503);
    assert!(within(connection).await.is_ok(), "the balancer closes the connection");

    drop((sockets, pooled));
    wait_for_connections(&balancer, 0).await;
    open(&balancer, "shop", UPGRADE, 101).await;
}

#[tokio::test]
async fn a_client_ip_is_limited_for_each_app() {
    let (balancer, _instance) = start(100, |shop| shop.connections_per_ip = Some(2)).await;
    let mut idle = open(&balancer, "shop", "", 200).await;
    let socket = open(&balancer, "shop", UPGRADE, 101).await;
    let untrusted = "X-Forwarded-For: 192.0.2.1\r\n";
    assert!(open(&balancer, "shop", untrusted, 429).await.is_closed().await);
    assert_eq!(request(&mut idle, "shop", "").await, 200);
    open(&balancer, "blog", "", 200).await;
    drop(socket);
    wait_for_connections(&balancer, 1).await;
    open(&balancer, "shop", "", 200).await;
}

#[tokio::test]
async fn behind_a_trusted_proxy_the_reported_client_is_limited() {
    let (balancer, _instance) = start(100, |shop| {
        shop.connections_per_ip = Some(1);
        shop.trusted_proxies = Networks::new(&["127.0.0.0/8".parse().unwrap()]);
    })
    .await;
    let from = |client: u8| format!("X-Forwarded-For: 192.0.2.{client}\r\n");
    let _socket = open(&balancer, "shop", &(from(1) + UPGRADE), 101).await;
    let mut pooled = open(&balancer, "shop", &from(2), 200).await;
    assert_eq!(request(&mut pooled, "shop", &from(2)).await, 200);
    assert_eq!(request(&mut pooled, "shop", &from(1)).await, 429);
}
