//! Silent servers, and the comparison of new instances with the old ones.

use std::fs;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const MANIFEST: &str = "name = 'shop'\ndomain = 'shop.test'\n[release]\ncheck = false\n\
                        [web]\ncommand = 'exec /usr/bin/python3 app.py'\n";
/// Like Gunicorn, it opens its port before it loads. The path in `BROKEN` returns `STATUS`, or hangs.
const APP: &str = "
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == '/crash':
            os._exit(1)
        status = os.environ.get('STATUS', 500) if self.path == os.environ.get('BROKEN') else 200
        if status == 'none':
            return self.rfile.read()
        self.send_response(int(status))
        self.send_header('Content-Length', '0')
        self.end_headers()
server = http.server.ThreadingHTTPServer((os.environ['HOST'], int(os.environ['PORT'])), Handler)
if 'TYPO' in os.environ:
    time.sleep(2)
    raise SystemExit('cannot load the app')
server.serve_forever()
";

fn shop(cluster: &mut Cluster, keys: &str) -> String {
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("rung.toml"), format!("{MANIFEST}{keys}")).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    folder.to_str().unwrap().to_owned()
}

fn status(cluster: &Cluster, path: &str) -> Option<u16> {
    http::get(cluster.http("n1"), "shop.test", path).ok().map(|it| it.status)
}

// test: ci
#[test]
fn a_silent_server_is_awaited_only_once() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let silent = "[env]\nBROKEN = '/'\nSTATUS = 'none'";
    let folder = shop(&mut cluster, &format!("start_timeout = '10s'\n{silent}"));
    cluster.ctl(&["deploy", &folder]).expect(0).saying("warning: GET / on shop gets no response");
    let folder = shop(&mut cluster, silent);
    assert!(!cluster.ctl(&["deploy", &folder, "--timeout=25s"]).expect(0).says("GET /"));
    assert_ne!(status(&cluster, "/crash"), Some(200));
    eventually("it serves again", SOON, || status(&cluster, "/cart") == Some(200));
}

// test: slice
#[test]
fn a_worse_page_warns_with_either_strategy() {
    for keys in ["health = '/up'", "strategy = 'replace'"] {
        let mut cluster = Cluster::builder().nodes(1).start();
        let [good, bad] =
            ["", "[env]\nBROKEN = '/'"].map(|it| shop(&mut cluster, &format!("{keys}\n{it}")));
        cluster.ctl(&["deploy", &good]).expect(0);
        cluster
            .ctl(&["deploy", &bad])
            .expect(0)
            .saying("500 instead of status 200; `ctl rollback shop`");
        for code in [400, 503] {
            let change = cluster.ctl(&["env", "set", "shop", &format!("STATUS={code}")]);
            change.expect(0).saying(&format!("gets status {code}")).saying("to go back");
            assert_eq!(status(&cluster, "/"), Some(code));
        }
        cluster
            .ctl(&["env", "rm", "shop", "STATUS", "--no-rollback"])
            .expect(0)
            .saying("gets status 500");
        cluster
            .ctl(&["env", "set", "shop", "TYPO=1", "--no-rollback"])
            .expect(1)
            .saying("the new values stay");
        cluster.ctl(&["env", "ls", "shop"]).saying("TYPO");
        cluster.ctl(&["env", "set", "shop", "STATUS=200", "--no-rollback"]).expect(1);
        cluster.ctl(&["env", "rm", "shop", "TYPO"]).expect(0);
        assert_eq!(status(&cluster, "/"), Some(200));
    }
}

// test: slice
#[test]
fn variables_that_break_a_site_are_undone() {
    let mut cluster = Cluster::builder().nodes(2).start();
    let folder = shop(&mut cluster, "");
    let set = |variable: &str| cluster.ctl(&["env", "set", "shop", variable]);
    set("BROKEN=/").expect(0);
    cluster.ctl(&["deploy", &folder]).expect(0);
    // The old instance fails too, so the variable is not the cause.
    set("COLOR=blue").expect(0);
    set("BROKEN=nothing").expect(0);
    set("TYPO=1").expect(1).saying("cannot load the app");
    // The new instance is then compared with one on another node.
    cluster.ctl(&["node", "cordon", &cluster.healthy("shop")[0].node]).expect(0);
    set("BROKEN=/").expect(1).saying("returned 500 with the new variables").saying("--no-rollback");

    let visit = || status(&cluster, "/cart") == Some(200);
    eventually("the access log shows traffic", SOON, || {
        assert!((0..5).all(|_| visit()));
        cluster.ctl(&["logs", "shop", "--requests"]).stdout.matches("/cart").count() >= 10
    });
    std::thread::scope(|scope| {
        let change = scope.spawn(|| set("BROKEN=/cart"));
        eventually("the change ends", SOON * 2, || {
            (0..5).for_each(|_| _ = visit());
            change.is_finished()
        });
        change.join().unwrap().expect(0).saying("GET /cart: ").saying("to go back");
    });
    assert_eq!(status(&cluster, "/cart"), Some(500));
}
