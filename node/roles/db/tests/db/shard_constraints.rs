//! Unique constraints and foreign keys to reference tables hold across shards.

use std::sync::Barrier;

use rung_shard::ReadLevel;
use rung_sql::sharding::{JoinError, join_shards};

use crate::client::Client;
use crate::cluster::{PATIENCE, eventually};
use crate::shard_migrations::key_per_shard;
use crate::sharded::Sharded;

const PAYMENTS: &str = "
    CREATE TABLE payments (
        id bigserial PRIMARY KEY, customer int NOT NULL, request uuid UNIQUE, email text,
        is_active boolean DEFAULT true, attempts int DEFAULT 1);
    CREATE UNIQUE INDEX active_email ON payments (lower(email)) WHERE is_active;
    COMMENT ON TABLE payments IS 'shard key: customer';
    INSERT INTO payments (customer) SELECT generate_series(1, 30)";

const PRODUCTS: &str = "
    CREATE TABLE products (id int PRIMARY KEY, name text UNIQUE, parent int REFERENCES products);
    COMMENT ON TABLE products IS 'shard: reference';
    INSERT INTO products SELECT generate_series(1, 5);
    CREATE TABLE orders (customer int PRIMARY KEY, product int REFERENCES products);
    COMMENT ON TABLE orders IS 'shard key: customer';
    CREATE TABLE likes (
        customer int, product int REFERENCES products ON DELETE CASCADE ON UPDATE CASCADE,
        PRIMARY KEY (customer, product));
    COMMENT ON TABLE likes IS 'shard key: customer';
    CREATE TABLE reviews (
        customer int PRIMARY KEY, product int REFERENCES products DEFERRABLE INITIALLY DEFERRED);
    COMMENT ON TABLE reviews IS 'shard key: customer'";

const REQUEST: &str = "'5e1f0a6c-0000-4000-8000-000000000001'";

#[track_caller]
fn fails(client: &mut Client, state: &str, statement: &str) {
    assert_eq!(client.query(statement), Err(state.to_owned()), "{statement}");
}

#[test]
fn a_value_that_one_shard_has_is_refused_on_the_others() {
    let sharded = Sharded::with_three_shards(PAYMENTS);
    let mut client = sharded.client();
    let [first, second, third] = key_per_shard(&sharded, "payments");
    client.run(&format!("INSERT INTO payments VALUES (32, {second}, {REQUEST}, 'Ann@x.test')"));
    for key in [first, second, third] {
        for values in
            ["(32, {})", &format!("(DEFAULT, {{}}, {REQUEST})"), "(99, {}, NULL, 'ann@X.test')"]
        {
            let values = values.replace("{}", &key.to_string());
            fails(&mut client, "23505", &format!("INSERT INTO payments VALUES {values}"));
        }
    }
    let insert = format!("INSERT INTO payments VALUES (32, {third})");
    let error = client.ask(&insert).into_iter().find(|reply| reply.kind == b'E').unwrap();
    assert_eq!(error.field(b'D').unwrap(), "Key (id)=(32) already exists.");
    // The sequence of shard 0 reaches ids that have moved away or were inserted elsewhere.
    client.run(&format!("INSERT INTO payments VALUES (31, {third}), (33, {third})"));
    client.run("SELECT setval('payments_id_seq', 1)");
    for _ in 0..15 {
        fails(&mut client, "23505", &format!("INSERT INTO payments (customer) VALUES ({first})"));
    }
    client.run("SELECT setval('payments_id_seq', 31)");
    fails(&mut client, "23505", &format!("INSERT INTO payments (customer) VALUES ({first})"));

    client.run(&format!(
        "UPDATE payments SET email = 'ann@x.test', is_active = false WHERE customer = {third}"
    ));
    fails(
        &mut client,
        "23505",
        &format!("UPDATE payments SET is_active = true WHERE customer = {third}"),
    );
    client.run("BEGIN; SAVEPOINT before");
    fails(&mut client, "23505", &format!("UPDATE payments SET id = 32 WHERE customer = {third}"));
    client.run(&format!("ROLLBACK TO before; INSERT INTO payments VALUES (700, {third}); COMMIT"));
    assert_eq!(client.value("SELECT count(*) || ' ' || count(DISTINCT id) FROM payments"), "34 34");
}

