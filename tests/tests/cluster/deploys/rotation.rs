//! Passwords are replaced by `ctl app rotate`, and when an app is created again.

use std::fs;
use std::process::Stdio;

use rung_api::StepState;
use rung_test_support::{size, skipped};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, clients, eventually, until};

const STORES: u32 = 5;
const MANIFEST: &str = r#"
name = "hello"
domain = "hello.test"
[web]
command = "exec /usr/bin/python3 app.py"
instances = 1
[db]
[queue]
[cache]
[redis]
[files]
"#;
/// Logs in for every request.
const APP: &str = r#"
import http.server, os, psycopg
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        psycopg.connect(os.environ["DATABASE_URL"]).close()
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
address = os.environ["HOST"], int(os.environ["PORT"])
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
"#;

fn start() -> (Cluster, String) {
    let mut cluster = Cluster::builder().nodes(size(1, 4)).start();
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    let folder = folder.display().to_string();
    cluster.ctl(&["deploy", &folder]).expect(0);
    (cluster, folder)
}

/// The credentials that a new process gets.
fn credentials(cluster: &Cluster) -> String {
    let script = "env | grep -E '_URL=|^AWS_|^FILES_'";
    cluster.ctl(&["run", "hello", "--", "sh", "-c", script]).expect(0).stdout
}

fn accepting_stores(credentials: &str) -> u32 {
    clients::run_on_bucket(credentials, "store_logins.py").stdout.trim().parse().unwrap()
}

// test: slice
#[test]
fn old_passwords_are_valid_until_their_last_process_has_exited() {
    if skipped(clients::missing()) {
        return;
    }
    let (cluster, folder) = start();
    let (first, output) = (credentials(&cluster), format!("{folder}/console"));
    let mut console =
        cluster.ctl_command("n1", &["run", "hello", "--", "sh", "-c", "echo up; cat"]);
    console.stdin(Stdio::piped()).stdout(fs::File::create(&output).unwrap());
    let mut console = console.spawn().unwrap();
    eventually("the console runs", SOON, || fs::read_to_string(&output).unwrap().contains("up"));

    let load = cluster.load(1);
    let mut rotation = cluster.ctl_command("n1", &["app", "rotate", "hello"]).spawn().unwrap();
    let waiting = until("the rotation waits for the console", SOON, || {
        cluster.status().operations.into_iter().find(|operation| {
            let mut steps = operation.steps.iter();
            steps.any(|it| it.name.starts_with("wait for runs") && it.state == StepState::Running)
        })
    });
    cluster.ctl(&["op", "cancel", &waiting.id.to_string()]).expect(0);
    assert!(!rotation.wait().unwrap().success());
    cluster.ctl(&["status", "-o", "json"]).saying("the old passwords of hello are valid");
    let second = credentials(&cluster);
    assert_eq!([&first, &second].map(|it| accepting_stores(it)), [STORES, STORES]);

    // Waiting closes its input.
    assert!(console.wait().unwrap().success());
    cluster.ctl(&["app", "rotate", "hello"]).expect(0);
    load.go_on_for(5);
    load.stop().expect_no_failure("the rotation");
    let third = credentials(&cluster);
    assert_eq!([first, second, third].map(|it| accepting_stores(&it)), [0, 0, STORES]);
}

// test: slice
#[test]
fn an_app_that_is_created_again_gets_new_passwords() {
    if skipped(clients::missing()) {
        return;
    }
    let (cluster, folder) = start();
    for removal in [&["app", "rm", "hello"][..], &["app", "rm", "hello", "--with-data"]] {
        let old = credentials(&cluster);
        cluster.ctl(removal).expect(0);
        cluster.ctl(&["deploy", &folder]).expect(0);
        assert_eq!([old, credentials(&cluster)].map(|it| accepting_stores(&it)), [0, STORES]);
    }
    let (old, dir) = (credentials(&cluster), cluster.dir().display());
    let (target, key) = (format!("{dir}/target"), format!("{dir}/key"));
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);
    cluster.ctl(&["app", "rm", "hello"]).expect(0);
    cluster.ctl(&["backup", "restore", "hello", "--accept-data-loss"]).expect(0);
    assert_eq!([old, credentials(&cluster)].map(|it| accepting_stores(&it)), [0, STORES]);
}
