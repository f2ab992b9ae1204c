//! `[files] dirs` with an app that knows only directories.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const MANIFEST: &str = r#"
name = "notes"
domain = "notes.test"

[release]
command = "echo release >> media/releases"

[web]
command = "python3 app.py"
instances = 2
balance = "round-robin"

[files]
dirs = ["media"]
"#;
/// `/PATH?TEXT` writes a file. `/PATH` responds with the instance and the file's content.
const APP: &str = r#"
import http.server, os, pathlib

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        name, _, text = self.path[1:].partition("?")
        path = pathlib.Path(name)
        if text:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        body = f"{os.environ['RUNG_INSTANCE']} {path.read_text() if path.is_file() else '-'}"
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

address = (os.environ["HOST"], int(os.environ["PORT"]))
http.server.ThreadingHTTPServer(address, Handler).serve_forever()
"#;

#[track_caller]
fn get(cluster: &Cluster, path: &str) -> String {
    let response = http::get(cluster.http("n1"), "notes.test", path).unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    response.text()
}

/// Every response has the content, until both instances have responded.
#[track_caller]
fn assert_everywhere(cluster: &Cluster, path: &str, expected: &str) {
    let mut instances = BTreeSet::new();
    eventually("both instances respond", SOON, || {
        let text = get(cluster, path);
        let (instance, content) = text.split_once(' ').unwrap();
        assert_eq!(content, expected, "{path} on instance {instance}");
        instances.insert(instance.to_owned());
        instances.len() == 2
    });
}

#[track_caller]
fn deploy(cluster: &Cluster, folder: &Path, shipped: &str) {
    fs::write(folder.join("media/shipped"), shipped).unwrap();
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    cluster.wait_healthy("notes", 2);
}

// test: slice
#[test]
fn instances_runs_and_releases_share_files_and_the_doctor_reports_others() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.new_folder();
    fs::create_dir_all(folder.join("media")).unwrap();
    for (name, content) in [("rung.toml", MANIFEST), ("app.py", APP)] {
        fs::write(folder.join(name), content).unwrap();
    }
    deploy(&cluster, &folder, "first");
    for text in ["draft", "final"] {
        get(&cluster, &format!("/media/a/note?{text}"));
        assert_everywhere(&cluster, "/media/a/note", text);
    }
    let script = "cat media/a/note && mv media/a media/b";
    cluster.ctl(&["run", "notes", "--", "sh", "-c", script]).expect(0).saying("final");
    assert_everywhere(&cluster, "/media/a/note", "-");

    deploy(&cluster, &folder, "second");
    assert_everywhere(&cluster, "/media/b/note", "final");
    assert_everywhere(&cluster, "/media/shipped", "first");
    assert_everywhere(&cluster, "/media/releases", "release\nrelease\n");

    for path in ["/media/kept?x", "/tmp/scratch?x", "/avatars/ann.png?x"] {
        get(&cluster, path);
    }
    let warning = "notes has written 1 file into its own folder";
    eventually("the doctor warns", SOON, || cluster.ctl(&["doctor"]).says(warning));
    cluster.ctl(&["doctor"]).saying("avatars/ann.png").saying("[files] dirs = [\"avatars\"]");

    assert_eq!(cluster.stop("n1"), Some(0));
    cluster.restart("n1");
    eventually("the note is served again", SOON, || {
        let response = http::get(cluster.http("n1"), "notes.test", "/media/b/note");
        response.is_ok_and(|response| response.text().ends_with(" final"))
    });
}
