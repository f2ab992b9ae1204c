//! Restores that install a backup's files as the first replicas of new groups.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rung_test_support::size;
use rung_tests::cluster::{SOON, binaries};
use rung_tests::{Cluster, Run, eventually, run, until};

const SLOW: Duration = Duration::from_secs(1800);
const ROWS: &str = "SELECT count(*), sum(n) FROM t";

fn try_sql(cluster: &Cluster, node: &str, database: &str, statement: &str) -> Run {
    run(Command::new("psql").args(["-XAtqc", statement, &cluster.url(node, database)]), SLOW)
}

#[track_caller]
fn sql(cluster: &Cluster, database: &str, statement: &str) -> String {
    let node = &cluster.running()[0];
    try_sql(cluster, node, database, statement).expect(0).stdout.trim().to_owned()
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).display().to_string()
}

#[track_caller]
fn slow_ctl(cluster: &Cluster, arguments: &[&str]) {
    let mut command = cluster.ctl_command(&cluster.running()[0], arguments);
    run(command.args(["--timeout", "30m"]), SLOW).expect(0);
}

fn back_up(cluster: &Cluster) {
    let (target, key) = (path(cluster, "target"), path(cluster, "key"));
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    slow_ctl(cluster, &["backup", "now"]);
}

/// The number of replicas that a node stores.
fn replicas_on_disk(cluster: &Cluster, node: &str) -> usize {
    let dirs = ["db", "pg"].map(|name| fs::read_dir(cluster.data(node).join(name)));
    dirs.into_iter().flatten().flatten().flatten().filter(|it| it.file_name() != "tmp").count()
}

