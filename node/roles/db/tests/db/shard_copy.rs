//! `COPY FROM` into sharded tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use postgres_protocol::message::frontend;
use rung_shard::Cancel;

use crate::client::{Client, Reply};
use crate::cluster::PATIENCE;
use crate::sharded::Sharded;

const TABLES: &str = "
    CREATE TABLE customers (id bigserial PRIMARY KEY, name text CHECK (name <> 'bad'));
    COMMENT ON TABLE customers IS 'shard key: id';
    CREATE TABLE orders (
        id bigserial PRIMARY KEY,
        customer_id bigint NOT NULL REFERENCES customers DEFERRABLE INITIALLY DEFERRED);
    COMMENT ON TABLE orders IS 'shard key: customer_id';
    CREATE TABLE events (
        region varchar(2), id uuid DEFAULT gen_random_uuid(), PRIMARY KEY (region, id));
    COMMENT ON TABLE events IS 'shard key: region, id'";

/// Sends the data in pieces that cut through records. Returns the tag or the error.
pub fn copy(client: &mut Client, statement: &str, data: &[u8]) -> Result<String, Reply> {
    client.write(|out| frontend::query(statement, out).unwrap());
    let first = client.next().unwrap();
    if first.kind == b'G' {
        client.write(|out| {
            for piece in data.chunks(1000) {
                frontend::CopyData::new(piece).unwrap().write(out);
            }
            frontend::copy_done(out);
        });
    }
    let replies: Vec<Reply> = std::iter::once(first).chain(client.until_ready()).collect();
    match replies.iter().find(|reply| reply.kind == b'E') {
        Some(error) => Err(error.clone()),
        None => Ok(replies.iter().find(|reply| reply.kind == b'C').unwrap().text()),
    }
}

fn lines(ids: impl Iterator<Item = i64>, line: impl Fn(i64) -> String) -> Vec<u8> {
    ids.flat_map(|id| (line(id) + "\n").into_bytes()).collect()
}

fn customers(ids: std::ops::RangeInclusive<i64>) -> Vec<u8> {
    lines(ids, |id| format!("{id}\tname {id}"))
}

fn exported(client: &mut Client, statement: &str) -> Vec<u8> {
    let replies = client.ask(statement).into_iter();
    replies.filter(|reply| reply.kind == b'd').flat_map(|reply| reply.body).collect()
}

fn count(client: &mut Client, table: &str) -> String {
    client.value(&format!("SELECT count(*) FROM {table}"))
}

#[test]
fn rows_of_every_format_reach_the_shards_of_their_keys() {
    let sharded = Sharded::with_three_shards(TABLES);
    let mut client = sharded.client();
    let name = |id| format!("a\t\"{id}\",\n\\.");
    let text = lines(1..=30, |id| format!("{id}\ta\\t\"{id}\",\\n\\\\."));
    assert_eq!(copy(&mut client, "COPY customers FROM STDIN", &text).unwrap(), "COPY 30");
    let csv = lines(31..=60, |id| format!("\"{}\";{id}", name(id).replace('"', "\"\"")));
    let statement = "COPY customers (name, id) FROM STDIN (FORMAT csv, HEADER, DELIMITER ';')";
    assert_eq!(
        copy(&mut client, statement, &[b"name;id\n", &csv[..]].concat()).unwrap(),
        "COPY 30"
    );
    let query = "SELECT n::bigint, E'a\\t\"' || n || E'\",\\n\\\\.' FROM generate_series(61, 90) n";
    let binary = exported(&mut client, &format!("COPY ({query}) TO STDOUT (FORMAT binary)"));
    let statement = "COPY customers FROM STDIN (FORMAT binary)";
    assert_eq!(copy(&mut client, statement, &binary).unwrap(), "COPY 30");
    assert_eq!(copy(&mut client, "COPY customers FROM STDIN", b"").unwrap(), "COPY 0");

    assert_eq!(count(&mut client, "customers"), "90");
    for id in 1..=90 {
        assert_eq!(client.value(&format!("SELECT name FROM customers WHERE id = {id}")), name(id));
    }
}

#[test]
fn omitted_key_columns_take_their_defaults() {
    let sharded = Sharded::with_three_shards(TABLES);
    let mut client = sharded.client();
    let names = lines(1..=20, |id| format!("name {id}"));
    copy(&mut client, "COPY customers (name) FROM STDIN", &names).unwrap();
    let query = "SELECT 'name ' || n FROM generate_series(21, 40) n";
    let binary = exported(&mut client, &format!("COPY ({query}) TO STDOUT (FORMAT binary)"));
    copy(&mut client, "COPY customers (name) FROM STDIN (FORMAT binary)", &binary).unwrap();
    for id in 1..=40 {
        let query = format!("SELECT name FROM customers WHERE id = {id}");
        assert_eq!(client.value(&query), format!("name {id}"));
    }
    // The padding is cut off when the value is stored, and must not count for the slot.
    copy(&mut client, "COPY events (region) FROM STDIN", &lines(1..=20, |_| "eu  ".into()))
        .unwrap();
    let ids = client.query("SELECT id FROM events").unwrap();
    assert_eq!(ids.len(), 20);
    for id in ids.iter().filter_map(|row| row[0].as_ref()) {
        assert_eq!(count(&mut client, &format!("events WHERE region = 'eu' AND id = '{id}'")), "1");
    }
    let error = copy(&mut client, "COPY orders (id) FROM STDIN", b"1\n").unwrap_err();
    assert_eq!(error.state(), "23502");
}