#[test]
fn on_conflict_finds_the_row_on_another_shard() {
    let sharded = Sharded::with_three_shards(PAYMENTS);
    let mut client = sharded.client();
    let [first, second, third] = key_per_shard(&sharded, "payments");
    let insert = |key: u32, rest: &str| {
        format!("INSERT INTO payments (customer, request) VALUES ({key}, {REQUEST}){rest}")
    };
    client.run(&insert(second, ""));
    assert_eq!(client.run(&insert(first, " ON CONFLICT (request) DO NOTHING")), "INSERT 0 0");
    fails(&mut client, "23505", &insert(first, " ON CONFLICT (id) DO NOTHING"));
    let two_rows = insert(third, &format!(", ({third}, gen_random_uuid()) ON CONFLICT DO NOTHING"));
    client.run("BEGIN");
    assert_eq!(client.run(&two_rows), "INSERT 0 1");
    client.run("COMMIT");
    let upsert = " ON CONFLICT (request) DO UPDATE SET attempts = payments.attempts + 1
        RETURNING customer || ' ' || attempts";
    assert_eq!(client.value(&insert(third, upsert)), format!("{second} 2"));
    fails(&mut client, "0A000", &format!("BEGIN; {}", insert(first, upsert)));
    client.run("ROLLBACK");
    assert_eq!(client.value("SELECT count(*) || ' ' || sum(attempts) FROM payments"), "32 33");
}

#[test]
fn of_concurrent_writers_of_one_value_exactly_one_succeeds() {
    let sharded = Sharded::with_three_shards(PAYMENTS);
    let start = Barrier::new(3);
    let writers = key_per_shard(&sharded, "payments").map(|key| (key, sharded.client()));
    let written = std::thread::scope(|scope| {
        let start = &start;
        let threads = writers.map(|(key, mut client)| {
            scope.spawn(move || {
                let insert = |id| {
                    start.wait();
                    client.query(&format!("INSERT INTO payments VALUES ({id}, {key})")).map(drop)
                };
                (100..130).map(insert).collect::<Vec<_>>()
            })
        });
        threads.map(|thread| thread.join().unwrap())
    });
    for round in 0..30 {
        let mut results: Vec<_> = written.iter().map(|results| results[round].clone()).collect();
        results.sort();
        assert_eq!(results, [Ok(()), Err("23505".to_owned()), Err("23505".to_owned())]);
    }
}

#[test]
fn a_value_stays_unique_if_the_first_shard_fails_during_its_commit() {
    let mut sharded = Sharded::with_three_shards(PAYMENTS);
    let [_, one, two] = key_per_shard(&sharded, "payments");
    let insert =
        |key| format!("INSERT INTO payments (customer, request) VALUES ({key}, {REQUEST})");
    let (mut first, mut blocker) = (sharded.client(), sharded.client());
    first.run("BEGIN");
    first.run(&insert(one));
    // The commit confirms its lock on shard 0, and then waits for the writer of shard 1.
    blocker.run("SET rung.optimistic = off");
    blocker.run("BEGIN");
    blocker.run(&format!("INSERT INTO payments (customer) VALUES ({one})"));
    let commit = std::thread::spawn(move || first.query("COMMIT").map(drop));
    eventually("the commit waits", || sharded.shard(1).status().queued > 0);
    sharded.restart_first_shard();

    let mut second = sharded.client();
    second.run("SET statement_timeout = 300");
    let meanwhile = second.query(&insert(two));
    blocker.run("ROLLBACK");
    assert_eq!(commit.join().unwrap(), Ok(()));
    assert!(meanwhile.is_err());
    second.run("RESET statement_timeout");
    fails(&mut second, "23505", &insert(two));
}

