//! What transactions see on a sharded database.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::client::Client;
use crate::sharded::Sharded;

const SETUP: &str = "
    CREATE TABLE countries (code text PRIMARY KEY, tax int);
    CREATE TABLE orders (id bigserial PRIMARY KEY, customer_id int NOT NULL, total int);
    CREATE TABLE people (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text);
    COMMENT ON TABLE countries IS 'shard: reference';
    COMMENT ON TABLE orders IS 'shard key: customer_id';
    COMMENT ON TABLE people IS 'shard key: id';
    INSERT INTO countries VALUES ('de', 19);
    INSERT INTO orders (customer_id, total) SELECT n, 0 FROM generate_series(1, 30) n";

const LEVELS: [&str; 2] = ["REPEATABLE READ", "SERIALIZABLE"];
const SUM: &str = "SELECT sum(total) FROM orders";

/// The database, and a customer on each shard.
fn database() -> (Sharded, [u32; 3]) {
    let sharded = Sharded::with_three_shards(SETUP);
    let on =
        |shard| (1..=30).find(|key: &u32| sharded.shard_of("orders", &key.to_string()) == shard);
    let customers = [0, 1, 2].map(|shard| on(shard).unwrap());
    (sharded, customers)
}

fn increment(customer: u32) -> String {
    format!("UPDATE orders SET total = total + 1 WHERE customer_id = {customer}")
}

fn total(client: &mut Client, customer: u32) -> Result<String, String> {
    let rows = client.query(&format!("SELECT total FROM orders WHERE customer_id = {customer}"))?;
    Ok(rows[0][0].clone().unwrap())
}

#[test]
fn a_transaction_reads_its_own_writes_on_every_path() {
    let (sharded, customers) = database();
    let (mut client, mut other) = (sharded.client(), sharded.client());
    for level in ["READ COMMITTED", "REPEATABLE READ"] {
        for customer in customers {
            client.run(&format!("BEGIN ISOLATION LEVEL {level}"));
            client.run(&format!("INSERT INTO orders VALUES (900, {customer}, 5)"));
            assert_eq!(client.run("UPDATE orders SET total = 6 WHERE id = 900"), "UPDATE 1");
            assert_eq!(client.value("SELECT total FROM orders WHERE id = 900"), "6");
            assert_eq!((client.value(SUM), other.value(SUM)), ("6".into(), "0".into()));
            client.run(&format!("DELETE FROM orders WHERE id = {customer}"));
            assert_eq!(client.run("COPY orders TO STDOUT"), "COPY 30");
            client.run("ROLLBACK");
        }
        client.run(&format!("BEGIN ISOLATION LEVEL {level}; UPDATE countries SET tax = 7"));
        for customer in customers {
            let join = format!("SELECT tax FROM orders, countries WHERE customer_id = {customer}");
            assert_eq!(client.value(&join), "7");
        }
        client.run("ROLLBACK");
    }
}

#[test]
fn a_transaction_never_reads_around_its_own_schema_change() {
    let (sharded, [_, customer, _]) = database();
    let mut client = sharded.client();
    client.run("BEGIN; CREATE VIEW few AS SELECT * FROM orders WHERE id < 4");
    assert_eq!(client.value("SELECT count(*) FROM few"), "3");
    client.run("ROLLBACK");
    for condition in ["true".to_owned(), format!("customer_id = {customer}")] {
        client.run("BEGIN; TRUNCATE orders");
        let found = client.query(&format!("SELECT * FROM orders WHERE {condition}"));
        assert_eq!(found, Ok(Vec::new()));
        client.run("ROLLBACK");
    }
}

#[test]
fn a_snapshot_covers_all_shards() {
    let (sharded, customers) = database();
    let (mut client, mut other) = (sharded.client(), sharded.client());
    let beginnings = LEVELS.map(|level| format!("BEGIN ISOLATION LEVEL {level}; {SUM}"));
    let dump = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1".to_owned();
    for (round, beginning) in beginnings.into_iter().chain([dump]).enumerate() {
        client.run(&beginning);
        for customer in customers {
            other.run(&increment(customer));
            assert_eq!(total(&mut client, customer), Ok(round.to_string()));
        }
        assert_eq!(client.value(SUM), (round * 3).to_string());
        assert_eq!(client.run("COMMIT"), "COMMIT");
        assert_eq!(client.value(SUM), (round * 3 + 3).to_string());
    }
}

