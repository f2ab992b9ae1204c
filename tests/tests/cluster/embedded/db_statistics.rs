//! The embedded engine collects planner statistics without being asked.

use std::process::Command;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run};

// test: slice
#[test]
fn plans_follow_the_data_on_every_replica_and_after_a_promotion() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("embedded", "shop", 2);
    let psql = |node: &str, sql: &str| {
        let mut command = Command::new("psql");
        command.env("PGOPTIONS", "-c rung.read=any");
        run(command.args(["-XAtc", sql, &cluster.url(node, "shop")]), SOON)
    };
    let wait_for_plan = |status: &str| {
        let query =
            format!("EXPLAIN SELECT * FROM orders WHERE status = '{status}' ORDER BY at LIMIT 5");
        for node in ["n1", "n2", "n3"] {
            eventually("the plan needs no sort", SOON, || {
                psql(node, &query).stdout.contains("by_time")
            });
        }
    };
    let import = "CREATE TABLE orders (status text, at int);
        CREATE INDEX by_time ON orders (at); CREATE INDEX by_status ON orders (status);
        INSERT INTO orders SELECT 'paid', n FROM generate_series(1, 5000) n";
    psql("n1", import).expect(0);
    wait_for_plan("paid");

    psql("n1", "UPDATE orders SET status = 'sent'").expect(0);
    let successor = if cluster.primary("shop", &[]) == "n1" { "n2" } else { "n1" };
    cluster.ctl(&["promote", successor, "--database", "shop"]).expect(0);
    wait_for_plan("sent");
}
