//! `ctl capacity` names the saturated tier of a node that has all roles.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};

use rung_api::TierCapacity;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run};

/// Long enough that a leftover of the deploy cannot pass for the load.
const STABLE: Duration = Duration::from_secs(15);

fn site() -> Cluster {
    let mut cluster = Cluster::builder().nodes(1).alone().start();
    let web = "[db]\nreplicas = 0\n[cache]\n[redis]\n[queue]\n[files]";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    cluster
}

/// Repeats a request on several connections until the tier is the first bottleneck.
fn saturate(cluster: &Cluster, tier: &str, request: impl Fn() + Sync) {
    let request = &request;
    std::thread::scope(|scope| {
        let client = |_| {
            let (running, stopped) = channel::<()>();
            scope.spawn(move || {
                while stopped.try_recv() == Err(TryRecvError::Empty) {
                    request();
                }
            });
            running
        };
        let cores = std::thread::available_parallelism().unwrap().get();
        let (_clients, mut since) = (Vec::from_iter((0..=cores).map(client)), Instant::now());
        eventually(&format!("{tier} is named"), Duration::from_secs(240), || {
            let tiers = cluster.ctl(&["capacity", "-o", "json"]).expect(0).json();
            let first: TierCapacity = serde_json::from_value(tiers[0].clone()).unwrap();
            let is_full = first.headroom < 0.3 && ["cpu", "thread"].contains(&&*first.bottleneck);
            if first.tier != tier || !is_full {
                since = Instant::now();
            }
            since.elapsed() > STABLE
        });
    });
}

fn url(cluster: &Cluster, store: &str, name: &str) -> String {
    let urls = cluster.ctl(&[store, "url", name, "-o", "json"]).expect(0).json();
    urls["url"].as_str().unwrap().to_owned()
}

fn saturate_by_scripts(tier: &str) {
    let cluster = site();
    let client = redis::Client::open(url(&cluster, tier, "hello")).unwrap();
    saturate(&cluster, tier, || {
        let mut connection = client.get_connection().unwrap();
        redis::cmd("EVAL").arg("for i = 1, 1e6 do end").arg(0).exec(&mut connection).unwrap();
    });
}

fn saturate_by_queries(engine: &str) {
    let cluster = site();
    cluster.create_database_on(engine, "reports", 0);
    let (url, query) =
        (url(&cluster, "db", "reports"), "SELECT sum(n) FROM generate_series(1, 1000000) AS n");
    saturate(&cluster, "db", || {
        run(Command::new("psql").args([url.as_str(), "-c", query]), SOON).expect(0);
    });
}

// test: long
#[test]
fn saturated_web_processes_are_named() {
    let cluster = site();
    let (address, body) = (cluster.http("n1"), "x".repeat(1_000_000));
    let head = "POST /sha1 HTTP/1.0\r\nHost: hello.test\r\nContent-Length: 1000000";
    saturate(&cluster, "web", || {
        let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
        stream.set_read_timeout(Some(SOON)).unwrap();
        write!(stream, "{head}\r\n\r\n{body}").unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(" 200 "), "{response}");
    });
}

// test: long
#[test]
fn a_saturated_cache_is_named() {
    saturate_by_scripts("cache");
}

// test: long
#[test]
fn a_saturated_redis_is_named() {
    saturate_by_scripts("redis");
}

// test: long
#[test]
fn a_saturated_embedded_database_is_named() {
    saturate_by_queries("embedded");
}

// test: long
#[test]
fn a_saturated_postgresql_is_named() {
    saturate_by_queries("postgres");
}
