//! An app that serves one request at a time meets a crowd, hangs, and gets a bad release.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use rung_api::TrafficTop;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http};

const APP: &str = r#"
import http.server, os, time, urllib.request
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = 500 if self.path.startswith("/cart") and os.path.exists("bug") else 200
        if self.path.startswith("/sleep/"):
            time.sleep(int(self.path[7:]))
        if self.path == "/call":
            urllib.request.urlopen(os.environ["API_URL"] + "/inner/7").read()
        if status == 500:
            print("KeyError: cart", flush=True)
        self.send_response(status)
        self.send_header("Cache-Control", "max-age=1, stale-if-error=600" if self.path == "/news" else "no-store")
        self.send_header("Content-Length", "0")
        self.end_headers()
    def log_message(self, *_):
        pass
http.server.HTTPServer.request_queue_size = 128
http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;
const LONG: Duration = Duration::from_secs(90);

fn deploy(cluster: &mut Cluster, top: &str, rest: &str) -> PathBuf {
    let folder = cluster.new_folder();
    std::fs::create_dir_all(&folder).expect("the folder");
    let manifest = format!("{top}\n[web]\ncommand = 'exec python3 app.py'\nhealth = '/up'\n{rest}");
    std::fs::write(folder.join("rung.toml"), manifest).expect("the manifest");
    std::fs::write(folder.join("app.py"), APP).expect("the app");
    cluster.ctl(&["deploy", text(&folder)]).expect(0);
    folder
}

fn deploy_shop(cluster: &mut Cluster, rest: &str) -> PathBuf {
    let folder = deploy(cluster, "name = 'shop'\ndomain = 'shop.test'", rest);
    eventually("the site responds", SOON, || status(cluster.http("n1"), "/") == 200);
    folder
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

fn status(address: SocketAddr, path: &str) -> u16 {
    http::get(address, "shop.test", path).map_or(0, |answer| answer.status)
}

/// Runs `body` while each of `clients` requests `path` again and again.
fn with_clients(address: SocketAddr, clients: usize, path: &str, body: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for number in 0..clients as u32 {
            let is_stopped = &is_stopped;
            scope.spawn(move || {
                // Requests of one address that end together count as one client.
                std::thread::sleep(Duration::from_millis(300) * number);
                while !is_stopped.load(Relaxed) {
                    status(address, path);
                }
            });
        }
        body();
    });
}

fn routes(cluster: &Cluster, app: &str) -> TrafficTop {
    let top = cluster.ctl(&["top", "--routes", "--app", app, "-o", "json"]).expect(0);
    serde_json::from_str(&top.stdout).expect("routes")
}

// test: slice
#[test]
fn a_crowd_is_reported_and_restarts_nothing_but_a_hang_does() {
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy_shop(&mut cluster, "idle_timeout = '20s'\n[cdn]");
    let address = cluster.http("n1");
    assert_eq!(status(address, "/news"), 200);
    let restarts = || cluster.app("shop").web.instances[0].restarts;
    with_clients(address, 30, "/sleep/4", || {
        let is_reported = || cluster.ctl(&["doctor"]).stdout.contains("shop is overloaded");
        eventually("doctor names the overload", LONG, is_reported);
        assert_eq!(status(address, "/news"), 200, "a stale response is served");
        let served = || {
            let route = routes(&cluster, "shop").routes.swap_remove(0);
            assert_eq!(route.route, "/sleep/:id");
            route.total_us / 1_000_000
        };
        eventually("health checks have had time to fail", LONG, || served() > 60);
        eventually("status shows the queue time", LONG, || cluster.ctl(&["status"]).says("QUEUE"));
        cluster.ctl(&["status"]).expect(0).saying("were rejected");
    });
    assert_eq!(restarts(), 0);
    with_clients(address, 1, "/sleep/1000", || {
        eventually("the hung instance is restarted", LONG, || restarts() > 0);
    });
}

// test: slice
#[test]
fn a_bad_release_is_rolled_back_and_a_good_one_is_not() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let folder = deploy_shop(&mut cluster, "instances = 3");
    let ids = || Vec::from_iter(cluster.healthy("shop").iter().map(|instance| instance.id));
    let (address, before) = (cluster.http("n1"), ids());
    with_clients(address, 1, "/cart/17", || {
        eventually("the app has traffic", SOON, || routes(&cluster, "shop").requests > 20);
        std::fs::write(folder.join("bug"), "").expect("the bug");
        let deploy = cluster.ctl(&["deploy", text(&folder)]);
        assert_ne!(deploy.code, 0);
        deploy.saying("fails more requests").saying("GET /cart/:id").saying("KeyError: cart");
        assert_eq!((cluster.app("shop").release, ids()), (1, before));
        std::fs::rename(folder.join("bug"), folder.join("fixed")).expect("the fix");
        cluster.ctl(&["deploy", text(&folder)]).expect(0).saying(": 0 of ");
    });
}

// test: slice
#[test]
fn a_private_service_is_logged_and_measured_and_clients_can_be_blocked() {
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy(&mut cluster, "name = 'api'", "private = true");
    deploy_shop(&mut cluster, "[services]\nAPI_URL = 'api'");
    let address = cluster.http("n1");
    eventually("its requests are counted", LONG, || {
        assert_eq!(status(address, "/call"), 200);
        cluster.app("api").traffic.is_some_and(|traffic| traffic.requests > 0)
    });
    assert_eq!(routes(&cluster, "api").routes[0].route, "/inner/:id");
    cluster.ctl(&["app", "rm", "api", "--dry-run"]).saying("will fail from shop");

    let client = routes(&cluster, "shop").clients.swap_remove(0).address;
    cluster.ctl(&["app", "block", "shop", &client]).expect(0);
    eventually("the client is blocked", SOON, || status(address, "/") == 403);
    cluster.ctl(&["app", "show", "shop"]).expect(0).saying(&format!("blocked: {client}/32"));
    cluster.ctl(&["app", "unblock", "shop", &client]).expect(0);
    eventually("the client is served again", SOON, || status(address, "/") == 200);
}
