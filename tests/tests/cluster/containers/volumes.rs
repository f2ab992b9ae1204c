//! `[volume]`, with an app that has an SQLite database and never stops writing.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::images::{Layout, copy_program, write_file};
use rung_tests::{Cluster, eventually, http, run, until};

const MANIFEST: &str = r#"
name = "diary"
domain = "diary.test"
[release]
command = "echo release >> data/shipped"
[web]
command = "exec python3 app.py"
[volume]
dirs = ["data"]
"#;
/// Responds with the number of rows, to which `/add` adds one. It also increments a counter in
/// several mapped files in turn, and refuses to start unless they are from one instant.
const APP: &str = r#"
import http.server, mmap, os, sqlite3, threading, time

def counter(name):
    file = os.open(name, os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 2 << 20)
    return memoryview(mmap.mmap(file, 0)).cast("Q")

def count():
    while True:
        value = counters[-1][0] + 1
        for each in counters:
            each[0] = value
        time.sleep(0.002)

counters = [counter(f"data/counter{number}") for number in range(6)]
values = [each[0] for each in counters]
assert values == sorted(values, reverse=True) and values[0] - values[-1] <= 1, values
threading.Thread(target=count, daemon=True).start()
db = sqlite3.connect("data/db", isolation_level=None, check_same_thread=False)
db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS notes (text)")
assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/add":
            db.execute("INSERT INTO notes VALUES (randomblob(5000))")
        body = b"%d" % db.execute("SELECT count(*) FROM notes").fetchone()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn try_get(cluster: &Cluster, host: &str, path: &str) -> Option<u32> {
    let mut nodes = cluster.running().into_iter();
    nodes.find_map(|node| http::get(cluster.http(&node), host, path).ok()?.text().parse().ok())
}

#[track_caller]
fn get(cluster: &Cluster, path: &str) -> u32 {
    until("the app responds", SOON, || try_get(cluster, "diary.test", path))
}

fn deploy(cluster: &Cluster, shipped: &str) {
    let folder = cluster.dir().join("diary");
    for (name, text) in [("rung.toml", MANIFEST), ("app.py", APP), ("data/shipped", shipped)] {
        write_file(&folder, name, text);
    }
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0).saying("not replicated");
}

/// Returns the target and the key file.
fn set_up_backups(cluster: &Cluster) -> [String; 2] {
    let [target, key] = ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);
    [target, key]
}

