//! The number of an app's processes follows what they have to do.

use std::fs;
use std::time::Duration;

use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ConnectionProperties};
use rung_tests::cluster::SOON;
use rung_tests::load::Plan;
use rung_tests::{Cluster, Load, eventually};

/// So that nobody waits for the five minutes after which what is not needed goes.
const QUICKLY: &str = "--scale-down-after=15";

const MANIFEST: &str = r#"
name = "counter"
domain = "counter.test"

[web]
command = "exec /usr/bin/python3 counter.py"
instances = "1..4"
health = "/up"
"#;

/// It answers one request after the other, as many a small program does.
const PROGRAM: &str = r#"
import http.server, os, time

class Counter(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/up":
            time.sleep(0.05)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass

http.server.HTTPServer.request_queue_size = 128
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Counter).serve_forever()
"#;

/// It takes its time with every job, were there any.
const WORKER: &str = r#"
[worker.resize]
command = "while sleep 1; do :; done"
instances = 0
"#;

fn deploy(cluster: &mut Cluster, sections: &str) {
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("rung.toml"), format!("{MANIFEST}{sections}")).unwrap();
    fs::write(folder.join("counter.py"), PROGRAM).unwrap();
    fs::copy(env!("CARGO_BIN_EXE_queue-worker"), folder.join("queue-worker")).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    cluster.wait_healthy("counter", 1);
}

fn load(cluster: &Cluster, connections: usize, every: Option<Duration>) -> Load {
    Load::start(cluster.http("n1"), "counter.test", Plan { connections, every })
}

// test: slice, slow
#[test]
fn instances_follow_a_step_of_load_up_and_down_and_no_request_fails() {
    let mut cluster = Cluster::builder().nodes(3).argument(QUICKLY).start();
    deploy(&mut cluster, "");
    let visitor = load(&cluster, 1, Some(Duration::from_millis(300)));
    visitor.go_on_for(20);
    assert_eq!(cluster.app("counter").web.want, 1);
    let crowd = load(&cluster, 16, None);
    eventually("there are more instances", SOON, || cluster.healthy("counter").len() == 4);
    crowd.go_on_for(500);
    // The figures are averages, and a new leader starts without samples.
    eventually("the autoscaler explains the count", SOON, || {
        let explained = cluster.ctl(&["explain", "counter/web"]).expect(0).stdout;
        // Where its lines break depends on the figures.
        let explained = explained.replace('\n', " ");
        println!("{explained}");
        explained.contains("4 is the maximum")
            && explained.contains("most requests go to 3 of them")
    });
    crowd.stop().expect_no_failure("a step up");

    eventually("one instance is left", SOON, || {
        let app = cluster.app("counter");
        app.web.want == 1 && app.web.instances.len() == 1
    });
    visitor.go_on_for(20);
    visitor.stop().expect_no_failure("a step up and down");
    let events = cluster.ctl(&["events"]).expect(0).stdout;
    assert!(events.contains("counter/web from 1 to "), "{events}");
}

// test: slice, slow
#[test]
fn workers_are_as_many_as_somebody_says_from_none_and_back() {
    let mut cluster = Cluster::builder().nodes(3).argument(QUICKLY).start();
    deploy(&mut cluster, WORKER);
    let resizers = |cluster: &Cluster| cluster.app("counter").workers.remove(0);
    assert_eq!(resizers(&cluster).instances, []);
    cluster.ctl(&["scale", "workers", "3"]).expect(0);
    // The leader may receive a worker's state before n1 does.
    eventually("n1 reports three healthy workers", SOON, || resizers(&cluster).healthy == 3);
    let three = resizers(&cluster);
    assert_eq!((three.want, three.healthy), (3, 3));
    assert!(three.instances.iter().all(|worker| worker.port.is_none()), "{three:?}");
    let explained = cluster.ctl(&["explain", "workers"]).expect(0).stdout;
    assert!(explained.contains("counter/resize: The count is fixed."), "{explained}");

    cluster.ctl(&["scale", "counter/resize", "0"]).expect(0);
    eventually("no worker is left", SOON, || resizers(&cluster).instances.is_empty());
    assert_eq!(cluster.app("counter").web.healthy, 1);
}

const CHORES: &str = r#"
[worker.chores]
command = "exec ./queue-worker"
queue = "chores"
instances = "0..4"
target_wait = "1s"
"#;

/// Puts so many jobs into the queue.
fn publish(url: &str, jobs: usize, body: &[u8]) {
    let work = async {
        let connection = Connection::connect(url, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        let options = QueueDeclareOptions::durable();
        channel.queue_declare("chores".into(), options, FieldTable::default()).await?;
        for _ in 0..jobs {
            let options = BasicPublishOptions::default();
            let properties = BasicProperties::default().with_delivery_mode(2);
            let sent = channel.basic_publish("".into(), "chores".into(), options, body, properties);
            sent.await?.await?;
        }
        Ok::<(), lapin::Error>(())
    };
    tokio::runtime::Runtime::new().unwrap().block_on(work).unwrap();
}

/// How many jobs wait in a queue.
fn waiting(cluster: &Cluster, queue: &str) -> u64 {
    let told = cluster.ctl(&["queue", "ls", "-o", "json"]).expect(0).stdout;
    let told: serde_json::Value = serde_json::from_str(&told).unwrap();
    let mut queues = told["queues"].as_array().unwrap().iter();
    queues.find(|one| one["name"] == queue).map_or(0, |one| one["ready"].as_u64().unwrap())
}

// test: slice, slow
#[test]
fn workers_follow_their_queue_from_none_and_back_and_finish_their_jobs() {
    let mut cluster = Cluster::builder().nodes(3).argument(QUICKLY).start();
    deploy(&mut cluster, CHORES);
    let url = cluster.queue_url("n1", "counter");
    let workers = |cluster: &Cluster| cluster.app("counter").workers.remove(0);
    assert_eq!(workers(&cluster).want, 0);
    publish(&url, 200, b"");
    eventually("there are as many as there may be", SOON, || workers(&cluster).healthy == 4);
    // Each has a job in hand.
    cluster.ctl(&["scale", "workers", "0..2"]).expect(0);
    eventually("two are left", SOON, || workers(&cluster).instances.len() == 2);
    cluster.ctl(&["scale", "workers", "0..4"]).expect(0);
    eventually("every job is done", SOON, || waiting(&cluster, "done") == 200);
    assert_eq!(waiting(&cluster, "begun"), 200, "no worker was ended with a job");

    eventually("no worker is left", SOON, || workers(&cluster).instances.is_empty());
    publish(&url, 1, b"");
    eventually("one comes for one job", SOON, || waiting(&cluster, "done") == 201);
}

/// Its name is not that of its queue.
const HELPER: &str = r#"
[worker.helper]
command = "exec ./queue-worker"
instances = "0..1"
drain_timeout = "1s"
"#;

// test: slice, slow
#[test]
fn scale_in_lets_a_busy_worker_finish_while_its_discovered_queue_wakes_another() {
    let mut cluster = Cluster::builder().nodes(1).argument("--scale-down-after=1").start();
    deploy(&mut cluster, HELPER);
    let url = cluster.queue_url("n1", "counter");
    let helper = || cluster.app("counter").workers.remove(0);
    eventually("its queue is discovered", SOON, || helper().queues == ["chores"]);
    publish(&url, 1, b"long");
    eventually("the busy worker is scaled in", SOON, || waiting(&cluster, "signalled") == 1);
    assert_eq!(helper().want, 0);
    publish(&url, 1, b"");
    eventually("both jobs are done", SOON, || waiting(&cluster, "done") == 2);
}
