//! Log drains, with a receiver that uses OpenTelemetry's own protobuf definitions.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;

use rung_test_support::otlp::Collector;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, until};
use serde_json::Value;

const SECRET: &str = "sk-0123456789abcdef";
/// Each request writes 8 kB, so that 130 fill a log file.
const APP: &str = r#"
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        os.write(1, f"{self.path.split('?')[0]} {os.environ['KEY']} {'é' * 4000}\n".encode())
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass

ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn deploy(cluster: &mut Cluster, name: &str) {
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    let web = "command = '/usr/bin/python3 app.py'\ninstances = 1";
    let manifest = format!("name = '{name}'\ndomain = '{name}.test'\n[web]\n{web}");
    fs::write(folder.join("rung.toml"), manifest).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    let variables = cluster.dir().join("variables");
    fs::write(&variables, format!("KEY={SECRET}")).unwrap();
    cluster
        .ctl(&["deploy", folder.to_str().unwrap(), "--env-file", variables.to_str().unwrap()])
        .expect(0);
}

fn send(cluster: &Cluster, app: &str, numbers: Range<u32>) {
    for number in numbers {
        let (host, path) = (format!("{app}.test"), format!("/n{number}?token=t0ken"));
        let get = || http::get(cluster.http("n1"), &host, &path).ok();
        until("the app responds", SOON, || get().filter(|it| it.status == 204));
    }
}

fn records(collector: &Collector) -> Vec<Value> {
    let parse = |line: String| serde_json::from_str::<Value>(&line).unwrap()["logs"].take();
    collector.requests().into_iter().flat_map(|it| parse(it).as_array().cloned().unwrap()).collect()
}

/// The numbers of the requests that have a record in this log.
fn numbers(records: &[Value], log: &str) -> Vec<u32> {
    let number = |record: &Value| {
        let (_, rest) = record["body"]["stringValue"].as_str()?.split_once("/n")?;
        rest.split([' ', '?']).next()?.parse().ok()
    };
    records.iter().filter(|it| it["attributes"]["rung.log"] == log).filter_map(number).collect()
}

fn expect(collector: &Collector, wanted: Range<u32>) {
    eventually("every line arrives", SOON, || {
        let (records, wanted) = (records(collector), BTreeSet::from_iter(wanted.clone()));
        ["output", "request"]
            .iter()
            .all(|log| BTreeSet::from_iter(numbers(&records, log)) == wanted)
    });
}

fn wait_listed(cluster: &Cluster, text: &str) {
    eventually(text, SOON, || cluster.ctl(&["log-drain", "ls"]).expect(0).stdout.contains(text));
}

// test: ci
#[test]
fn every_line_arrives_across_restarts_of_the_node_and_the_receiver() {
    let (mut cluster, dir) = (Cluster::builder().nodes(1).start(), tempfile::tempdir().unwrap());
    let address = cluster.ip("n1").to_string();
    let start = || Collector::start_at(dir.path(), &address, 4318);
    let Some(collector) = start() else { return };
    deploy(&mut cluster, "shop");
    deploy(&mut cluster, "other");
    send(&cluster, "shop", 9000..9001);
    let (url, headers) = (collector.url.clone(), dir.path().join("headers"));
    fs::write(&headers, "\u{feff}Authorization:  Bearer k3y \r\n\r\n").unwrap();
    let add = |cluster: &Cluster, url: &str| {
        let options = ["--header-file", headers.to_str().unwrap(), "--app", "shop", "--replace"];
        cluster.ctl(&[&["log-drain", "add", "vendor", "--otlp", url], &options[..]].concat())
    };
    add(&cluster, "http://user:k3y@localhost").expect(2).saying("--header-file");
    add(&cluster, &url).expect(0);
    send(&cluster, "other", 9001..9002);
    send(&cluster, "shop", 0..10);
    expect(&collector, 0..10);
    let output = records(&collector)
        .into_iter()
        .find(|it| it["attributes"]["rung.log"] == "output")
        .unwrap();
    assert_eq!(output["body"]["stringValue"], format!("/n0 [masked] {}", "é".repeat(4000)));
    assert_eq!(output["resource"]["service.name"], "shop");
    assert!(collector.requests()[0].contains("\"Bearer k3y\""));

    drop(collector);
    send(&cluster, "shop", 10..300);
    wait_listed(&cluster, "cannot connect");
    assert!(cluster.ctl(&["doctor"]).stdout.contains("the log drain vendor cannot send"));
    cluster.stop("n1");
    cluster.restart("n1");
    let collector = start().unwrap();
    send(&cluster, "shop", 300..310);
    expect(&collector, 0..310);
    assert_eq!(numbers(&records(&collector), "output"), Vec::from_iter(0..310));

    add(&cluster, &format!("{url}/denied")).expect(0);
    send(&cluster, "shop", 310..320);
    wait_listed(&cluster, "401");
    add(&cluster, &format!("{url}/silent")).expect(0);
    send(&cluster, "shop", 320..330);
    add(&cluster, &format!("{url}/v1/logs")).expect(0);
    expect(&collector, 0..330);
    cluster.kill("n1");
    cluster.restart("n1");
    send(&cluster, "shop", 330..340);
    expect(&collector, 0..340);
    wait_listed(&cluster, " ok ");
    let received = collector.requests().concat();
    assert!(!received.contains(SECRET) && !received.contains("t0ken"));

    drop(collector);
    send(&cluster, "shop", 340..1600);
    let _collector = start().unwrap();
    wait_listed(&cluster, "rotated away");
    for command in [&["log-drain", "ls", "-o", "json"][..], &["audit"], &["events"]] {
        assert!(!cluster.ctl(command).expect(0).stdout.contains("k3y"));
    }
    cluster.ctl(&["log-drain", "rm", "vendor"]).expect(0);
    eventually("its position is deleted", SOON, || {
        !cluster.data("n1").join("log-drain-vendor.json").exists()
    });
}
