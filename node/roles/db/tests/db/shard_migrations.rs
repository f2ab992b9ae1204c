//! A schema change is made on all shards or on none.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use crate::client::Client;
use crate::sharded::Sharded;

const SETUP: &str = "
    CREATE TABLE orders (customer int PRIMARY KEY, note text, total numeric);
    COMMENT ON TABLE orders IS 'shard key: customer';
    INSERT INTO orders SELECT n, 'note ' || n, n FROM generate_series(1, 30) AS n;
    CREATE TABLE versions (name text PRIMARY KEY)";

/// The first key of `table` from 1 to 30 on each of the three shards.
pub fn key_per_shard(sharded: &Sharded, table: &str) -> [u32; 3] {
    [0, 1, 2].map(|shard| {
        (1..=30).find(|key| sharded.shard_of(table, &key.to_string()) == shard).unwrap()
    })
}

/// How many of the 30 rows are found by their keys.
fn found_by_key(client: &mut Client, column: &str) -> usize {
    let query = |key| format!("SELECT 1 FROM orders WHERE {column} = '{key}'");
    (1..=30).map(|key| client.query(&query(key)).unwrap().len()).sum()
}

#[test]
fn a_change_that_fails_on_one_shard_changes_none() {
    let sharded = Sharded::with_three_shards(SETUP);
    let mut client = sharded.client();
    let keys = key_per_shard(&sharded, "orders");
    let [_, second, third] = keys;
    client.run(&format!("UPDATE orders SET note = NULL, total = -1.0 WHERE customer = {third}"));
    client.run(&format!("UPDATE orders SET total = -1.00 WHERE customer = {second}"));
    for (state, change) in [
        ("23502", "ALTER TABLE orders ALTER note SET NOT NULL"),
        ("23514", "ALTER TABLE orders ADD CHECK (total > 0)"),
        ("23505", "ALTER TABLE orders ADD UNIQUE (total)"),
        ("23505", "CREATE UNIQUE INDEX ON orders (left(note, 6))"),
        ("0A000", "ALTER TABLE orders ALTER customer TYPE text"),
        ("0A000", "ALTER TABLE orders ALTER customer TYPE int USING customer + 100"),
        ("0A000", "COMMENT ON TABLE orders IS 'shard: reference'"),
        ("55000", "ALTER TABLE orders DROP customer"),
        ("55000", "ALTER TABLE orders ADD version text REFERENCES versions"),
    ] {
        assert_eq!(client.query(change), Err(state.to_owned()), "{change}");
    }
    for key in keys {
        let update = format!("UPDATE orders SET note = NULL, total = -5 WHERE customer = {key}");
        assert_eq!(client.run(&update), "UPDATE 1");
    }
    assert_eq!(found_by_key(&mut client, "customer"), 30);
    sharded.run_keepers();
}

#[test]
fn rows_stay_findable_through_ordinary_migrations() {
    let mut sharded = Sharded::with_three_shards(SETUP);
    let mut client = sharded.client();
    client.run("ALTER TABLE orders ADD UNIQUE (note)");
    client.run("COMMENT ON TABLE orders IS 'All orders'");
    assert_eq!(
        client.value("SELECT obj_description('orders'::regclass)"),
        "All orders shard key: customer"
    );
    client.run("ALTER TABLE orders ADD serial_number bigserial");
    client.run("ALTER TABLE orders ADD seen timestamptz DEFAULT now()");
    client.run("ALTER TABLE orders ALTER customer TYPE bigint USING customer::bigint");
    client.run("ALTER TABLE orders RENAME customer TO tenant");
    assert_eq!(client.value("SELECT count(DISTINCT serial_number) FROM orders"), "30");
    assert_eq!(client.value("SELECT count(DISTINCT seen) FROM orders"), "1");
    assert_eq!(found_by_key(&mut client, "tenant"), 30);
    sharded.split(4);
    assert_eq!(found_by_key(&mut client, "tenant"), 30);
}

#[test]
fn a_key_that_is_declared_later_moves_the_rows() {
    let sharded = Sharded::with_three_shards(
        "CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL);
         INSERT INTO orders (customer) SELECT 31 - n FROM generate_series(1, 30) AS n",
    );
    let mut client = sharded.client();
    for key in ["customer", "id"] {
        client.run(&format!("COMMENT ON TABLE orders IS 'shard key: {key}'"));
        assert_eq!(found_by_key(&mut client, key), 30);
        assert_eq!(client.value("SELECT count(*) FROM orders"), "30");
    }
    sharded.run_keepers();
}

