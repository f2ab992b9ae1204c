//! Off-site backups of a database on PostgreSQL, across a failover.

use std::fs;
use std::process::Command;

use rung_api::BackupStatus;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, run};

const DATABASE: &str = "shop";
/// The time is rounded up, so that it is not before an earlier commit.
const NOW: &str =
    "SELECT to_char((now() + '1 ms') AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";

fn psql(cluster: &Cluster, node: &str, database: &str, sql: &str) -> Run {
    let url = cluster.ctl_of(node, &["db", "url", database]).expect(0).stdout;
    run(Command::new("psql").args(["-XAtq", "-c", sql, url.trim()]), SOON)
}

/// The base backups in the target.
fn bases(cluster: &Cluster) -> usize {
    let mut find = Command::new("find");
    find.arg(cluster.dir().join("target/stores")).args(["-name", "*.tar.zst.age"]);
    run(&mut find, SOON).expect(0).stdout.lines().count()
}

// test: slice
#[test]
fn a_postgresql_database_is_restored_to_times_before_and_after_a_failover() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("postgres", DATABASE, 2);
    let first = cluster.primary(DATABASE, &[]);
    let node = cluster.running().into_iter().find(|node| *node != first).expect("another node");
    let sql = |cluster: &Cluster, sql: &str| psql(cluster, &node, DATABASE, sql).expect(0).stdout;
    sql(&cluster, "CREATE EXTENSION citext; CREATE TABLE item (name citext)");
    let (target, key) = (cluster.dir().join("target"), cluster.dir().join("recovery.key"));
    fs::create_dir(&target).unwrap();
    let setup = ["backup", "setup", target.to_str().unwrap(), "--key-out", key.to_str().unwrap()];
    cluster.ctl(&setup).expect(0);
    cluster.ctl(&["backup", "now"]).expect(0);

    // Only the new primary can upload these rows, unless a round happens to come first.
    sql(&cluster, "INSERT INTO item VALUES ('A')");
    let before = sql(&cluster, NOW);
    sql(&cluster, "INSERT INTO item VALUES ('B')");
    cluster.kill(&first);
    cluster.primary(DATABASE, &[&first]);
    eventually("the new primary serves", SOON, || {
        psql(&cluster, &node, DATABASE, "SELECT 1").code == 0
    });
    sql(&cluster, "INSERT INTO item VALUES ('C')");
    let after = sql(&cluster, NOW);
    sql(&cluster, "DROP TABLE item");
    let dropped = sql(&cluster, "SELECT floor(extract(epoch FROM now()) * 1000)");
    cluster.restart(&first);
    cluster.wait_settled();
    cluster.ctl(&["backup", "now"]).expect(0);

    let status = cluster.ctl(&["backup", "status", "-o", "json"]).expect(0);
    let status: BackupStatus = serde_json::from_str(&status.stdout).unwrap();
    let app = status.apps.iter().find(|app| app.name == DATABASE).expect("the database");
    assert!(app.newest_ms >= Some(dropped.trim().parse().unwrap()), "{status:?}");
    assert_eq!(bases(&cluster), 1, "the backup continues without a new base");

    let rows = "SELECT string_agg(name, '' ORDER BY name) FROM item WHERE name IN ('a', 'b', 'c')";
    cluster.ctl(&["backup", "restore", DATABASE, "--at", before.trim(), "--as", "copy"]).expect(0);
    assert_eq!(psql(&cluster, &node, "copy", rows).expect(0).stdout, "A\n");
    psql(&cluster, &node, DATABASE, rows).expect(1).saying("does not exist");
    let in_place = ["backup", "restore", DATABASE, "--at", after.trim(), "--accept-data-loss"];
    cluster.ctl(&in_place).expect(0);
    assert_eq!(sql(&cluster, rows), "ABC\n");
}
