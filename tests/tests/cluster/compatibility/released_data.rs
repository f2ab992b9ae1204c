//! Data directories that earlier releases wrote open with everything in them. See
//! `tests/fixtures/releases/generate.sh` for their contents.

use std::path::Path;
use std::process::Command;

use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, postgres, run, until};

const ITEMS: &str = "SELECT count(*), sum(price), max(at AT TIME ZONE 'utc') FROM items";

/// Unpacks a fixture and starts its node at this cluster's address.
fn open(release: &str) -> Cluster {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/releases");
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(fixtures.join(format!("{release}.tar.xz"))).arg("-C").arg(cluster.dir());
    run(&mut tar, SOON).expect(0);
    let address = cluster.ip("n1").to_string();
    cluster.spawn("n1", &["--bind", &address, "--public", &address]);
    cluster.wait_settled();
    cluster
}

#[track_caller]
fn sql(cluster: &Cluster, database: &str, query: &str) -> String {
    let url = cluster.url("n1", database);
    let psql = |query: &str| run(Command::new("psql").args(["-XAtq", "-c", query, &url]), SOON);
    eventually("the database accepts queries", SOON, || psql("SELECT 1").code == 0);
    psql(query).expect(0).stdout.trim().to_owned()
}

#[track_caller]
fn wait_for_page(cluster: &Cluster, text: &str) {
    eventually(&format!("the app serves {text:?}"), SOON, || {
        http::get(cluster.http("n1"), "shop.test", "/").is_ok_and(|page| page.text().trim() == text)
    });
}

/// Both releases of the app, and its variable.
fn check_app(cluster: &Cluster) {
    wait_for_page(cluster, "second");
    let pid = until("a process is healthy", SOON, || cluster.healthy("shop").first()?.pid);
    let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).expect("a process");
    assert!(environment.split('\0').any(|variable| variable == "GREETING=Grüße"));
    cluster.ctl(&["rollback", "shop"]).expect(0);
    wait_for_page(cluster, "first");
}

/// Rows, view, sequence and backup of the embedded database.
fn check_embedded_database(cluster: &Cluster) {
    let query = |text| sql(cluster, "reports", text);
    assert_eq!(query(ITEMS), "450|126843.75|2026-01-01 00:00:00");
    assert_eq!(query("SELECT doc, tags FROM items WHERE id = 7"), r#"{"a": [1, null]}|{x,y}"#);
    assert_eq!(query("SELECT count(*) FROM expensive"), "50");
    assert_eq!(query("INSERT INTO items (name) VALUES ('new') RETURNING id > 500"), "t");
    let backup = cluster.dir().join("reports.db").display().to_string();
    cluster.ctl(&["db", "restore", "reports", &backup, "--replace"]).expect(0);
    assert_eq!(query(ITEMS), "500|156562.50|2026-01-01 00:00:00");
}

// test: ci
#[test]
fn data_of_84f727e_opens() {
    let cluster = open("84f727e");
    check_app(&cluster);
    check_embedded_database(&cluster);
}

fn cannot_open_postgres() -> bool {
    let needs_root = "unpacking the files of the user postgres needs root";
    skipped(postgres::missing())
        || skipped((!rustix::process::geteuid().is_root()).then_some(needs_root))
}

// test: ci
#[test]
fn data_of_a995d0c_opens() {
    if !cannot_open_postgres() {
        open_with_all_tiers("a995d0c");
    }
}

// test: ci
#[test]
fn data_of_d8a6cfd_opens() {
    if !cannot_open_postgres() {
        open_with_all_stores("d8a6cfd");
    }
}

// test: ci
#[test]
fn data_of_80ff9a4_opens() {
    check_with_volume("80ff9a4");
}

// test: ci
#[test]
fn data_of_57c453e_opens() {
    check_with_volume("57c453e");
}

// test: ci
#[test]
fn data_of_836f876_opens() {
    check_with_volume("836f876");
}

// test: ci
#[test]
fn data_of_a49e54a_opens() {
    check_with_volume("a49e54a");
}

// test: ci
#[test]
fn data_of_5e5a74f_opens() {
    check_with_volume("5e5a74f");
}

fn check_with_volume(release: &str) {
    if cannot_open_postgres() {
        return;
    }
    let cluster = open_with_all_stores(release);
    eventually("the app serves the file in its volume", SOON, || {
        http::get(cluster.http("n1"), "wiki.test", "/data/page")
            .is_ok_and(|page| page.text() == "saved\n")
    });
}

/// Also checks Redis, the bucket, cron jobs and operators.
fn open_with_all_stores(release: &str) -> Cluster {
    let cluster = open_with_all_tiers(release);
    let url = cluster.ctl(&["redis", "url", "shop"]).expect(0).stdout;
    for (command, reply) in [
        ("GET greeting", "hello\n"),
        ("EXPIRETIME greeting", "4102444800\n"),
        ("XRANGE stream - +", "1-0\nn\n1\n"),
        ("RPUSH list d", "4\n"),
        ("LRANGE list 0 -1", "a\nb\nc\nd\n"),
    ] {
        let mut redis = Command::new("redis-cli");
        redis.args(["-u", url.trim()]).args(command.split(' '));
        assert_eq!(run(&mut redis, SOON).expect(0).stdout, reply, "{command}");
    }
    let object = |key| cluster.ctl(&["files", "cp", key, "-"]).expect(0).stdout;
    assert_eq!(object("shop:small"), "small\n");
    assert!(object("shop:large") == "large\n".repeat(200_000));
    cluster.ctl(&["cron", "ls"]).expect(0).saying("30 2 29 2 *");
    cluster.ctl(&["operator", "ls"]).expect(0).saying("guest");
    cluster
}

/// Also checks shards, PostgreSQL, jobs, DNS records and the certificate.
fn open_with_all_tiers(release: &str) -> Cluster {
    let cluster = open(release);
    check_app(&cluster);
    check_embedded_database(&cluster);

    let shards = cluster.ctl(&["shard", "ls", "orders", "-o", "json"]).expect(0).json();
    assert_eq!(shards["shards"].as_array().map(Vec::len), Some(2));
    sql(&cluster, "orders", "INSERT INTO orders VALUES (201, 1)");
    assert_eq!(sql(&cluster, "orders", "SELECT count(*), sum(total) FROM orders"), "201|60301");

    // The last row is only in the write-ahead log.
    let moods = "SELECT mood, count(*) FROM books GROUP BY 1 ORDER BY 1";
    assert_eq!(sql(&cluster, "books", moods), "ok|1\nsad|100");
    assert_eq!(sql(&cluster, "books", "INSERT INTO books DEFAULT VALUES RETURNING id > 101"), "t");

    let queue = until("the queue is served", SOON, || {
        let peek = cluster.ctl(&["queue", "peek", "shop/mail", "-o", "json"]);
        (peek.code == 0).then(|| peek.json())
    });
    let jobs = queue["jobs"].as_array().expect("jobs").iter().map(|job| &job["body"]);
    assert_eq!(jobs.collect::<Vec<_>>(), ["job-1", "job-2", "job-3"]);

    let address = cluster.ip("n1");
    let mut dig = Command::new("dig");
    dig.args([&format!("@{address}"), "-p", "5300", "+short", "shop.test", "MX"]);
    assert_eq!(run(&mut dig, SOON).expect(0).stdout, "10 mail.shop.test.\n");

    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--resolve", &format!("shop.test:8443:{address}"), "--cacert"]);
    curl.arg(cluster.dir().join("shop.crt")).arg("https://shop.test:8443/");
    assert_eq!(run(&mut curl, SOON).expect(0).stdout, "first\n");
    cluster
}
