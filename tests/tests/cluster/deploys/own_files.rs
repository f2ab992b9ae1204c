//! A lone instance without a volume keeps its SQLite database and its uploads.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::images::write_file;
use rung_tests::{Cluster, eventually, http, run, until};

/// Responds with its numbers of orders and of uploads. `/add` adds one of each, `/upload` only an
/// upload, and `/browse` writes a browser's profile.
const APP: &str = r#"
import glob, http.server, os, sqlite3, uuid

db = sqlite3.connect("orders.db", isolation_level=None)
db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS orders (item)")

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/add":
            db.execute("INSERT INTO orders VALUES (1)")
        if self.path in ("/add", "/upload"):
            open(f"uploads/{uuid.uuid4()}.txt", "w").write("receipt")
        elif self.path == "/browse":
            os.makedirs(os.path.expanduser("~/.config"), exist_ok=True)
            sqlite3.connect(os.path.expanduser("~/.config/Cookies")).execute("CREATE TABLE t (a)")
        orders, = db.execute("SELECT count(*) FROM orders").fetchone()
        body = b"%d %d" % (orders, len(glob.glob("uploads/*.txt")))
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

http.server.HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

/// Writes an app's folder, and returns its path.
fn folder(cluster: &Cluster, app: &str, keys: &str) -> String {
    let folder = cluster.dir().join(app);
    let head = format!("name = '{app}'\ndomain = '{app}.test'");
    write_file(
        &folder,
        "rung.toml",
        &format!("{head}\nweb.command = 'exec python3 app.py'\n{keys}"),
    );
    write_file(&folder, "app.py", APP);
    write_file(&folder, "uploads/README", keys);
    folder.to_str().unwrap().to_owned()
}

#[track_caller]
fn get(cluster: &Cluster, app: &str, path: &str) -> String {
    until("the app responds", SOON, || {
        cluster.running().iter().find_map(|node| {
            let response = http::get(cluster.http(node), &format!("{app}.test"), path).ok()?;
            (response.status == 200).then(|| response.text())
        })
    })
}

#[track_caller]
fn node_of(cluster: &Cluster, app: &str) -> String {
    until("an instance is healthy", SOON, || Some(cluster.healthy(app).pop()?.node))
}

fn crash(cluster: &Cluster, app: &str) {
    let pid = || cluster.healthy(app).pop().and_then(|it| it.pid);
    let before = until("an instance is healthy", SOON, pid);
    run(Command::new("kill").args(["-KILL", &before.to_string()]), SOON).expect(0);
    eventually("it has restarted", SOON, || pid().is_some_and(|it| it != before));
}

/// Upgrades to a binary that differs only in its checksum.
fn upgrade(cluster: &Cluster) {
    let binary = cluster.dir().join("newer");
    run(Command::new("strip").arg("-o").arg(&binary).arg(cluster.program("rungd")), SOON).expect(0);
    fs::File::options().append(true).open(&binary).unwrap().write_all(b"newer").unwrap();
    let sum = run(Command::new("sha256sum").arg(&binary), SOON).expect(0).stdout;
    let mut command =
        cluster.ctl_command("n1", &["upgrade", "--allow-downtime", "--sha256", &sum[..64]]);
    run(command.arg("--to").arg(binary), 8 * SOON).expect(0);
}

// test: slice
#[test]
fn a_lone_instance_keeps_its_data_until_the_operator_accepts_the_loss() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let shop = folder(&cluster, "shop", "");
    cluster.ctl(&["deploy", &shop]).expect(0);
    assert_eq!(get(&cluster, "shop", "/add"), "1 1");
    // At once, before the node has reported the data.
    cluster.ctl(&["restart", "shop"]).expect(0);
    cluster.ctl(&["env", "set", "shop", "LOG=debug"]).expect(0);
    assert_eq!(get(&cluster, "shop", "/add"), "2 2");
    for _ in 0..3 {
        crash(&cluster, "shop");
    }
    assert_eq!(get(&cluster, "shop", "/add"), "3 3");

    let home = node_of(&cluster, "shop");
    cluster.ctl(&["node", "cordon", &home]).expect(0);
    cluster.ctl(&["deploy", &folder(&cluster, "shop", "release.check = true")]).expect(0);
    cluster.ctl(&["rollback", "shop"]).expect(0);
    cluster.ctl(&["node", "uncordon", &home]).expect(0);
    write_file(shop.as_ref(), "app.py", "raise SystemExit(1)");
    assert_ne!(cluster.ctl(&["deploy", &shop]).saying("did not become healthy").code, 0);
    assert_eq!(get(&cluster, "shop", "/add"), "4 4");

    folder(&cluster, "shop", "");
    write_file(shop.as_ref(), "orders.db", "");
    assert_ne!(cluster.ctl(&["deploy", &shop]).saying("would replace orders.db").code, 0);
    let several = folder(&cluster, "shop", "web.instances = 2");
    for refused in
        [["node", "drain", &home].as_slice(), &["role", "rm", &home, "web"], &["deploy", &several]]
    {
        cluster.ctl(refused).expect(5).saying("shop/web").saying("--accept-data-loss");
    }
    eventually("the doctor warns", SOON, || cluster.ctl(&["doctor"]).says("exists only on"));

    assert_eq!(cluster.stop(&home), Some(0));
    cluster.wait_state(&home, NodeState::Left);
    eventually("its instance is removed", SOON, || cluster.app("shop").web.instances.is_empty());
    cluster.restart(&home);
    assert_eq!(
        (get(&cluster, "shop", "/add"), node_of(&cluster, "shop")),
        ("5 5".into(), home.clone())
    );

    upgrade(&cluster);
    assert_eq!(
        (get(&cluster, "shop", "/add"), node_of(&cluster, "shop")),
        ("6 6".into(), home.clone())
    );

    fs::remove_file(format!("{shop}/orders.db")).unwrap();
    cluster.ctl(&["deploy", &folder(&cluster, "shop", "volume.dirs = ['uploads']")]).expect(0);
    assert_eq!(get(&cluster, "shop", "/add"), "7 7");
    cluster.ctl(&["node", "drain", &home]).expect(5);
    cluster.ctl(&["node", "drain", &home, "--accept-data-loss"]).expect(0);
    assert_eq!(get(&cluster, "shop", "/"), "0 7");
    let mut retained = fs::read_dir(cluster.data(&home).join("web/retained")).unwrap();
    assert!(retained.any(|it| it.unwrap().path().join("app/orders.db-wal").exists()));
}

