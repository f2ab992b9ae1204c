//! A node's limits, from their settings to the reports that name them.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

/// Opens keep-alive connections until one is refused with `status`, and returns the others.
fn fill(address: SocketAddr, host: &str, status: &str) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("a connection");
        stream.set_read_timeout(Some(SOON)).expect("a timeout");
        write!(stream, "GET /up HTTP/1.1\r\nHost: {host}\r\n\r\n").expect("a request");
        let mut line = [0; 12];
        stream.read_exact(&mut line).expect("a status line");
        let line = String::from_utf8_lossy(&line).into_owned();
        assert!(line.ends_with("200") || line.ends_with(status), "{line}");
        line.ends_with("200").then_some(stream)
    };
    (0..100).map_while(connect).collect()
}

// test: slice
#[test]
fn a_reached_limit_is_named_by_doctor_metrics_and_an_alert() {
    let mut cluster = Cluster::builder().nodes(1).variable("RUNG_MAX_CONNECTIONS", "64").start();
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    let api = cluster.hello(&Hello { name: "api", instances: 1, ..Hello::default() });
    let manifest = api.path().join("rung.toml");
    let text = std::fs::read_to_string(&manifest).expect("the manifest");
    std::fs::write(&manifest, text.replace("[web]", "[web]\nconnections_per_ip = 3"))
        .expect("the manifest");
    cluster.deploy(&api).expect(0);
    cluster.ctl(&["alert", "rule", "limit-reached", "--for", "1s"]).expect(0);

    let address = cluster.http("n1");
    let hello = fill(address, "hello.test", "503");
    assert_eq!(hello.len(), 56);
    assert_eq!(fill(address, "api.test", "429").len(), 3);

    let admin = SocketAddr::from((cluster.ip("n1"), 7401));
    let metrics = http::get(admin, &admin.to_string(), "/metrics").expect("metrics").text();
    assert!(
        metrics.contains("rung_limit_refused_total{limit=\"lb-connections\"} 1\n"),
        "{metrics}"
    );
    let message = "n1 has reached its limit on lb-connections (64)";
    eventually("doctor names the limit", SOON, || cluster.ctl(&["doctor"]).says(message));
    eventually("the alert fires", SOON, || cluster.ctl(&["alert", "ls"]).says("n1/lb-connections"));
}
