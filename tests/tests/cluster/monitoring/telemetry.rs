//! Log searches, the OTLP export, and the metrics of the Grafana dashboard.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::mpsc;

use rung_api::{LogMatch, NodeState};
use rung_test_support::otlp::Collector;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, http, until};
use serde_json::Value;

const DASHBOARD: &str = include_str!("../../../../examples/grafana/dashboard.json");

const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"

[web]
command = "/usr/bin/python3 -u app.py"
instances = 2
health = "/up"

[cache]
memory = "16MB"
"#;

/// Responds with the `traceparent` that it received, and the `OTEL_` variables that it has.
const APP: &str = r#"
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        is_failing = self.path.startswith("/fail")
        if is_failing:
            print("KeyError: cart")
        inherited = [name for name in os.environ if name.startswith("OTEL_")]
        body = " ".join([self.headers.get("traceparent", ""), *inherited]).encode()
        self.send_response(500 if is_failing else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

print("started")
ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// Runs `ctl logs shop` on n1, and returns its lines and warnings.
fn search(cluster: &Cluster, options: &str) -> (Vec<LogMatch>, String) {
    let arguments = ["logs", "shop", "-o", "json"].into_iter().chain(options.split(' '));
    let ran = cluster.ctl_of("n1", &arguments.collect::<Vec<_>>()).expect(0);
    let lines = ran.stdout.lines().map(|line| serde_json::from_str(line).expect("a line"));
    (lines.collect(), ran.stderr)
}

/// Sends a request that fails, and returns the response of the app.
fn fail(cluster: &Cluster, node: &str, path: &str) -> String {
    let send = || http::get(cluster.http(node), "shop.test", path).ok();
    until("the app fails", SOON, || send().filter(|response| response.status == 500)).text()
}

/// The exported spans or metrics.
fn exported(collector: &Collector, signal: &str) -> Vec<Value> {
    let requests = collector.requests().into_iter();
    let requests = requests.filter(|line| line.contains(&format!("\"{signal}\": [")));
    let items = requests.map(|line| serde_json::from_str::<Value>(&line).unwrap()[signal].take());
    items.flat_map(|items| items.as_array().cloned().unwrap_or_default()).collect()
}

fn check_export(collector: &Collector, response: &str) {
    let ["00", trace, parent, "01"] = response.split('-').collect::<Vec<_>>()[..] else {
        panic!("expected a sampled traceparent and no inherited variable: {response}");
    };
    let find = |field: &str, value: &str| {
        let span = || exported(collector, "spans").into_iter().find(|span| span[field] == value);
        until("the span is exported", SOON, span)
    };
    let span = find("traceId", trace);
    assert!(span["spanId"] == parent && span["status"]["code"] == "STATUS_CODE_ERROR", "{span}");
    let attributes = &span["attributes"];
    assert!(attributes["url.path"] == "/fail" && attributes["rung.app"] == "shop", "{span}");
    assert_eq!(find("name", "deploy")["status"], Value::Null);
    until("the metrics of requests are exported", SOON, || {
        exported(collector, "metrics")
            .into_iter()
            .find(|it| it["name"] == "rung_lb_request_seconds")
    });
    assert!(!collector.requests().concat().contains("s3cret"));
}

fn check_dashboard(cluster: &Cluster) {
    serde_json::from_str::<Value>(DASHBOARD).expect("the dashboard is JSON");
    // Nodes export the metrics of databases only once there is one.
    cluster.ctl(&["db", "create", "books", "--engine", "embedded"]).expect(0);
    let words = DASHBOARD.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let mut missing: BTreeSet<_> = words.filter(|word| word.starts_with("rung_")).collect();
    assert!(missing.len() > 20, "{missing:?}");
    until("every metric of the dashboard exists", SOON, || {
        for node in cluster.running() {
            let address = SocketAddr::from((cluster.ip(&node), 7401));
            let page = http::get(address, &address.to_string(), "/metrics").ok()?.text();
            missing.retain(|name| match name.strip_suffix("_bucket") {
                Some(family) => !page.contains(&format!("# TYPE {family} histogram\n")),
                None => !page.contains(&format!("# TYPE {name} ")),
            });
        }
        println!("missing from /metrics: {missing:?}");
        missing.is_empty().then_some(())
    });
}

fn check_requests(cluster: &Cluster) {
    let failed = until("both load balancers have logged their request", SOON, || {
        Some(search(cluster, "--requests --status 500 --since 1h").0).filter(|it| it.len() == 2)
    });
    let nodes: Vec<_> = failed.iter().map(|line| line.node.as_str()).collect();
    assert_eq!(nodes, ["n2", "n1"]);
    assert!(failed[0].line.starts_with("500 GET shop.test/fail?token=* "), "{failed:?}");
    assert_eq!(search(cluster, "--requests --grep s3cret").0, []);
    assert!(!search(cluster, "--requests --grep s3cret --show-query").0.is_empty());

    let arguments = ["logs", "shop", "-f", "--requests", "--status", "500", "-n", "1"];
    let mut ctl = cluster.ctl_command("n1", &arguments).stdout(Stdio::piped()).spawn().unwrap();
    let (stdout, (sender, lines)) = (BufReader::new(ctl.stdout.take().unwrap()), mpsc::channel());
    std::thread::spawn(move || {
        stdout.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
    });
    let past = lines.recv_timeout(SOON);
    fail(cluster, "n2", "/fail/live");
    let live = lines.recv_timeout(SOON);
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    assert!(past.unwrap().contains("n1/lb#") && live.unwrap().contains("/fail/live"));
}

fn check_output(cluster: &Cluster) {
    cluster.ctl(&["env", "set", "shop", "RELEASE=2"]).expect(0);
    let (errors, warnings) = search(cluster, "--since 1h --grep ^keyerror -i");
    assert_eq!((errors.len(), warnings.as_str()), (3, ""), "{errors:?}");
    let current: Vec<_> = cluster.healthy("shop").iter().map(|it| Some(it.id)).collect();
    assert!(errors.iter().all(|line| !current.contains(&line.instance)), "{errors:?}");
    let time = |at_ms: u64| jiff::Timestamp::from_millisecond(at_ms as i64).unwrap();
    let range = format!("--since {} --until {}", time(errors[2].at_ms), time(errors[2].at_ms + 1));
    assert_eq!(search(cluster, &range).0, errors[2..]);
    assert!(search(cluster, "--since 1h -n 1").1.contains("more lines match"));
    cluster.ctl(&["logs", "shop", "--grep", "("]).expect(2).saying("regular expression");
}

// test: slice
#[test]
fn failed_requests_are_found_in_logs_traces_and_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let Some(collector) = Collector::start(dir.path()) else { return };
    let mut cluster = Cluster::builder()
        .nodes(2)
        .argument(&format!("--otlp-endpoint={}", collector.url))
        .variable("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=x")
        .variable("OTEL_BSP_SCHEDULE_DELAY", "200")
        .variable("OTEL_METRIC_EXPORT_INTERVAL", "5000")
        .start();
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    cluster.ctl(&["scale", "lb", "2"]).expect(0);
    let response = fail(&cluster, "n2", "/fail?token=s3cret");
    check_export(&collector, &response);
    fail(&cluster, "n1", "/fail");
    check_dashboard(&cluster);
    check_requests(&cluster);
    check_output(&cluster);

    cluster.kill("n2");
    cluster.wait_state("n2", NodeState::Down);
    let (lines, warnings) = search(&cluster, "--grep ^started");
    assert!(lines.iter().any(|line| line.node == "n2"), "{lines:?}");
    assert!(warnings.contains("n2 is down"), "{warnings}");
    assert!(search(&cluster, "--requests").1.contains("n2 is down"));
}