#[test]
fn a_bad_row_loads_nothing_and_is_reported_with_its_line() {
    let sharded = Sharded::with_three_shards(TABLES);
    let mut client = sharded.client();
    // More than one round of data precedes the bad row.
    let good = lines(1..=3000, |id| format!("{id}\t{}", "x".repeat(200)));
    for (bad, state) in [
        ("9000\tbad", "23514"),
        ("7\tagain", "23505"),
        ("seven\tx", "22P02"),
        ("\\N\tx", "23502"),
        ("9000", "22P04"),
    ] {
        let data = [&good, bad.as_bytes(), b"\n9001\tlast\n"].concat();
        let error = copy(&mut client, "COPY customers FROM STDIN", &data).unwrap_err();
        assert_eq!(error.state(), state, "{error:?}");
        assert!(error.field(b'D').unwrap().contains("COPY customers, line 3001"), "{error:?}");
        assert_eq!(count(&mut client, "customers"), "0");
    }
    client.write(|out| {
        frontend::query("COPY customers FROM STDIN", out).unwrap();
        frontend::CopyData::new(&good[..]).unwrap().write(out);
        frontend::copy_fail("aborted", out).unwrap();
    });
    assert_eq!(client.until_ready()[1].state(), "57014");
    assert_eq!(copy(&mut client, "COPY customers FROM STDIN", &good).unwrap(), "COPY 3000");

    let orders = lines((1..=30).chain([9000]), |id| id.to_string());
    let error = copy(&mut client, "COPY orders (customer_id) FROM STDIN", &orders).unwrap_err();
    assert_eq!((error.state(), count(&mut client, "orders")), ("23503".into(), "0".into()));
}

#[test]
fn unique_values_are_checked_across_shards() {
    let sharded = Sharded::with_three_shards(TABLES);
    let mut client = sharded.client();
    copy(&mut client, "COPY customers FROM STDIN", &customers(1..=30)).unwrap();
    let home = sharded.shard_of("orders", "1");
    let other = (2..=30).find(|id| sharded.shard_of("orders", &id.to_string()) != home).unwrap();
    client.run("INSERT INTO orders VALUES (500, 1)");
    let spread = lines(1..=30, |id| format!("{id}\t{id}"));
    for data in [
        // With a stored row, from one shard and from several; then with another copied row.
        format!("500\t{other}\n").into_bytes(),
        [&spread, format!("500\t{other}\n").as_bytes()].concat(),
        format!("600\t1\n600\t{other}\n").into_bytes(),
    ] {
        let error = copy(&mut client, "COPY orders FROM STDIN", &data).unwrap_err();
        assert_eq!((error.state(), count(&mut client, "orders")), ("23505".into(), "1".into()));
    }
    copy(&mut client, "COPY orders FROM STDIN", &spread).unwrap();
    // No shard generates one of the copied ids, or accepts it later.
    for customer in 1..=30 {
        let insert = format!("INSERT INTO orders (customer_id) VALUES ({customer})");
        let inserted = sharded.client().query(&insert);
        assert!(inserted.is_ok() || inserted == Err("23505".into()), "{inserted:?}");
    }
    assert_eq!(client.value("SELECT count(DISTINCT id) = count(*) FROM orders"), "t");
}

#[test]
fn a_copy_to_several_shards_is_the_only_statement_of_its_transaction() {
    let sharded = Sharded::with_three_shards(TABLES);
    let (mut client, statement) = (sharded.client(), "COPY customers FROM STDIN");
    for (end, rows) in [("ROLLBACK", "0"), ("SELECT 1", "0"), ("COMMIT", "30")] {
        client.run("BEGIN");
        assert_eq!(copy(&mut client, statement, &customers(1..=30)).unwrap(), "COPY 30");
        assert_eq!(count(&mut sharded.client(), "customers"), "0");
        if let Err(state) = client.query(end) {
            assert_eq!((end, state.as_str()), ("SELECT 1", "0A000"));
            assert_eq!(client.run("COMMIT"), "ROLLBACK");
        }
        assert_eq!(count(&mut client, "customers"), rows);
    }
    client.run("BEGIN; INSERT INTO customers VALUES (100, 'first')");
    assert_eq!(copy(&mut client, statement, &customers(31..=60)).unwrap_err().state(), "0A000");
    client.run("ROLLBACK");

    // The rows of one shard join any transaction on it.
    client.run("BEGIN; INSERT INTO customers VALUES (100, 'first'); SAVEPOINT s");
    let orders = "COPY orders (customer_id) FROM STDIN";
    assert_eq!(copy(&mut client, orders, b"100\nx\n").unwrap_err().state(), "22P02");
    client.run("ROLLBACK TO s");
    assert_eq!(copy(&mut client, orders, b"100\n100\n").unwrap(), "COPY 2");
    assert_eq!(count(&mut client, "orders WHERE customer_id = 100"), "2");
    client.run("COMMIT");
    assert_eq!(count(&mut client, "orders"), "2");
}

