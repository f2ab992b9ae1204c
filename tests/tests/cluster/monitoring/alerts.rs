//! An incident from its alert to its logs, with default settings and a leader that dies.

mod faults;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use rung_api::{Alert, AlertRule, Alerts, Delivered, History};
use rung_test_support::size;
use rung_tests::cluster::SOON;
use rung_tests::load::{Load, Plan};
use rung_tests::{Cluster, eventually, http, until};
use serde_json::Value;

const MINUTE: Duration = Duration::from_secs(60);
const SECRET: &str = "T0-s3cret";
const LOG_LINE: &str = "KeyError: 'price'";

/// Passes its health check, and responds to everything else with `$STATUS`.
const SERVER: &str = r#"
import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200 if self.path == "/up" else int(os.environ["STATUS"])
        if status == 500:
            print("KeyError: 'price'", flush=True)
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// A webhook that accepts every notification.
struct Webhook {
    url: String,
    incoming: Receiver<Value>,
    received: Vec<Value>,
}

impl Webhook {
    fn start(cluster: &Cluster) -> Self {
        let listener = TcpListener::bind((cluster.ip("n1"), 0)).unwrap();
        let url = format!("http://{}/{SECRET}", listener.local_addr().unwrap());
        let (sender, incoming) = mpsc::channel();
        thread::spawn(move || {
            let mut bodies = listener.incoming().flatten().filter_map(accept);
            bodies.try_for_each(|body| sender.send(body))
        });
        Self { url, incoming, received: Vec::new() }
    }

    fn of(&mut self, rule: &str) -> Vec<Value> {
        self.received.extend(self.incoming.try_iter());
        self.received.iter().filter(|body| body["rule"] == rule).cloned().collect()
    }

    #[track_caller]
    fn wait(&mut self, rule: &str, status: &str, timeout: Duration) -> Value {
        until(&format!("{rule} is {status}"), timeout, || {
            self.of(rule).into_iter().find(|body| body["status"] == status)
        })
    }

    fn statuses(&mut self, rule: &str) -> Vec<Value> {
        self.of(rule).iter().map(|body| body["status"].clone()).collect()
    }
}

fn accept(stream: TcpStream) -> Option<Value> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?;
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    reader.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").ok()?;
    serde_json::from_slice(&body).ok()
}

fn deploy(cluster: &mut Cluster, status: u16) {
    let folder = cluster.new_folder();
    let manifest = format!(
        "name = 'shop'\ndomain = 'shop.test'\n[web]\ncommand = '/usr/bin/python3 server.py'\n\
         instances = 2\nhealth = '/up'\nauto_rollback = false\n[env]\nSTATUS = '{status}'\n"
    );
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), manifest).unwrap();
    fs::write(folder.join("server.py"), SERVER).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
}

fn listing(cluster: &Cluster, node: &str) -> Alerts {
    let listed = cluster.ctl_of(node, &["alert", "ls", "-o", "json"]).expect(0);
    serde_json::from_value(listed.json()).unwrap()
}

/// Waits until the control state records that the webhook has a notification.
#[track_caller]
fn wait_recorded(cluster: &Cluster, node: &str, rule: AlertRule, stage: Delivered) -> Alert {
    until(&format!("{rule} is recorded as {stage:?}"), SOON, || {
        let mut alerts = listing(cluster, node).alerts.into_iter().map(|listed| listed.alert);
        alerts.find(|alert| alert.rule == rule && alert.deliveries.get("chat") == Some(&stage))
    })
}

fn time(ms: u64) -> String {
    Timestamp::from_millisecond(i64::try_from(ms).unwrap()).unwrap().to_string()
}

fn now_ms() -> u64 {
    u64::try_from(Timestamp::now().as_millisecond()).unwrap()
}

/// `ctl` shows when the incident began, its release, and its log lines.
fn expect_post_mortem(cluster: &Cluster, node: &str, alert: &Alert, deploy_ms: (u64, u64)) {
    // Samples are 10 s long.
    let began = deploy_ms.0 - 10_000..=deploy_ms.1 + 10_000;
    assert!(began.contains(&alert.started_ms), "{alert:?} did not begin in {began:?}");
    let history = cluster.ctl_of(node, &["history", "errors", "--app", "shop", "-o", "json"]);
    let history: History = serde_json::from_value(history.expect(0).json()).unwrap();
    let incident = history.incidents.iter().min_by_key(|it| it.from_ms).expect("an incident");
    assert!(began.contains(&incident.from_ms), "{incident:?} did not begin in {began:?}");
    assert_eq!(incident.releases[0], 2, "{incident:?}");

    let logs = |since_ms: u64, until_ms: u64| {
        let (since, until) = (time(since_ms), time(until_ms));
        let arguments = ["logs", "shop", "--since", &since, "--until", &until, "--grep", "KeyErr"];
        cluster.ctl_of(node, &arguments).expect(0).stdout
    };
    let during = logs(alert.started_ms, alert.resolved.as_ref().unwrap().at_ms);
    assert!(!during.is_empty() && during.lines().all(|it| it.contains(LOG_LINE)), "{during}");
    assert_eq!(logs(deploy_ms.0 - 60_000, deploy_ms.0), "");
}