#[test]
fn generated_ids_need_no_other_shard() {
    let sharded = Sharded::with_three_shards(PAYMENTS);
    let (mut client, mut blocker) = (sharded.client(), sharded.client());
    // The lock that every check of the primary key would wait for.
    let oid = client.value("SELECT oid FROM pg_constraint WHERE conname = 'payments_pkey'");
    blocker.run(&format!("SELECT pg_advisory_lock({}, {oid})", 0x5255_4e47));
    for key in key_per_shard(&sharded, "payments") {
        client.run(&format!("INSERT INTO payments (customer) VALUES ({key})"));
    }
    client.run("SET statement_timeout = 100");
    fails(&mut client, "40001", "INSERT INTO payments VALUES (-1, 1)");
}

#[test]
fn foreign_keys_to_a_reference_table_hold_on_every_shard() {
    let sharded = Sharded::with_three_shards(PRODUCTS);
    let mut client = sharded.client();
    for key in key_per_shard(&sharded, "orders") {
        let product = 100 + key;
        client.run(&format!("INSERT INTO products VALUES ({product})"));
        client.run(&format!("INSERT INTO orders VALUES ({key}, {product})"));
        client.run(&format!("INSERT INTO likes VALUES ({key}, 1), ({key}, 2), ({key}, 3)"));
        client.run(&format!("INSERT INTO reviews VALUES ({key}, 4)"));
        fails(&mut client, "23503", &format!("DELETE FROM products WHERE id IN (1, {product})"));
        fails(&mut client, "23503", &format!("UPDATE products SET id = 0 WHERE id = {product}"));
        client.run("BEGIN; DELETE FROM products WHERE id = 4");
        fails(&mut client, "23503", "COMMIT");
        client.run(&format!("DELETE FROM reviews WHERE customer = {key}"));
    }
    let likes = "SELECT string_agg(product::text, '' ORDER BY product) FROM likes";
    assert_eq!(client.value(likes), "111222333");
    client.run("UPDATE products SET id = 9 WHERE id = 1");
    client.run("DELETE FROM products WHERE id = 2; INSERT INTO products VALUES (2)");
    client.run("BEGIN; DELETE FROM products WHERE id = 3; ROLLBACK");
    // A new primary key must not look like deleted and inserted rows.
    client.run("ALTER TABLE products ADD code uuid DEFAULT gen_random_uuid()");
    assert_eq!(client.value(likes), "333999");
    client.run("INSERT INTO products VALUES (20, 'child', 21), (21, 'parent', NULL)");
    client.write(|out| {
        postgres_protocol::message::frontend::query("COPY products (id) FROM STDIN", out).unwrap()
    });
    client.send(b"d\0\0\0\x0722\nc\0\0\0\x04");
    assert!(client.until_ready().iter().all(|reply| reply.kind != b'E'));
    let contents =
        "SELECT string_agg(concat(p.id, p.name, p.code), ' ' ORDER BY p.id) FROM products p";
    let expected = client.value(contents);
    for key in key_per_shard(&sharded, "orders") {
        assert_eq!(client.value(&format!("{contents}, orders WHERE customer = {key}")), expected);
        client.run(&format!("INSERT INTO likes VALUES ({key}, 20), ({key}, 22)"));
    }
}