#[test]
fn a_snapshot_of_one_shard_is_extended_only_while_that_shard_is_unchanged() {
    let (sharded, [_, first, second]) = database();
    let (mut client, mut other) = (sharded.client(), sharded.client());
    client.run("BEGIN ISOLATION LEVEL REPEATABLE READ");
    total(&mut client, first).unwrap();
    assert_eq!(total(&mut client, second), Ok("0".into()));
    other.run(&increment(second));
    assert_eq!(client.value(SUM), "0");
    client.run("COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ");
    total(&mut client, first).unwrap();
    other.run(&increment(first));
    other.run(&increment(second));
    assert_eq!(total(&mut client, second), Err("40001".into()));
}

#[test]
fn write_skew_and_lost_updates_across_shards_are_serialization_failures() {
    let (sharded, [_, first, second]) = database();
    let (mut one, mut two) = (sharded.client(), sharded.client());
    let begin = format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {SUM}");
    one.run(&begin);
    two.run(&begin);
    one.run(&increment(first));
    one.run("COMMIT");
    two.run(&increment(second));
    assert_eq!(two.query("COMMIT"), Err("40001".into()));
    assert_eq!(two.value(SUM), "1");

    two.run(&begin);
    one.run(&increment(second));
    assert_eq!(two.query(&increment(second)), Err("40001".into()));
    two.run("ROLLBACK");

    // Neither a sequence nor a table that it has not read is a conflict.
    for _ in 0..6 {
        two.run(&begin);
        two.run("INSERT INTO people (name) VALUES ('x')");
        assert_eq!(two.run("COMMIT"), "COMMIT");
    }
}

#[test]
fn a_snapshot_under_load_shows_commits_in_their_order() {
    let (sharded, customers) = database();
    let (mut reader, mut writer, stop) =
        (sharded.client(), sharded.client(), AtomicBool::new(false));
    reader.run("SET default_transaction_isolation = 'repeatable read'");
    let [a, b, c] = customers;
    let query = format!(
        "SELECT total FROM orders WHERE id IN ({a}, {b}, {c}) ORDER BY id = {a} DESC, id = {b} DESC"
    );
    let seen: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                customers.iter().for_each(|customer| drop(writer.run(&increment(*customer))));
            }
        });
        let seen = (0..30).map(|_| reader.query(&query)).collect();
        stop.store(true, Ordering::Relaxed);
        seen
    });
    for rows in seen {
        let totals = rows.unwrap().into_iter().map(|row| row[0].clone().unwrap().parse().unwrap());
        let totals: Vec<u32> = totals.collect();
        assert!(totals.is_sorted_by(|a, b| a >= b) && totals[0] - totals[2] <= 1, "{totals:?}");
    }
}

#[test]
fn a_rewritten_statement_keeps_its_strings_and_its_sequence_value() {
    let (sharded, _) = database();
    let mut client = sharded.client();
    for name in ["two '' quotes", r"a\', 'b", "line\n'é'"] {
        let literal = name.replace('\'', "''");
        let id =
            client.value(&format!("INSERT INTO people (name) VALUES ('{literal}') RETURNING id"));
        assert_eq!(client.value("SELECT lastval()"), id);
        let by_id = "SELECT name FROM people WHERE id = currval('people_id_seq')";
        assert_eq!(client.value(by_id), name);
        let count = format!("SELECT count(*) FROM people WHERE name = '{literal}'");
        assert_eq!(client.value(&count), "1");
        client.run(&format!("UPDATE orders SET total = length('{literal}') WHERE id = 1"));
        assert_eq!(client.value(SUM), name.chars().count().to_string());
    }
}

#[test]
fn a_gathered_read_sees_the_real_system_catalogs() {
    let (sharded, _) = database();
    let query = "SELECT count(*) FROM orders, pg_index WHERE indrelid = 'countries'::regclass";
    assert_eq!(sharded.client().value(query), "30");
}

#[test]
fn a_gathered_read_ends_at_the_statement_timeout() {
    let (sharded, _) = database();
    let mut client = sharded.client();
    client.run("SET statement_timeout = 300");
    let endless = "SELECT count(*) FROM orders a, orders b, orders c, orders d, orders e,
        orders f, orders g, orders h";
    assert_eq!(client.query(endless), Err("57014".into()));
}

#[test]
fn reads_of_all_shards_do_not_need_one_that_is_being_added() {
    let mut sharded = Sharded::with_three_shards(SETUP);
    sharded.begin_splits();
    let mut client = sharded.client();
    for begin in ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"] {
        client.run(begin);
        assert_eq!(client.value("SELECT count(*) FROM orders"), "30");
        client.run("COMMIT");
    }
}