fn expect_secret_is_hidden(cluster: &Cluster, node: &str) {
    for command in [&["alert", "ls"][..], &["events"], &["audit"], &["doctor"], &["op", "ls"]] {
        let shown = cluster.ctl_of(node, &[command, &["-o", "json"]].concat());
        assert!(!shown.stdout.is_empty() && !shown.says(SECRET), "{shown}");
    }
    for node in ["n1", "n2", "n3"] {
        assert!(!fs::read_to_string(cluster.log(node)).unwrap().contains(SECRET), "{node}");
    }
}

/// With one voter dead already, kills another one and restarts it.
fn lose_the_quorum(cluster: &mut Cluster, webhook: &mut Webhook, survivor: &str) {
    let victim = cluster.running().into_iter().find(|node| node != survivor).unwrap();
    cluster.kill(&victim);
    let firing = webhook.wait("quorum-lost", "firing", MINUTE);
    assert_eq!(firing["subject"], survivor);
    cluster.restart(&victim);
    let resolved = webhook.wait("quorum-lost", "resolved", MINUTE);
    assert_eq!(resolved["alert_id"], firing["alert_id"]);
    wait_recorded(cluster, survivor, AlertRule::QuorumLost, Delivered::Resolved);
    assert_eq!(webhook.statuses("quorum-lost"), ["firing", "resolved"]);
}

// test: slice
#[test]
fn a_failing_release_is_reported_and_resolved_once_although_the_leader_dies() {
    let mut cluster = Cluster::builder().nodes(3).dcs(&["east"]).start();
    let mut webhook = Webhook::start(&cluster);
    // Its connections are accepted by the kernel, and never get a response.
    let stalled = TcpListener::bind((cluster.ip("n1"), 0)).unwrap();
    let stalled_url = format!("http://{}/{SECRET}", stalled.local_addr().unwrap());
    cluster.ctl(&["alert", "add", "broken", "--webhook", &stalled_url]).expect(0);
    cluster.ctl(&["alert", "add", "chat", "--webhook", &webhook.url]).expect(0);
    cluster.ctl(&["scale", "lb", "3"]).expect(0);
    deploy(&mut cluster, 200);
    let leader = cluster.leader();
    let survivor = if leader == "n2" { "n3" } else { "n2" };
    cluster.ctl_of(survivor, &["alert", "test", "chat"]).expect(0).saying("delivered");
    eventually("the site responds", SOON, || {
        http::get(cluster.http(survivor), "shop.test", "/").is_ok_and(|page| page.status == 200)
    });
    let plan = Plan { connections: 1, every: Some(Duration::from_millis(100)) };
    let load = Load::start(cluster.http(survivor), "shop.test", plan);

    let (began, before_ms) = (Instant::now(), now_ms());
    deploy(&mut cluster, 500);
    let deploy_ms = (before_ms, now_ms());
    let firing = webhook.wait("error-rate", "firing", MINUTE.saturating_sub(began.elapsed()));
    println!("the alert arrived {:?} after the deploy began", began.elapsed());
    assert_eq!((&firing["app"], &firing["release"]), (&"shop".into(), &2.into()), "{firing}");
    wait_recorded(&cluster, survivor, AlertRule::ErrorRate, Delivered::Firing);
    cluster.ctl_of(survivor, &["status"]).expect(0).saying("alert: error-rate");

    cluster.kill(&leader);
    eventually("another node leads", SOON, || {
        let status = cluster.status_of(survivor);
        status.and_then(|status| status.cluster.leader).is_some_and(|new| new != leader)
    });
    thread::sleep(size(Duration::ZERO, MINUTE).saturating_sub(began.elapsed()));
    cluster.ctl_of(survivor, &["rollback", "shop"]).expect(0);
    let resolved = webhook.wait("error-rate", "resolved", 2 * MINUTE);
    assert_eq!(resolved["alert_id"], firing["alert_id"]);
    let alert = wait_recorded(&cluster, survivor, AlertRule::ErrorRate, Delivered::Resolved);
    assert_eq!(webhook.wait("node-down", "firing", MINUTE)["node"], leader.as_str());
    load.stop();

    expect_post_mortem(&cluster, survivor, &alert, deploy_ms);
    eventually("the doctor reports the stalled receiver", MINUTE, || {
        cluster.ctl_of(survivor, &["doctor", "-o", "json"]).says("deliveries to broken")
    });
    cluster.ctl_of(survivor, &["events", "-o", "json"]).expect(0).saying("alert-resolved");
    expect_secret_is_hidden(&cluster, survivor);
    if size(false, true) {
        wait_recorded(&cluster, survivor, AlertRule::NodeDown, Delivered::Firing);
        lose_the_quorum(&mut cluster, &mut webhook, survivor);
    }
    assert_eq!(webhook.statuses("error-rate"), ["firing", "resolved"]);
}