#[test]
fn a_migration_in_a_transaction_commits_or_rolls_back_everywhere() {
    let sharded = Sharded::with_three_shards(SETUP);
    let mut client = sharded.client();
    let keys = key_per_shard(&sharded, "orders");
    client.run("BEGIN; TRUNCATE orders; ALTER TABLE orders ADD lost int; ROLLBACK");
    for statement in [
        "BEGIN",
        "CREATE TABLE items (id bigserial PRIMARY KEY, customer int NOT NULL REFERENCES orders)",
        "COMMENT ON TABLE items IS 'shard key: customer'",
        "ALTER TABLE orders ADD paid boolean DEFAULT true",
        "SAVEPOINT before",
        "ALTER TABLE orders DROP note",
    ] {
        client.run(statement);
    }
    let check = format!("ALTER TABLE orders ADD CHECK (customer <> {})", keys[2]);
    assert_eq!(client.query(&check), Err("23514".to_owned()));
    client.run("ROLLBACK TO before; INSERT INTO versions VALUES ('1'); COMMIT");
    for key in keys {
        let query = format!("SELECT note || paid FROM orders WHERE customer = {key}");
        assert_eq!(client.value(&query), format!("note {key}true"));
        let lost = format!("SELECT lost FROM orders WHERE customer = {key}");
        assert_eq!(client.query(&lost), Err("42703".to_owned()));
        client.run(&format!("INSERT INTO items (customer) VALUES ({key})"));
    }
    // Its parents would be on other shards.
    client.run("CREATE TABLE audit (customer int REFERENCES orders)");
    assert_eq!(client.query("INSERT INTO audit VALUES (1)"), Err("55000".to_owned()));
}

#[test]
fn a_client_that_leaves_during_a_migration_releases_all_shards() {
    let sharded = Sharded::with_three_shards(SETUP);
    sharded.client().run("BEGIN; ALTER TABLE orders DROP note");
    for key in key_per_shard(&sharded, "orders") {
        sharded.client().run(&format!("UPDATE orders SET note = '' WHERE customer = {key}"));
    }
}

#[test]
fn migrations_during_a_split_stop_neither() {
    let mut sharded = Sharded::with_three_shards(SETUP);
    let (mut client, is_split) = (sharded.client(), AtomicBool::new(false));
    let rounds = std::thread::scope(|scope| {
        let migrations = scope.spawn(|| {
            let mut round = 0;
            while round == 0 || !is_split.load(SeqCst) {
                round += 1;
                client.run(&format!("ALTER TABLE orders ADD added int DEFAULT {round}"));
                client.run("ALTER TABLE orders RENAME note TO former");
                client.run("ALTER TABLE orders DROP former, ADD note text");
                client.run("ALTER TABLE orders ALTER total TYPE numeric USING total + added");
                client.run("ALTER TABLE orders DROP added");
            }
            round
        });
        let split = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| sharded.split(4)));
        is_split.store(true, SeqCst);
        split.unwrap();
        migrations.join().unwrap()
    });
    let added =
        client.value("SELECT string_agg(DISTINCT (total - customer)::text, ' ') FROM orders");
    assert_eq!(added, (rounds * (rounds + 1) / 2).to_string());
    assert_eq!(found_by_key(&mut client, "customer"), 30);
}

#[test]
fn rows_that_predate_a_change_of_columns_move_between_shards() {
    let sharded = Sharded::with_three_shards(&format!(
        "{SETUP}; ALTER TABLE orders DROP note, ADD note text DEFAULT 'old';
         ALTER TABLE orders ALTER note DROP DEFAULT"
    ));
    let mut client = sharded.client();
    client.run("ALTER TABLE orders DROP total, ADD total int DEFAULT 7");
    for key in 31..=40 {
        client.run(&format!("INSERT INTO orders VALUES ({key})"));
    }
    for (condition, rows) in [("note = 'old'", 30), ("note IS NULL", 10)] {
        let query = format!("SELECT * FROM orders WHERE total = 7 AND {condition}");
        assert_eq!(client.query(&query).unwrap().len(), rows);
    }
}
