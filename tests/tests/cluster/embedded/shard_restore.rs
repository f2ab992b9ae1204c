//! Backups and archives restored into a database that has several shards.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use rung_api::Shards;
use rung_tests::{Cluster, Run, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(90);
const TABLES: &str = "
    CREATE TABLE countries (code text PRIMARY KEY);
    COMMENT ON TABLE countries IS 'shard: reference';
    CREATE TABLE orders (
        id bigserial PRIMARY KEY, customer bigint NOT NULL, country text REFERENCES countries);
    COMMENT ON TABLE orders IS 'shard key: customer';
    INSERT INTO countries VALUES ('de')";
const CONTENTS: &str = "SELECT count(*), count(DISTINCT id), sum(customer) FROM orders;
    SELECT * FROM countries; SELECT count(*) FROM pg_tables WHERE schemaname = 'public'";

fn psql(url: &str, sql: &str) -> Run {
    run(Command::new("psql").args(["-X", "-Atq", "-v", "ON_ERROR_STOP=1", "-c", sql, url]), TIMEOUT)
}

/// Copies one order for each of 300 customers.
fn copy_orders(url: &str) {
    psql(url, "\\copy orders (customer, country) FROM PROGRAM 'seq -f %g,de 300' CSV").expect(0);
}

fn shards(cluster: &Cluster) -> Shards {
    let listed = cluster.ctl(&["shard", "ls", "shop", "-o", "json"]).expect(0);
    serde_json::from_str(&listed.stdout).expect("shards")
}

fn wait_until_balanced(cluster: &Cluster) {
    eventually("each shard has a third of the slots", TIMEOUT, || {
        shards(cluster).shards.iter().all(|it| it.slots.abs_diff(16_384 / 3) <= 1)
    });
}

// test: slice, slow
#[test]
fn a_backup_and_an_archive_replace_the_contents_of_all_shards() {
    let cluster = Cluster::builder().nodes(3).start();
    let (primary, other) = cluster.database_with_others("shop");
    let url = cluster.url(&other, "shop");
    psql(&url, TABLES).expect(0);
    for _ in 0..2 {
        cluster.ctl(&["shard", "split", "shop"]).expect(0);
    }
    cluster.ctl(&["promote", &primary, "--database", "shop", "--shard", "0"]).expect(0);
    cluster.ctl(&["promote", &other, "--database", "shop", "--shard", "1"]).expect(0);
    eventually("n1 reports primaries on several nodes", TIMEOUT, || {
        let primaries = shards(&cluster).shards.into_iter().filter_map(|it| it.primary);
        primaries.collect::<BTreeSet<_>>().len() > 1
    });
    copy_orders(&url);
    let expected = psql(&url, CONTENTS).expect(0).stdout;
    assert_eq!(expected, "300|300|45150\nde\n2\n");

    let dir = tempfile::tempdir().expect("a directory");
    let archive = dir.path().to_str().expect("a path");
    let backup = cluster.dir().join("shop.db").display().to_string();
    cluster.ctl_of(&primary, &["db", "backup", "shop", "--to", &backup]).expect(0);
    cluster.ctl(&["db", "archive", "shop", "--to", archive]).expect(0);
    eventually("each shard's archive has a base", TIMEOUT, || {
        let mut shards = cluster.status().db.into_iter().filter(|it| it.database == "shop");
        shards.all(|shard| shard.archive.is_some_and(|archive| archive.age_ms.is_some()))
    });
    cluster.ctl(&["db", "archive", "shop", "--off"]).expect(0);

    for source in [&[backup.as_str()][..], &["--archive", archive]] {
        copy_orders(&url);
        psql(&url, "CREATE TABLE later (a int); INSERT INTO countries VALUES ('fr')").expect(0);
        let restore = [&["db", "restore", "shop"], source, &["--replace"]].concat();
        cluster.ctl_of(&primary, &restore).expect(0);
        assert_eq!(psql(&url, CONTENTS).expect(0).stdout, expected);
        wait_until_balanced(&cluster);
        assert_eq!(psql(&url, CONTENTS).expect(0).stdout, expected);
    }
    // Every shard has the restored schema and reference rows, and generates new ids.
    copy_orders(&url);
    assert_eq!(psql(&url, CONTENTS).expect(0).stdout, "600|600|90300\nde\n2\n");
    let dump = run(Command::new("pg_dump").args(["--data-only", &url]), TIMEOUT).expect(0);
    assert_eq!(dump.stdout.lines().filter(|line| line.ends_with("\tde")).count(), 600);

    let garbage = cluster.dir().join("garbage.db");
    std::fs::write(&garbage, [7; 5000]).expect("a file");
    let restore = ["db", "restore", "shop", garbage.to_str().expect("a path"), "--replace"];
    cluster.ctl_of(&primary, &restore).expect(2).saying("not a usable backup");
    assert_eq!(psql(&url, CONTENTS).expect(0).stdout, "600|600|90300\nde\n2\n");
    assert!(!cluster.ctl(&["doctor"]).stdout.contains("uneven"));
}