fn generations(cluster: &Cluster, node: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.data(node).join("web/volumes")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn home(cluster: &Cluster) -> String {
    until("the app is healthy", SOON, || cluster.healthy("diary").pop()).node
}

// test: slice
#[test]
fn a_volume_outlives_deploys_and_its_app_and_is_never_recreated_empty() {
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy(&cluster, "first\n");
    let rows = get(&cluster, "/add");
    cluster.ctl(&["scale", "web", "2"]).saying("has a volume");
    cluster.ctl(&["doctor"]).saying("not replicated, and has no backup");
    cluster.ctl(&["app", "rm", "diary"]).expect(0).saying("--with-data");
    deploy(&cluster, "second\n");
    let shipped = cluster.ctl(&["run", "diary", "--", "cat", "data/shipped"]).expect(0);
    assert_eq!(shipped.stdout, "first\nrelease\nrelease\n");

    cluster.kill("n1");
    let (directory, hidden) = (generations(&cluster, "n1").remove(0), cluster.dir().join("hidden"));
    fs::rename(&directory, &hidden).unwrap();
    cluster.restart("n1");
    eventually("the doctor reports it", SOON, || cluster.ctl(&["doctor"]).says("is missing on n1"));
    cluster.ctl(&["env", "set", "diary", "A=1"]).saying("volume of diary is unavailable");
    assert!(generations(&cluster, "n1").is_empty());
    fs::rename(&hidden, &directory).unwrap();
    assert_eq!(get(&cluster, "/"), rows);

    cluster.ctl(&["app", "rm", "diary", "--with-data"]).expect(0);
    eventually("the volume is deleted", SOON, || generations(&cluster, "n1").is_empty());
}

// test: slice
#[test]
fn a_backup_is_one_instant_and_survives_damage_pruning_and_the_loss_of_the_cluster() {
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy(&cluster, "");
    let earlier = get(&cluster, "/add");
    let [target, key] = set_up_backups(&cluster);
    let shell = |script: &str| {
        run(Command::new("sh").args(["-ec", script]).current_dir(&target), SOON).expect(0).stdout
    };
    let time = shell("date -u +%FT%T.%3NZ");
    let rows = get(&cluster, "/add");
    cluster.ctl(&["backup", "restore", "diary", "--as", "copy", "--at", time.trim()]).expect(0);
    let copied = until("the copy responds", SOON, || try_get(&cluster, "copy.localhost", "/"));
    assert_eq!(copied, earlier);
    cluster.ctl(&["doctor"]).saying("the last backup paused the app for");
    cluster.ctl(&["app", "rm", "copy", "--with-data"]).expect(0);

    let damaged = shell("for f in stores/diary*/chunks/*/*/*.age; do echo x >$f; done; echo $f");
    cluster.ctl(&["backup", "verify"]).expect(1).saying("damaged");
    cluster.ctl(&["backup", "verify"]).expect(0);
    cluster.ctl(&["backup", "keep", "1m", "--accept-data-loss"]).expect(0);
    eventually("expired chunks are deleted", SOON * 3, || {
        cluster.ctl(&["backup", "now"]).expect(0);
        !PathBuf::from(&target).join(damaged.trim()).exists()
    });

    cluster.kill("n1");
    let ip = cluster.ip("n2").to_string();
    cluster.spawn("n2", &["--name", "n2", "--bind", &ip, "--restore", &target, "--key", &key]);
    assert_eq!(get(&cluster, "/"), rows);
}

// test: slice
#[test]
fn an_interrupted_drain_loses_no_write_and_a_lost_node_needs_a_fenced_restore() {
    let mut cluster = Cluster::builder().nodes(4).start();
    cluster.ctl(&["node", "cordon", "n1"]).expect(0);
    deploy(&cluster, "");
    let first = home(&cluster);
    cluster.ctl(&["can-lose", &first]).saying("its volume is not replicated");
    let fill = "head -c 30M /dev/urandom >data/large; sha256sum data/large >data/sum";
    cluster.ctl(&["run", "diary", "--", "sh", "-c", fill]).expect(0);

    let mut drain = cluster.ctl_command("n1", &["node", "drain", &first]).spawn().unwrap();
    let receiver = until("the copy begins", SOON, || {
        let mut nodes = cluster.running().into_iter();
        nodes.find(|node| *node != first && !generations(&cluster, node).is_empty())
    });
    let mut rows = get(&cluster, "/add");
    cluster.kill(&receiver);
    cluster.restart(&receiver);
    eventually("the source is deleted", SOON * 2, || {
        let before = std::mem::replace(&mut rows, get(&cluster, "/add"));
        assert!(rows > before, "{before} rows became {rows}");
        generations(&cluster, &first).is_empty()
    });
    assert!(drain.wait().unwrap().success());
    let operations = cluster.ctl(&["op", "ls", "-o", "json"]).expect(0);
    operations.saying("wait for diary to be healthy");
    assert_eq!(get(&cluster, "/"), rows);

    cluster.ctl(&["node", "uncordon", &first]).expect(0);
    cluster.wait_settled();
    set_up_backups(&cluster);
    let second = home(&cluster);
    cluster.kill(&second);
    cluster.wait_state(&second, NodeState::Down);
    let restore = ["backup", "restore", "diary", "--accept-data-loss", "--confirm-fenced"];
    eventually("the restore is refused", SOON, || cluster.ctl(&restore[..4]).says(restore[4]));
    cluster.ctl(&restore).expect(0);
    assert_eq!(get(&cluster, "/"), rows);
    cluster.ctl(&["run", "diary", "--", "sha256sum", "-c", "data/sum"]).expect(0);

    let counter = generations(&cluster, &second)[0].join("data/counter0");
    let before = fs::read(&counter).unwrap();
    cluster.restart(&second);
    let retained = format!("{second} retains a replaced volume");
    eventually("the doctor reports it", SOON, || cluster.ctl(&["doctor"]).says(&retained));
    assert!(fs::read(&counter).unwrap() == before, "the app ran on the replaced volume");
}

// test: slice, containers
#[test]
fn a_volume_in_an_image_starts_with_the_files_of_the_image() {
    let cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.dir().join("store");
    let root = folder.join("root");
    copy_program(&root, "/bin/sh");
    copy_program(&root, "/bin/cat");
    write_file(&root, "var/lib/store/log", "image\n");
    let manifest = "name = 'store'\n[volume]\ndirs = ['/var/lib/store']\n\
        [cron.add]\nschedule = '0 0 29 2 *'\ncommand = 'echo job >>/var/lib/store/log'";
    write_file(&folder, "rung.toml", manifest);
    let image = Layout::new(folder.join("image"), &[&root], &serde_json::json!({})).archive();
    cluster.ctl(&["deploy", folder.to_str().unwrap(), "--image", &image]).expect(0);
    cluster.ctl(&["cron", "run", "store", "add"]).expect(0);
    let log = cluster.ctl(&["run", "store", "--", "cat", "/var/lib/store/log"]).expect(0);
    assert_eq!(log.stdout, "image\njob\n");
}

// test: slice
#[test]
fn files_outside_a_volume_stop_a_checked_deploy_and_are_adopted_before_the_release_command() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.dir().join("diary");
    write_file(&folder, "app.py", APP);
    write_file(&folder, "data/shipped", "");
    let deploy = |cluster: &Cluster, rest: &str, flags: &[&str]| {
        let head = "name='diary'\ndomain='diary.test'\nweb.command='exec python3 app.py'";
        write_file(
            &folder,
            "rung.toml",
            &format!("{head}\npersist_files=false\nrelease.check=true\n{rest}"),
        );
        cluster.ctl(&[&["deploy", folder.to_str().unwrap()], flags].concat())
    };
    deploy(&cluster, "", &[]).expect(0);
    assert_eq!([get(&cluster, "/add"), get(&cluster, "/add")], [1, 2]);
    deploy(&cluster, "env.A='b'", &[]).expect(5).saying("data/db").saying("--accept-data-loss");
    cluster.kill("n1");
    cluster.restart("n1");
    assert_eq!(get(&cluster, "/add"), 1);
    let mut retained = fs::read_dir(cluster.data("n1").join("web/retained")).unwrap();
    let id = format!("n1/{}", retained.next().unwrap().unwrap().file_name().display());
    deploy(&cluster, "env.A='b'", &["--accept-data-loss"]).expect(0).saying("7 days");
    get(&cluster, "/add");
    cluster.ctl(&["rollback", "diary"]).expect(0).saying("data/db");

    let volume = "volume.dirs=['data']\nrelease.command='test -s data/db'";
    deploy(&cluster, volume, &[]).expect(5).saying(&id);
    deploy(&cluster, volume, &["--adopt", &id]).expect(0);
    assert_eq!(get(&cluster, "/"), 2);
}

// test: slice
#[test]
fn a_volume_is_not_added_while_a_node_that_may_have_its_files_is_down() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let folder = cluster.dir().join("diary");
    let head = "name='diary'\ndomain='diary.test'\nweb.command='exec python3 app.py'";
    write_file(&folder, "app.py", APP);
    write_file(&folder, "data/shipped", "");
    write_file(&folder, "rung.toml", head);
    let path = folder.to_str().unwrap();
    cluster.ctl(&["deploy", path]).expect(0);
    cluster.kill("n3");
    eventually("n3 is down", SOON, || cluster.ctl(&["events"]).stdout.contains("n3 is down"));
    write_file(&folder, "rung.toml", &format!("{head}\nvolume.dirs=['data']"));
    assert_ne!(cluster.ctl(&["deploy", path]).saying("n3 did not list the files").code, 0);
    cluster.ctl(&["deploy", path, "--adopt", "none"]).expect(0);
}