// test: slice
#[test]
fn a_lone_instance_can_write_its_data_under_another_user() {
    if !rustix::process::geteuid().is_root() {
        return rung_test_support::skip("apps have users of their own only under root");
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    let shop = folder(&cluster, "shop", "");
    cluster.ctl(&["deploy", &shop]).expect(0);
    assert_eq!(get(&cluster, "shop", "/add"), "1 1");
    eventually("the doctor warns", SOON, || cluster.ctl(&["doctor"]).says("exists only on"));
    let pid = until("an instance is healthy", SOON, || cluster.healthy("shop").pop()?.pid);
    let uid = fs::metadata(format!("/proc/{pid}")).unwrap().uid();
    assert_eq!(cluster.stop("n1"), Some(0));
    // Like another node on this machine, unless one has already taken that user.
    let claim = fs::File::open(format!("/run/rung/users/{uid}")).unwrap();
    let _ = claim.try_lock();
    cluster.restart("n1");
    assert_eq!(get(&cluster, "shop", "/add"), "2 2");
}

// test: slice
#[test]
fn other_apps_start_with_fresh_folders_and_are_drained() {
    let cluster = Cluster::builder().nodes(2).start();
    cluster.ctl(&["node", "cordon", "n1"]).expect(0);
    let apps = [
        ("scraper", "", "/browse"),
        ("demo", "persist_files = false", "/add"),
        ("pool", "web.instances = '1..2'", "/add"),
    ];
    for (app, keys, path) in apps {
        cluster.ctl(&["deploy", &folder(&cluster, app, keys)]).expect(0);
        get(&cluster, app, path);
        crash(&cluster, app);
        assert_eq!(get(&cluster, app, "/"), "0 0", "{app}");
        get(&cluster, app, path);
    }
    cluster.ctl(&["node", "uncordon", "n1"]).expect(0);
    cluster.ctl(&["node", "drain", "n2"]).expect(0);
    assert_eq!(apps.map(|it| node_of(&cluster, it.0)), ["n1"; 3]);

    // So is an app with data, if the operator accepts the loss.
    cluster.ctl(&["deploy", &folder(&cluster, "shop", "")]).expect(0);
    cluster.ctl(&["node", "uncordon", "n2"]).expect(0);
    assert_eq!(get(&cluster, "shop", "/add"), "1 1");
    cluster.ctl(&["node", "drain", "n1", "--accept-data-loss"]).expect(0);
    assert_eq!(get(&cluster, "shop", "/"), "0 0");
}

// test: slice
#[test]
fn an_instance_is_drained_once_a_volume_has_all_of_its_data() {
    let cluster = Cluster::builder().nodes(2).start();
    cluster.ctl(&["deploy", &folder(&cluster, "album", "")]).expect(0);
    assert_eq!(get(&cluster, "album", "/upload"), "0 1");
    let home = node_of(&cluster, "album");
    let plan = || cluster.ctl(&["node", "drain", &home, "--dry-run"]).code;
    eventually("the drain is refused", SOON, || plan() == 5);
    cluster.ctl(&["deploy", &folder(&cluster, "album", "volume.dirs = ['uploads']")]).expect(0);
    eventually("the drain is accepted", SOON, || plan() == 3);
    cluster.ctl(&["node", "drain", &home]).expect(0);
    assert_eq!(get(&cluster, "album", "/"), "0 1");
}

// test: slice
#[test]
fn a_worker_with_data_is_rolled_back_and_not_renamed() {
    const WORKER: &str = "import itertools, sqlite3, time
db = sqlite3.connect('jobs.db', isolation_level=None)
db.execute('CREATE TABLE IF NOT EXISTS jobs (n)')
for n in itertools.count():
    db.execute('INSERT INTO jobs VALUES (?)', [n])
    time.sleep(0.5)";
    let cluster = Cluster::builder().nodes(1).start();
    let deploy = |name: &str, command: &str| {
        let folder = cluster.dir().join("bot");
        let manifest = format!("name = 'bot'\nworker.{name}.command = '{command}'");
        write_file(&folder, "rung.toml", &manifest);
        write_file(&folder, "bot.py", WORKER);
        cluster.ctl(&["deploy", folder.to_str().unwrap()])
    };
    deploy("chat", "exec python3 bot.py").expect(0);
    eventually("the doctor warns", SOON, || cluster.ctl(&["doctor"]).says("exists only on"));
    deploy("talk", "exec python3 bot.py").expect(5).saying("bot/chat");
    assert_ne!(deploy("chat", "sleep 2; echo no mailer; exit 1").saying("no mailer").code, 0);
}
