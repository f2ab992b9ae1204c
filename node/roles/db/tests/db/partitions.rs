//! Sessions on two voters that cannot reach each other.

use std::time::Duration;

use postgres_protocol::message::frontend;

use crate::client::kinds;
use crate::cluster::{Cluster, Node, PATIENCE, eventually};

const ACCOUNTS: &str = "CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    INSERT INTO accounts VALUES (1, 100), (2, 200), (3, 300)";
const READ: &str = "SELECT balance FROM accounts WHERE id = 1";
const WRITE: &str = "UPDATE accounts SET balance = 110 WHERE id = 1";

fn primary_and_replica(cluster: &Cluster) -> (&Node, &Node) {
    let primary = cluster.primary();
    (cluster.node(primary), cluster.nodes.iter().find(|node| node.id != primary).unwrap())
}

#[test]
fn by_default_only_the_primary_serves_reads() {
    let cluster =
        Cluster::start(2, 2, |config| config.limits.primary_wait = Duration::from_secs(4));
    let (primary, replica) = primary_and_replica(&cluster);
    let (mut at_primary, mut at_replica) = (primary.client(), replica.client());
    at_replica.run(ACCOUNTS);
    replica.base.mesh.set_isolated(true);
    assert!(at_replica.query(READ).is_err());
    assert_eq!(at_primary.value(READ), "100");
    assert_eq!(at_primary.value(&format!("BEGIN; {READ}; COMMIT")), "100");
}

#[test]
fn a_read_that_falls_back_sees_the_apps_last_write_and_fails_the_next_one() {
    let cluster = Cluster::start(2, 2, |_| {});
    let (_, replica) = primary_and_replica(&cluster);
    let connect = || {
        let mut client = replica.client();
        client.run("SET rung.read = 'prefer-current'");
        client
    };
    let [mut autocommit, mut block, mut finished] = [(); 3].map(|()| connect());
    autocommit.run(ACCOUNTS);
    replica.base.mesh.set_isolated(true);
    let refused = Err("40001".to_owned());

    let reads = [READ, &format!("{READ}; {READ}"), "COPY accounts TO STDOUT"];
    let writes = [WRITE, "COPY accounts FROM STDIN", &format!("BEGIN; {WRITE}")];
    for (read, write) in reads.into_iter().flat_map(|read| writes.map(|write| (read, write))) {
        autocommit.run(read);
        assert_eq!(autocommit.query(write), refused, "{write} after {read}");
        autocommit.run("ROLLBACK");
    }
    assert_eq!(autocommit.value(READ), "100");
    assert_eq!(block.value(&format!("BEGIN; SAVEPOINT first; {READ}")), "100");
    assert_eq!(finished.value(&format!("BEGIN; {READ}; COMMIT")), "100");

    replica.base.mesh.set_isolated(false);
    eventually("the fallback ends", || connect().query(&format!("{READ}; {WRITE}")).is_ok());
    for _ in 0..2 {
        assert_eq!(block.query(WRITE), refused);
        block.run("ROLLBACK TO first");
    }
    block.run("ROLLBACK");
    assert_eq!(autocommit.query(WRITE), refused);
    for mut client in [autocommit, block, finished] {
        assert_eq!(client.run(WRITE), "UPDATE 1");
    }
}

#[test]
fn statements_that_lock_other_rows_do_not_wait_for_a_pending_commit() {
    let limits =
        rung_shard::Limits { distant: Duration::ZERO, inline: PATIENCE, ..Default::default() };
    let cluster = Cluster::start_with(2, 2, limits, |_| {});
    let (primary, replica) = primary_and_replica(&cluster);
    let (mut pending, mut client) = (primary.client(), primary.client());
    pending.run(ACCOUNTS);
    replica.base.mesh.set_isolated(true);
    pending.write(|out| frontend::query(WRITE, out).unwrap());
    let in_flight = || primary.shard.as_ref().unwrap().status().in_flight;
    eventually("a commit is pending", || in_flight() == 1);

    for (statement, balance) in [
        ("SELECT balance FROM accounts WHERE id = 2 FOR UPDATE", "200"),
        ("UPDATE accounts SET balance = balance + 1 WHERE id = 2 RETURNING balance", "201"),
        ("DELETE FROM accounts WHERE id = 3 RETURNING balance", "300"),
    ] {
        assert_eq!(client.value(&format!("BEGIN; SAVEPOINT first; {statement}")), balance);
        client.write(|out| {
            frontend::parse("", statement, [], out).unwrap();
            frontend::describe(b'S', "", out).unwrap();
            frontend::sync(out);
        });
        assert_eq!(kinds(&client.until_ready()), "1tTZ");
        assert_eq!(client.run("UPDATE accounts SET balance = 0 WHERE id = 2"), "UPDATE 1");
        client.run("ROLLBACK");
    }
    assert_eq!(in_flight(), 1);
    client.run("BEGIN; SET LOCAL statement_timeout = '100ms'");
    assert!(client.query(&format!("{READ} FOR UPDATE")).is_err(), "it saw the pending commit");
}
