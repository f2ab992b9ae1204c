//! An app with `[static]` and without `[cdn]`: its login holds, and its chunks survive deploys.

use std::process::Command;

use rung_tests::cluster::SOON;
use rung_tests::images::write_file;
use rung_tests::{Cluster, eventually, run};

const MANIFEST: &str = r#"
name = "club"
domain = "club.test"
web.command = "exec /usr/bin/python3 app.py"
[static]
dir = "dist"
immutable = true
headers.Access-Control-Allow-Origin = "*"
"#;

/// Serves members a page whose `Cache-Control` is its query string.
const APP: &str = r#"
import http.server, os, socketserver

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if "Cookie" in self.headers or "open" in self.path else 401)
        self.send_header("Cache-Control", self.path.partition("?")[2])
        self.send_header("Content-Length", "0")
        self.end_headers()

address = (os.environ["HOST"], int(os.environ["PORT"]))
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(address, Page).serve_forever()
"#;

const BALANCER: u16 = 8080;
const EDGE: u16 = 8081;
const PAGES: [&str; 2] = ["/?s-maxage=600", "/?public,max-age=600,immutable"];

// test: ci
#[test]
fn guarded_pages_stay_private_and_declared_files_survive_deploys() {
    let cluster = Cluster::builder().nodes(1).start();
    cluster.ctl(&["role", "add", "n1", "cdn"]).expect(0);
    let try_deploy = |chunk: &str, section: &str, app: &str| {
        let folder = cluster.dir().join(chunk);
        write_file(&folder, "rung.toml", &format!("{MANIFEST}{section}"));
        write_file(&folder, "app.py", app);
        write_file(&folder, &format!("dist/{chunk}.js"), chunk);
        write_file(&folder, "dist/board/minutes.html", "minutes");
        write_file(&folder, "dist/board/.htaccess", "AuthType Basic\nRequire valid-user");
        write_file(&folder, "dist/.htaccess", "<Files *.log>\nRequire all denied\n</Files>");
        cluster.ctl(&["deploy", folder.to_str().unwrap()])
    };
    let deploy = |chunk: &str, section: &str| drop(try_deploy(chunk, section, APP).expect(0));
    let get = |port: u16, path: &str, options: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-si", "--noproxy", "*", "-H", "Host: club.test"]).args(options);
        run(curl.arg(format!("http://{}:{port}{path}", cluster.ip("n1"))), SOON).stdout
    };
    let is_shared = |port: u16, page: &str| {
        let is_served = |options: &[&str]| get(port, page, options).starts_with("HTTP/1.1 200");
        eventually("a member gets the page", SOON, || is_served(&["-b", "session=1"]));
        is_served(&[])
    };
    let expect_chunk = |chunk: &str| {
        let response = get(BALANCER, &format!("/static/{chunk}.js"), &[]);
        let parts = [chunk, "immutable", "access-control-allow-origin: *"];
        assert!(parts.iter().all(|part| response.contains(part)), "{response}");
    };

    deploy("first", "[cdn]");
    eventually("[cdn] shares an immutable response", SOON, || is_shared(BALANCER, PAGES[1]));
    assert!(!(0..3).any(|_| is_shared(BALANCER, PAGES[0])));
    deploy("second", "");
    for port in [BALANCER, EDGE] {
        eventually("the login holds", SOON, || !PAGES.iter().any(|it| is_shared(port, it)));
    }
    get(BALANCER, "/open?max-age=600", &[]);
    cluster.ctl(&["doctor"]).saying("club has no [cdn]");
    expect_chunk("first");
    let is_withheld = |port: u16, path: &str| get(port, path, &[]).starts_with("HTTP/1.1 401");
    assert!(is_withheld(BALANCER, "/static/board/minutes.html"));
    cluster.ctl(&["rollback", "club"]).expect(0);
    expect_chunk("second");

    cluster.ctl(&["cdn", "purge", "--app", "club"]).expect(0).saying("club.test/static/second.js");
    cluster.ctl(&["cdn", "purge", "club.test/static/first.js"]).expect(0);
    expect_chunk("second");
    cluster
        .ctl(&["cdn", "purge", "club.test/static/second.js"])
        .expect(0)
        .saying("no longer serve");
    for port in [BALANCER, EDGE] {
        eventually("the file is withdrawn", SOON, || is_withheld(port, "/static/second.js"));
    }
    expect_chunk("first");

    try_deploy("failed", "", "raise SystemExit(1)").expect(1);
    try_deploy("unreleased", "[release]\ncommand = 'false'", APP).expect(1);
    eventually("it is discarded", SOON, || is_withheld(BALANCER, "/static/unreleased.js"));
    expect_chunk("failed");
    cluster.ctl(&["rollback", "club", "--to", "3"]).saying("no release 3");
    cluster.ctl(&["cdn", "purge", "club.test/static/failed.js"]).saying("no longer serve");
    eventually("the file is withdrawn", SOON, || is_withheld(BALANCER, "/static/failed.js"));
}