/// Makes the next commits of shard 1 fail.
fn fail_commits(sharded: &Sharded, times: usize) {
    let (left, cancel) = (Arc::new(AtomicUsize::new(times)), Cancel::new());
    let is_refused =
        move || left.try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok();
    let install = sharded.shard(1).alone(PATIENCE, &cancel, |executor| {
        executor.connection_mut().commit_hook(Some(is_refused)).unwrap();
    });
    sharded.cluster.runtime.block_on(install).unwrap();
}

#[test]
fn a_shard_whose_commit_fails_loads_its_rows_again_or_is_named() {
    let sharded = Sharded::with_three_shards(TABLES);
    let (mut client, statement) = (sharded.client(), "COPY customers FROM STDIN");
    fail_commits(&sharded, 1);
    assert_eq!(copy(&mut client, statement, &customers(1..=30)).unwrap(), "COPY 30");
    assert_eq!(count(&mut client, "customers"), "30");

    fail_commits(&sharded, usize::MAX);
    let error = copy(&mut client, statement, &customers(31..=60)).unwrap_err();
    assert_eq!(error.state(), "08007");
    let detail = error.field(b'D').unwrap();
    assert!(
        detail.starts_with("Committed on shards: 0, 2. Not committed on shards: 1."),
        "{detail}"
    );
    for id in 31..=60 {
        let expected = u8::from(sharded.shard_of("customers", &id.to_string()) != 1).to_string();
        assert_eq!(count(&mut client, &format!("customers WHERE id = {id}")), expected);
    }
}

#[test]
fn no_sequence_generates_a_copied_id_after_a_failed_commit() {
    // The ids lie ahead of the sequences of one shard, or of two.
    for generators in [&[1][..], &[0, 1]] {
        let sharded = Sharded::with_three_shards(TABLES);
        let mut client = sharded.client();
        copy(&mut client, "COPY customers FROM STDIN", &customers(1..=30)).unwrap();
        let on = [0, 1, 2].map(|shard| {
            (1..=30).find(|id| sharded.shard_of("customers", &id.to_string()) == shard).unwrap()
        });
        let insert = |shard: usize| {
            format!("INSERT INTO orders (customer_id) VALUES ({}) RETURNING id", on[shard])
        };
        let last = [0, 1].map(|shard| client.value(&insert(shard)).parse::<i64>().unwrap());
        sharded.run_keepers();
        let mut data = lines(0..2, |shard| format!("{}\t{}", -1 - shard, on[shard as usize]));
        for shard in generators {
            let ids = last[*shard] + 1..last[*shard] + 100;
            data.extend(lines(ids, |id| format!("{id}\t{}", on[2])));
        }
        fail_commits(&sharded, 1);
        if copy(&mut client, "COPY orders FROM STDIN", &data).is_err() {
            assert_eq!(count(&mut client, "orders"), "2");
            copy(&mut client, "COPY orders FROM STDIN", &data).unwrap();
        }
        assert_eq!(count(&mut client, "orders"), (4 + 99 * generators.len()).to_string());
        for shard in generators {
            assert!(client.query(&insert(*shard)).is_err_and(|it| it.contains("23505")));
        }
    }
}

#[test]
fn a_node_with_an_outdated_slot_map_loads_nothing() {
    let sharded = Sharded::with_three_shards(TABLES);
    let (mut client, directory) = (sharded.client(), &sharded.cluster.nodes[0].directory);
    let current = Arc::clone(&directory.borrow());
    client.run("SET statement_timeout = 300");
    let slots = &current.databases["app"].slots;
    let swapped = [(0, slots[&1].clone()), (1, slots[&0].clone()), (2, slots[&2].clone())];
    // Two shards are mistaken for each other; then the split is not known at all.
    for outdated in [swapped.into(), Default::default()] {
        let mut wrong = (*current).clone();
        wrong.databases.get_mut("app").unwrap().slots = outdated;
        directory.send_replace(Arc::new(wrong));
        let error = copy(&mut client, "COPY customers FROM STDIN", &customers(1..=30)).unwrap_err();
        assert!(["40001", "57014"].contains(&error.state().as_str()), "{error:?}");
    }
    directory.send_replace(current);
    client.run("RESET statement_timeout");
    assert_eq!(count(&mut client, "customers"), "0");
}
