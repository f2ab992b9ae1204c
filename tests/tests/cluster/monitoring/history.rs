//! The history of metrics survives the loss of the node that recorded it.

use std::collections::BTreeSet;

use rung_api::History;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, until};

const ERRORS: u64 = 30;
const FAILING: &str = r#"
import http.server, os

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == "/up" else 500)
        self.send_header("Content-Length", "0")
        self.end_headers()

address = (os.environ.get("HOST", ""), int(os.environ["PORT"]))
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
"#;

/// `None` while the node is starting.
fn history(cluster: &Cluster, node: &str, arguments: &[&str]) -> Option<History> {
    let run = cluster.ctl_of(node, &[&["history", "-o", "json"], arguments].concat());
    (run.code == 0).then(|| serde_json::from_str(&run.stdout).expect("JSON"))
}

/// Waits until a node reports every error, for the release that served it.
fn wait_for_incident(cluster: &Cluster, node: &str) -> History {
    until(&format!("{node} reports the errors of release 2"), SOON, || {
        let history = history(cluster, node, &["--app", "hello"])?;
        let [incident] = &history.incidents[..] else { return None };
        (incident.errors == ERRORS && incident.releases == [2]).then_some(history)
    })
}

// test: slice
#[test]
fn history_survives_the_loss_of_its_balancer_a_restart_and_the_loss_of_its_files() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let hello = Hello { instances: 1, ..Hello::default() };
    cluster.deploy_hello(&hello);
    let failing = cluster.hello(&Hello { command: "python3 failing.py", ..hello });
    std::fs::write(failing.path().join("failing.py"), FAILING).expect("the program");
    cluster.deploy(&failing).expect(0);
    for _ in 0..ERRORS {
        let response = http::get(cluster.http("n1"), "hello.test", "/").expect("a response");
        assert_eq!(response.status, 500);
    }
    let before = wait_for_incident(&cluster, "n2");
    eventually("the status has the errors", SOON, || {
        cluster.app("hello").traffic.is_some_and(|traffic| traffic.errors > 0)
    });
    eventually("doctor names the release", SOON, || {
        cluster.ctl_of("n2", &["doctor"]).says("got a 5xx, from release 2")
    });

    // n1 has counted the requests, and never returns.
    cluster.kill_all(&cluster.running());
    std::fs::remove_dir_all(cluster.data("n3").join("history")).expect("the history of n3");
    for node in ["n2", "n3"] {
        cluster.restart(node);
    }
    for node in ["n2", "n3"] {
        let after = wait_for_incident(&cluster, node);
        assert_eq!(after.incidents[0].from_ms, before.incidents[0].from_ms);
        let deploys = after.markers.iter().filter(|marker| marker.kind == "deploy");
        assert_eq!(deploys.count(), 2, "{:?}", after.markers);
    }
    cluster.ctl_of("n3", &["history"]).expect(0).saying("hello release 2");
    for metric in ["latency_p95", "web_requests", "instance_memory", "disk_used", "node_memory"] {
        eventually(&format!("{metric} is recorded"), SOON, || {
            let history = history(&cluster, "n3", &[metric]).expect("a history");
            history.series.iter().any(|series| series.overall > Some(0.0))
        });
    }
    let lost = until("the loss of n1 is reported as a gap", SOON, || {
        let history = history(&cluster, "n3", &["requests", "--node", "n1"])?;
        history.gaps.iter().any(|gap| gap.to_ms == history.end_ms).then_some(history)
    });
    assert_eq!(lost.series[0].values.last(), Some(&None));
    cluster.ctl_of("n2", &["history", "rps"]).expect(2).saying("there is no metric");
}

// test: slice
#[test]
fn a_sixth_node_reports_history_that_it_does_not_store() {
    let mut cluster = Cluster::builder().nodes(6).start();
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    let sixth = until("one node stores only its own samples", SOON, || {
        let origins = |node: &String| {
            let files = std::fs::read_dir(cluster.data(node).join("history"))
                .into_iter()
                .flatten()
                .flatten();
            let recent = files.filter(|it| {
                it.metadata()
                    .and_then(|it| it.modified())
                    .is_ok_and(|at| at.elapsed().unwrap_or_default().as_secs() < 10)
            });
            let ids = recent
                .filter_map(|it| Some(it.file_name().to_str()?.split('-').nth(1)?.to_owned()));
            ids.collect::<BTreeSet<_>>().len()
        };
        let (holders, others): (Vec<_>, Vec<_>) =
            cluster.running().into_iter().partition(|it| origins(it) == 6);
        others.into_iter().find(|it| holders.len() == 5 && origins(it) == 1)
    });
    for _ in 0..7 {
        http::get(cluster.http("n1"), "hello.test", "/").expect("a response");
    }
    eventually("its status has the requests", SOON, || {
        let status = cluster.status_of(&sixth);
        status.is_some_and(|it| it.apps[0].traffic.as_ref().is_some_and(|it| it.requests >= 7))
    });
    cluster.ctl_of(&sixth, &["history", "rps"]).expect(2).saying("there is no metric");
    cluster.kill("n1");
    eventually("it reads from another holder", SOON, || {
        let history = history(&cluster, &sixth, &["request_count", "--node", "n1"]);
        history.is_some_and(|it| it.series.iter().any(|series| series.overall > Some(6.5)))
    });
}
