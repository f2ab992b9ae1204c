//! A transaction that its shard has aborted never continues without its earlier writes.
//!
//! A shard aborts an optimistic transaction when it executes an earlier statement again and gets
//! an error. The router must not mistake that error for one of the current statement.

use crate::client::Client;
use crate::shard_migrations::key_per_shard;
use crate::sharded::Sharded;

const ORDERS: &str = "
    CREATE TABLE orders (id int, customer int, note text, extra int, PRIMARY KEY (customer, id));
    COMMENT ON TABLE orders IS 'shard key: customer'";

#[track_caller]
fn expect_abort(client: &mut Client, statement: &str) {
    let result = client.query(statement);
    let (end, rows) = (client.run("COMMIT"), client.value("SELECT count(*) FROM orders"));
    assert_eq!((result, &*end, &*rows), (Err("40001".to_owned()), "ROLLBACK", "0"));
}

#[test]
fn a_split_between_two_writes_does_not_commit_the_second_alone() {
    let [key, ..] = key_per_shard(&Sharded::with_three_shards(ORDERS), "orders");
    let mut sharded = Sharded::new(&format!("{ORDERS}; CREATE UNIQUE INDEX ON orders (id)"), 1);
    let mut client = sharded.client();
    client.run("BEGIN");
    client.run(&format!("INSERT INTO orders VALUES (1, {key})"));
    sharded.split(3);
    // Too large for an optimistic transaction.
    let insert = format!("INSERT INTO orders VALUES (2, {key}, '{}')", "x".repeat(20_000));
    expect_abort(&mut client, &insert);
    client.run(&format!("BEGIN; INSERT INTO orders VALUES (1, {key}); {insert}; COMMIT"));
    assert_eq!(client.value("SELECT count(*) FROM orders"), "2");
}

#[test]
fn a_migration_between_a_write_and_a_read_does_not_commit_nothing() {
    let sharded = Sharded::with_three_shards(ORDERS);
    let [_, key, _] = key_per_shard(&sharded, "orders");
    let mut client = sharded.client();
    client.run("BEGIN");
    client.run(&format!("INSERT INTO orders (id, customer, extra) VALUES (1, {key}, 1)"));
    sharded.client().run("ALTER TABLE orders DROP COLUMN extra");
    let note = "x".repeat(20_000);
    let read = format!("SELECT 1 FROM orders WHERE customer = {key} AND note = '{note}'");
    expect_abort(&mut client, &read);
}