#[test]
fn a_backup_has_no_row_that_refers_to_a_missing_reference_row() {
    let sharded = Sharded::with_three_shards(PRODUCTS);
    let [_, key, _] = key_per_shard(&sharded, "likes");
    let mut client = sharded.client();
    let like = format!("INSERT INTO likes VALUES ({key}, 7)");
    let (joined, refused) = (Ok(()), Err(JoinError::Migrated));
    // The results if shard 0 is read before the writes and the others after them, and the reverse.
    for (writes, expected) in [
        (vec!["INSERT INTO products VALUES (6)"], [&joined, &joined]),
        (vec!["INSERT INTO products VALUES (7)", like.as_str()], [&refused, &joined]),
        (vec!["DELETE FROM products WHERE id = 6"], [&joined, &joined]),
        (vec!["DELETE FROM products WHERE id = 7"], [&joined, &refused]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let export = |name: &str| {
            [0, 1, 2].map(|number| {
                let path = dir.path().join(format!("{name}-{number}.db"));
                let export = sharded.shard(number).export(ReadLevel::Linearizable, PATIENCE, &path);
                sharded.cluster.runtime.block_on(export).unwrap();
                path
            })
        };
        let mut before = export("before");
        for write in &writes {
            client.run(write);
        }
        let mut after = export("after");
        before[1..].swap_with_slice(&mut after[1..]);
        let results = [join_shards(&before[0], &before), join_shards(&after[0], &after)];
        assert_eq!(results.each_ref(), expected, "{writes:?}");
    }
}

#[test]
fn concurrent_writers_of_a_reference_table_lose_no_referring_row_during_a_split() {
    let mut sharded = Sharded::with_three_shards(PRODUCTS);
    let writers = [1, 2].map(|writer| (writer, sharded.client()));
    std::thread::scope(|scope| {
        for (writer, mut client) in writers {
            scope.spawn(move || {
                for customer in 1..=20 {
                    let product = writer * 100 + customer;
                    client.run(&format!("INSERT INTO products VALUES ({product})"));
                    // The harness announces the new owners of slots before they have tables or rows.
                    let like = format!("INSERT INTO likes VALUES ({customer}, {product})");
                    while let Err(state) = client.query(&like) {
                        assert!(["40001", "42P01"].contains(&state.as_str()), "{state}");
                    }
                }
            });
        }
        sharded.split(4);
    });
    sharded.run_keepers();
    assert_eq!(sharded.client().value("SELECT count(*) FROM likes"), "40");
}

#[test]
fn a_savepoint_removes_a_duplicate_that_was_the_first_write_of_a_snapshot() {
    let sharded = Sharded::with_three_shards(PAYMENTS);
    let mut client = sharded.client();
    let [first, second, _] = key_per_shard(&sharded, "payments");
    let insert =
        |key| format!("INSERT INTO payments (customer, request) VALUES ({key}, {REQUEST})");
    client.run(&insert(first));
    client.run("BEGIN ISOLATION LEVEL REPEATABLE READ; SAVEPOINT s; SELECT count(*) FROM payments");
    fails(&mut client, "23505", &insert(second));
    client.run("ROLLBACK TO s; COMMIT");
    client.run(&format!("DELETE FROM payments WHERE request = {REQUEST} AND customer = {first}"));
    // It would violate the constraint if the duplicate had been committed.
    client.run(&insert(second));
}

#[test]
fn a_row_that_an_upsert_does_not_insert_violates_no_other_constraint() {
    let sharded = Sharded::with_three_shards(&format!(
        "{PRODUCTS};
        CREATE TABLE carts (id serial PRIMARY KEY, customer int NOT NULL, visits int DEFAULT 1,
            product int REFERENCES products);
        COMMENT ON TABLE carts IS 'shard key: customer'"
    ));
    let mut client = sharded.client();
    let [first, second, _] = key_per_shard(&sharded, "carts");
    client.run(&format!("INSERT INTO carts VALUES (7, {first})"));
    let upsert = |id, action| {
        format!("INSERT INTO carts VALUES ({id}, {second}, 1, 99) ON CONFLICT (id) DO {action}")
    };
    for action in ["NOTHING", "UPDATE SET visits = carts.visits + 1"] {
        client.run(&upsert(7, action));
        fails(&mut client, "23503", &upsert(8, action));
    }
    let rows = client.query("SELECT id, visits, product FROM carts").unwrap();
    assert_eq!(rows, client.query("SELECT 7 AS id, 2 AS visits, NULL::int AS product").unwrap());
}
