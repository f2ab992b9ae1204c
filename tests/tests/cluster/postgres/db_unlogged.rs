//! Unlogged tables in planned changes of the primary.

use std::process::Command;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run, until};

const DB: &str = "shop";
/// `carts` references `owners`, and `tickets` is a logged sequence of an unlogged table.
const SCHEMA: &str = "
    CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY, owner int, ticket int);
    CREATE UNLOGGED TABLE owners (id int PRIMARY KEY);
    ALTER TABLE carts ADD FOREIGN KEY (owner) REFERENCES owners;
    CREATE SEQUENCE tickets OWNED BY carts.ticket;
    INSERT INTO owners VALUES (1);
    INSERT INTO carts (owner) SELECT 1 FROM generate_series(1, 500)";
const SUMMARY: &str = "SELECT count(*), max(id) <= (SELECT last_value FROM carts_id_seq),
    (SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class
     WHERE relpersistence = 'u' AND relkind IN ('r', 'S')) FROM carts";
const INTACT: &str = "500|t|carts carts_id_seq owners";

/// Retries while there is no primary.
fn query(cluster: &Cluster, sql: &str) -> String {
    let url = cluster.url(&cluster.running()[0], DB);
    until("the query succeeds", SOON, || {
        let result = run(Command::new("psql").args(["-XAtc", sql, &url]), SOON);
        (result.code == 0).then(|| result.stdout.trim().to_owned())
    })
}

fn replica(cluster: &Cluster) -> String {
    cluster.wait_serving(DB, 2);
    let primary = cluster.primary(DB, &[]);
    cluster.running().into_iter().find(|node| *node != primary).unwrap()
}

// test: slice
#[test]
fn small_unlogged_tables_move_with_the_primary_and_large_ones_need_consent() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("postgres", DB, 2);
    query(&cluster, SCHEMA);
    cluster.ctl(&["promote", &replica(&cluster)]).expect(0);
    assert_eq!(query(&cluster, SUMMARY), INTACT);

    cluster.wait_serving(DB, 2);
    let stopped = cluster.primary(DB, &[]);
    cluster.stop(&stopped);
    assert_eq!(query(&cluster, SUMMARY), INTACT);
    cluster.restart(&stopped);

    let large = "CREATE UNLOGGED TABLE events WITH (fillfactor = 10) AS
        SELECT repeat('x', 700) FROM generate_series(1, 17000)";
    let (target, primary) = (replica(&cluster), cluster.primary(DB, &[]));
    query(&cluster, large);
    eventually("the plan names the table", SOON, || {
        cluster.ctl(&["promote", &target, "--dry-run"]).says("public.events")
    });
    assert_ne!(cluster.ctl(&["node", "drain", &primary]).saying("--accept-data-loss").code, 0);

    cluster.stop(&primary);
    cluster.restart(&primary);
    assert_eq!(query(&cluster, "SELECT count(*) FROM events"), "17000");
    assert_eq!(cluster.primary(DB, &[]), primary);

    cluster.ctl(&["promote", &replica(&cluster), "--accept-data-loss"]).expect(0);
    assert_eq!(query(&cluster, "SELECT count(*) FROM events"), "0");
}
