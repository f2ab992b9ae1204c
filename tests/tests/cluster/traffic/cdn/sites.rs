//! A site on an edge without a load balancer: TLS, `cdn.DOMAIN`, static files, compression, and
//! what a deploy does to cached pages.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rung_proto::Role;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run};

const HOST: &str = "cdn.site.test";
const WEB: &str = "[web]\ncommand = 'exec /usr/bin/python3 app.py'\ncompress = true\n[cdn]\n";
/// Responds to every path with a cacheable page.
const APP: &str = r#"
import http.server, os, socketserver

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = b"page of RELEASE " * 200
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Cache-Control", "public, max-age=600")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

address = (os.environ["HOST"], int(os.environ["PORT"]))
socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(address, Page).serve_forever()
"#;

struct Site<'a> {
    cluster: &'a Cluster,
    edge: String,
    certificate: PathBuf,
}

impl Site<'_> {
    fn deploy(&self, release: &str, web: &str, static_keys: &str) {
        let folder = self.cluster.dir().join(format!("site-{release}"));
        fs::create_dir_all(folder.join("dist/docs")).unwrap();
        let write = |name: &str, text: &str| fs::write(folder.join(name), text).unwrap();
        let section = format!("[static]\ndir = 'dist'\npath = '/'\n{static_keys}");
        write("rung.toml", &format!("name = 'site'\ndomain = 'site.test'\n{web}{section}"));
        write("app.py", &APP.replace("RELEASE", release));
        write(&format!("dist/app.0a1b2c3{release}.js"), &format!("script {release};").repeat(200));
        write("dist/docs/index.html", &format!("docs of {release}"));
        write("dist/.env", "secret");
        self.cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    }

    /// The head and the decoded body in lower case, over verified TLS. Empty if that fails.
    fn get(&self, path: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["-si", "--compressed", "--noproxy", "*", "--cacert"]).arg(&self.certificate);
        curl.arg("--resolve").arg(format!("{HOST}:8444:{}", self.cluster.ip(&self.edge)));
        run(curl.arg(format!("https://{HOST}:8444{path}")), SOON).stdout.to_lowercase()
    }

    #[track_caller]
    fn expect(&self, path: &str, parts: &[&str]) {
        let response = self.get(path);
        assert!(parts.iter().all(|part| response.contains(part)), "{path}: {response}");
    }

    #[track_caller]
    fn wait_for(&self, path: &str, part: &str) {
        eventually(&format!("{path} has {part}"), SOON, || self.get(path).contains(part));
    }
}

/// Makes a node without a load balancer an edge.
fn edge_without_lb(cluster: &Cluster) -> String {
    let mut nodes = cluster.status().nodes.into_iter();
    let node = nodes.find(|node| !node.roles.contains(&Role::Lb)).expect("a node without lb");
    if !node.roles.contains(&Role::Cdn) {
        cluster.ctl(&["role", "add", &node.name, "cdn"]).expect(0);
    }
    node.name
}

pub fn an_edge_serves_a_site_through_its_deploys(cluster: &Cluster) {
    let (certificate, key) = (cluster.dir().join("site.crt"), cluster.dir().join("site.key"));
    let made = rcgen::generate_simple_self_signed(["site.test", HOST].map(str::to_owned)).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let site = Site { cluster, edge: edge_without_lb(cluster), certificate };
    site.deploy("1", WEB, "");
    let files = [&site.certificate, &key].map(|path| path.to_str().unwrap());
    cluster.ctl(&["cert", "add", files[0], files[1]]).expect(0);
    site.wait_for("/docs/", "docs of 1");
    site.expect("/app.0a1b2c31.js", &["content-encoding: ", "text/javascript", "script 1;"]);
    site.expect("/.env", &["page of 1"]);

    let page = "/caf%c3%a9";
    site.wait_for(page, "rung; hit");
    site.expect(page, &["content-encoding: ", "vary: accept-encoding", "page of 1"]);
    cluster.ctl(&["cdn", "purge", "https://www.site.test/café"]).expect(0);
    site.expect(page, &["rung; fwd="]);
    site.wait_for(page, "rung; hit");

    site.deploy("2", WEB, "");
    site.wait_for(page, "page of 2");
    site.wait_for("/docs/", "docs of 2");
    site.expect("/app.0a1b2c31.js", &["script 1;"]);

    site.deploy("3", "", "fallback = 'docs/index.html'");
    site.wait_for("/users/7", "docs of 3");
    site.expect("/missing.js", &[" 404", "not found"]);
}
