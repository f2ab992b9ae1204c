//! A change of variables is undone if it brings server errors that the old instances do not return.

use std::fs;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const MANIFEST: &str = "name = 'shop'\ndomain = 'shop.test'\n[release]\ncheck = false\n\
                        [web]\ncommand = 'exec /usr/bin/python3 app.py'\n";
/// Like Gunicorn, it opens its port before it loads. The path in `BROKEN` returns 500.
const APP: &str = "
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(500 if self.path == os.environ.get('BROKEN') else 200)
        self.send_header('Content-Length', '0')
        self.end_headers()
server = http.server.ThreadingHTTPServer((os.environ['HOST'], int(os.environ['PORT'])), Handler)
if 'TYPO' in os.environ:
    time.sleep(2)
    raise SystemExit('cannot load the app')
server.serve_forever()
";

// test: slice
#[test]
fn variables_that_break_a_site_are_undone() {
    let mut cluster = Cluster::builder().nodes(2).start();
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    let set = |variable: &str| cluster.ctl(&["env", "set", "shop", variable]);
    set("BROKEN=/").expect(0);
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    // The old instance fails too, so the variable is not the cause.
    set("COLOR=blue").expect(0);
    set("BROKEN=nothing").expect(0);
    set("TYPO=1").expect(1).saying("cannot load the app");
    // The new instance is then compared with one on another node.
    cluster.ctl(&["node", "cordon", &cluster.healthy("shop")[0].node]).expect(0);
    set("BROKEN=/").expect(1).saying("returned 500 with the new variables");

    let visit =
        || http::get(cluster.http("n1"), "shop.test", "/cart").is_ok_and(|it| it.status == 200);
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
        change.join().unwrap().expect(1).saying("failing routes: GET /cart");
    });
    assert!((0..20).all(|_| visit()));
}