// test: slice
#[test]
fn a_postgresql_database_whose_dump_cannot_be_loaded_is_restored() {
    let cluster = Cluster::builder().nodes(1).start();
    cluster.create_database_on("postgres", "shop", 0);
    let schema = r#"
        CREATE EXTENSION unaccent;
        CREATE FUNCTION fold(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT unaccent($1)';
        CREATE COLLATION outdated (provider = icu, locale = 'de', version = '1');
        CREATE TABLE t (
            n serial PRIMARY KEY, city text COLLATE outdated UNIQUE,
            ascii text GENERATED ALWAYS AS (fold(city)) STORED,
            due timestamptz DEFAULT now() CHECK (due >= now()));
        INSERT INTO t (city) VALUES ('Köln');
        ALTER DATABASE shop SET work_mem = '7MB'"#;
    sql(&cluster, "shop", schema);
    back_up(&cluster);
    cluster.ctl(&["backup", "verify"]).expect(0);
    cluster.ctl(&["backup", "restore", "shop", "--as", "copy"]).expect(0);

    sql(&cluster, "copy", "INSERT INTO t (city) VALUES ('Zürich')");
    assert_eq!(sql(&cluster, "copy", "SELECT ascii FROM t ORDER BY city"), "Koln\nZurich");
    let facts = "SELECT current_user, current_setting('work_mem'), collversion <> '1'
                 FROM pg_collation WHERE collname = 'outdated'";
    assert_eq!(sql(&cluster, "copy", facts), "copy|7MB|t");
    let rebuilt = "SELECT relname FROM pg_class
                   WHERE relnamespace = 'public'::regnamespace AND relfilenode <> oid";
    assert_eq!(sql(&cluster, "copy", rebuilt), "t_city_key");
}

// test: slice
#[test]
fn shards_with_checks_that_no_longer_hold_are_restored_separately_and_joined() {
    let cluster = Cluster::builder().nodes(1).start();
    cluster.create_database("shop", 0);
    let schema = "
        CREATE TABLE t (id bigserial PRIMARY KEY, n int NOT NULL,
            due timestamptz DEFAULT now() CHECK (due = now()));
        COMMENT ON TABLE t IS 'shard key: n'";
    sql(&cluster, "shop", schema);
    cluster.ctl(&["shard", "split", "shop"]).expect(0);
    let insert = || {
        for n in 1..=8 {
            sql(&cluster, "shop", &format!("INSERT INTO t (n) VALUES ({n})"));
        }
    };
    insert();
    back_up(&cluster);
    let before = format!("{:.3}", jiff::Timestamp::now());
    sql(&cluster, "shop", "DROP TABLE t");
    cluster.ctl(&["backup", "restore", "shop", "--at", &before, "--accept-data-loss"]).expect(0);
    eventually("the log reports a file for each shard", SOON, || {
        fs::read_to_string(cluster.log("n1")).unwrap().contains(r#""files":2"#)
    });
    sql(&cluster, "shop", "CREATE INDEX ON t (n)");
    insert();
    cluster.ctl(&["backup", "restore", "shop", "--as", "copy"]).expect(0);
    for database in ["shop", "copy"] {
        assert_eq!(sql(&cluster, database, "SELECT count(DISTINCT id), sum(n) FROM t"), "16|72");
    }
}

// test: slice
#[test]
fn an_open_session_reads_the_restored_rows() {
    let cluster = Cluster::builder().nodes(1).start();
    cluster.create_database("shop", 0);
    sql(&cluster, "shop", "CREATE TABLE t (n int); INSERT INTO t VALUES (1)");
    let dump = path(&cluster, "shop.db");
    cluster.ctl(&["db", "backup", "shop", "--to", &dump]).expect(0);
    let restore =
        format!(r"\! {} db restore shop {dump} --replace >&2", cluster.program("ctl").display());
    let mut psql = Command::new("psql");
    psql.env("RUNG_DATA", cluster.data("n1")).args(["-XAtq", &cluster.url("n1", "shop")]);
    psql.args(["-c", "INSERT INTO t VALUES (2)", "-c", ROWS, "-c", &restore, "-c", ROWS]);
    assert_eq!(run(&mut psql, SOON).expect(0).stdout, "2|3\n1|1\n");
}

fn restore_in_place_and_fail_over(engine: &str) {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on(engine, "shop", 2);
    sql(&cluster, "shop", "CREATE TABLE t (n int); INSERT INTO t VALUES (1)");
    let archive = path(&cluster, "archive");
    fs::create_dir(&archive).unwrap();
    cluster.ctl(&["db", "archive", "shop", "--to", &archive]).expect(0);
    back_up(&cluster);
    let before = format!("{:.3}", jiff::Timestamp::now());
    sql(&cluster, "shop", "INSERT INTO t VALUES (2)");
    cluster.ctl(&["backup", "restore", "shop", "--at", &before, "--accept-data-loss"]).expect(0);
    for node in cluster.running() {
        assert_eq!(try_sql(&cluster, &node, "shop", ROWS).expect(0).stdout, "1|1\n");
    }

    // The restored rows and the first write are on a quorum.
    sql(&cluster, "shop", "INSERT INTO t VALUES (4)");
    let lost = cluster.primary("shop", &[]);
    cluster.kill(&lost);
    let primary = cluster.primary("shop", &[&lost]);
    let rows = until("the new primary serves", SOON, || {
        Some(try_sql(&cluster, &primary, "shop", ROWS)).filter(|it| it.code == 0)
    });
    assert_eq!(rows.stdout, "2|5\n");
    cluster.restart(&lost);
    cluster.wait_serving("shop", 2);

    // The archive continues, and a node that misses a restore catches up.
    eventually("the archive is current", SOON, || {
        let Some(shard) = cluster.shard("shop", &[]) else { return false };
        shard.archive.is_some_and(|it| it.position >= shard.position && it.age_ms.is_some())
    });
    let primary = cluster.primary("shop", &[]);
    let absent = cluster.running().into_iter().rfind(|node| *node != primary).unwrap();
    cluster.kill(&absent);
    cluster
        .ctl_of(&primary, &["db", "restore", "shop", "--archive", &archive, "--replace"])
        .expect(0);
    cluster.restart(&absent);
    cluster.wait_serving("shop", 2);
    eventually("the previous replicas are deleted", SOON, || {
        cluster.running().iter().all(|node| replicas_on_disk(&cluster, node) == 1)
    });
    assert_eq!(try_sql(&cluster, &absent, "shop", ROWS).expect(0).stdout, "2|5\n");
    cluster.ctl(&["db", "restore", "fresh", "--archive", &archive, "--replace"]).expect(0);
    assert_eq!(try_sql(&cluster, "n1", "fresh", ROWS).expect(0).stdout, "2|5\n");
    cluster.ctl(&["db", "rm", "fresh", "--without-backup"]).expect(0);

    // So does the off-site backup.
    sql(&cluster, "shop", "INSERT INTO t VALUES (8)");
    slow_ctl(&cluster, &["backup", "now"]);
    cluster.ctl(&["backup", "restore", "shop", "--as", "copy"]).expect(0);
    assert_eq!(sql(&cluster, "copy", ROWS), "3|13");
}

// test: slice
#[test]
fn a_restored_embedded_database_fails_over_and_is_backed_up() {
    restore_in_place_and_fail_over("embedded");
}

// test: slice
#[test]
fn a_restored_postgresql_database_fails_over_and_is_backed_up() {
    restore_in_place_and_fail_over("postgres");
}

// test: slice
#[test]
fn a_restore_whose_node_dies_leaves_the_database_unchanged() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database("shop", 2);
    let fill = "CREATE TABLE t (n int, pad text);
                INSERT INTO t SELECT n, repeat('x', 1000000) FROM generate_series(1, 20) n";
    sql(&cluster, "shop", fill);
    let dump = path(&cluster, "shop.db");
    cluster.ctl(&["db", "backup", "shop", "--to", &dump]).expect(0);
    sql(&cluster, "shop", "DELETE FROM t WHERE n > 2");

    // Other nodes forward the restore to the primary, which would complete it without them.
    let node = cluster.primary("shop", &[]);
    let restore = ["db", "restore", "shop", &dump, "--replace"];
    let mut command = cluster.ctl_command(&node, &restore);
    let interrupted = std::thread::spawn(move || run(&mut command, SLOW));
    let is_staged = || (replicas_on_disk(&cluster, &node) == 2).then_some(());
    rung_tests::wait::watch("the restored files are installed", SOON, is_staged);
    cluster.kill(&node);
    assert_ne!(interrupted.join().unwrap().code, 0);
    cluster.restart(&node);
    cluster.wait_serving("shop", 2);
    eventually("the staged replicas are deleted", SOON, || {
        cluster.running().iter().all(|node| replicas_on_disk(&cluster, node) == 1)
    });
    assert_eq!(sql(&cluster, "shop", ROWS), "2|3");
    cluster.ctl_of(&node, &restore).expect(0);
    assert_eq!(sql(&cluster, "shop", ROWS), "20|210");
}

/// The benchmark checks the rows and the memory. Its rates are only printed.
// test: slice
#[test]
fn databases_beyond_the_size_of_a_transaction_are_restored_in_bounded_memory() {
    let mut bench =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/bench/bench-restore.py"));
    bench.arg("--bin").arg(binaries()).args(["--mib", &size(32, 6144).to_string()]);
    println!("{}", run(&mut bench, 2 * SLOW).expect(0));
}
