//! Row locks: which statements wait for each other, and what they see afterwards.

use crate::client::Client;
use crate::cluster::Cluster;

const SCHEMA: &str = "
    CREATE TABLE parents (id int PRIMARY KEY, gone int, code text UNIQUE, n int DEFAULT 0);
    CREATE TABLE children (id int PRIMARY KEY, parent int REFERENCES parents);
    CREATE TABLE late (parent int REFERENCES parents DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE pairs (a int, b int, n int, PRIMARY KEY (b, a));
    CREATE TABLE users (id serial PRIMARY KEY, email text, is_active bool, score numeric UNIQUE);
    CREATE UNIQUE INDEX ON users (lower(email)) WHERE is_active;
    CREATE TABLE notes (n int);
    INSERT INTO parents (id, code) VALUES (1, 'a'), (2, 'b'), (3, 'c');
    ALTER TABLE parents DROP COLUMN gone;
    CREATE VIEW all_parents AS SELECT * FROM parents;
    INSERT INTO children VALUES (1, 3);
    INSERT INTO pairs VALUES (1, 2, 0), (2, 1, 0)";
const ADD_TO_FIRST: &str = "UPDATE parents SET n = n + 1 WHERE id = 1";
const ADD_TO_SECOND: &str = "UPDATE parents SET n = n + 1 WHERE id = 2";
const LOCK_FIRST: &str = "SELECT FROM parents WHERE id = 1 FOR UPDATE";
const ADD_CHILD: &str = "INSERT INTO children VALUES (5, 1)";
const TOUCH_CHILD: &str = "UPDATE children SET parent = 3 WHERE id = 1";

fn clients(cluster: &Cluster) -> (Client, Client) {
    let mut one = cluster.client();
    one.run(SCHEMA);
    (one, cluster.client())
}

/// Runs a statement in a transaction that it rolls back.
fn waits(client: &mut Client, statement: &str) -> bool {
    client.run("BEGIN; SET LOCAL lock_timeout = '20ms'");
    let result = client.query(statement);
    client.run("ROLLBACK");
    result.is_err_and(|state| state == "55P03")
}

#[test]
fn statements_wait_for_each_other_as_on_postgresql() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    let user = |email, is_active| {
        format!("INSERT INTO users (email, is_active) VALUES ('{email}', {is_active})")
    };
    for (first, second, expected) in [
        (ADD_TO_FIRST, ADD_TO_FIRST, true),
        (ADD_TO_FIRST, LOCK_FIRST, true),
        (ADD_TO_FIRST, "SELECT n FROM parents WHERE code = 'a' FOR SHARE", true),
        (ADD_TO_FIRST, "SELECT n FROM parents WHERE id = 1 FOR KEY SHARE", false),
        (ADD_TO_FIRST, "SELECT id FROM parents WHERE code = 'a' AND n > 9 FOR UPDATE", false),
        (ADD_TO_FIRST, "SELECT n FROM all_parents WHERE id = 1 FOR UPDATE", true),
        (ADD_TO_FIRST, "UPDATE parents SET n = 0 WHERE n = 0", true),
        (ADD_TO_FIRST, "LOCK TABLE parents", true),
        (ADD_TO_FIRST, "TRUNCATE parents CASCADE", true),
        (LOCK_FIRST, "ALTER TABLE parents ALTER n TYPE bigint USING n * 100", true),
        (ADD_TO_FIRST, ADD_CHILD, false),
        (TOUCH_CHILD, "SELECT FROM parents WHERE id = 3 FOR UPDATE", false),
        (
            &format!("{TOUCH_CHILD}; {TOUCH_CHILD}"),
            "SELECT FROM parents WHERE id = 3 FOR UPDATE",
            true,
        ),
        ("UPDATE parents SET n = 1 WHERE id = 1 RETURNING n", ADD_TO_SECOND, false),
        (LOCK_FIRST, ADD_TO_FIRST, true),
        (LOCK_FIRST, ADD_TO_SECOND, false),
        (LOCK_FIRST, ADD_CHILD, true),
        (LOCK_FIRST, "INSERT INTO late VALUES (1)", false),
        (ADD_CHILD, LOCK_FIRST, true),
        (ADD_CHILD, "SELECT FROM parents WHERE id = 1 FOR NO KEY UPDATE", false),
        (ADD_CHILD, "INSERT INTO children VALUES (6, 1)", false),
        (ADD_CHILD, "DELETE FROM parents WHERE id = 1", true),
        (ADD_CHILD, ADD_CHILD, true),
        ("DELETE FROM children WHERE id = 1", "DELETE FROM parents WHERE id = 3", true),
        ("DELETE FROM children WHERE id = 1", "INSERT INTO children VALUES (1, 1)", true),
        ("INSERT INTO pairs VALUES (3, 4)", "INSERT INTO pairs VALUES (3, 4)", true),
        ("INSERT INTO pairs VALUES (3, 4)", "INSERT INTO pairs VALUES (4, 3)", false),
        (
            "DELETE FROM pairs WHERE a = 1 AND b = 2",
            "INSERT INTO pairs VALUES (1, 2) ON CONFLICT DO NOTHING",
            true,
        ),
        ("INSERT INTO notes VALUES (1)", "INSERT INTO notes VALUES (1)", false),
        ("INSERT INTO users (score) VALUES (1)", "INSERT INTO users (score) VALUES (1.00)", true),
        (&user("Ann", true), &user("ANN", true), true),
        (&user("Ann", true), &user("Bob", true), false),
        (&user("Ann", false), &user("Ann", false), false),
    ] {
        one.run("BEGIN");
        one.run(first);
        assert_eq!(waits(&mut other, second), expected, "{first}; {second}");
        one.run("ROLLBACK");
    }
}

#[test]
fn the_second_of_two_duplicates_learns_of_the_first_at_its_statement() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    let insert = "INSERT INTO pairs VALUES (7, 7) ON CONFLICT DO NOTHING";
    one.run("BEGIN");
    other.run("BEGIN");
    assert_eq!(one.run(insert), "INSERT 0 1");
    let second = std::thread::spawn(move || (other.run(insert), other.run("COMMIT")));
    one.run("COMMIT");
    assert_eq!(second.join().unwrap(), ("INSERT 0 0".to_owned(), "COMMIT".to_owned()));
}

#[test]
fn a_bulk_write_neither_waits_for_unrelated_rows_nor_aborts_their_holder() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    other.run("INSERT INTO parents (id) SELECT generate_series(100, 20100)");
    one.run(&format!("BEGIN; {ADD_TO_FIRST}"));
    other.run("SET lock_timeout = '20ms'");
    assert_eq!(other.run("UPDATE parents SET n = 1 WHERE id >= 100"), "UPDATE 20001");
    assert_eq!(one.run("COMMIT"), "COMMIT");
    assert_eq!(one.value("SELECT sum(n) FROM parents"), "20002");
}

/// Two transactions run their first statements, and then their second ones at once. Returns the
/// sorted errors of those, with the results of `COMMIT`.
fn cross(cluster: &Cluster, transactions: [[&str; 2]; 2]) -> [(Option<String>, String); 2] {
    let begun = transactions.map(|[first, second]| {
        let mut client = cluster.client();
        client.run(&format!("BEGIN; {first}"));
        (client, second.to_owned())
    });
    let threads = begun.map(|(mut client, statement)| {
        std::thread::spawn(move || (client.query(&statement).err(), client.run("COMMIT")))
    });
    let mut results = threads.map(|thread| thread.join().unwrap());
    results.sort();
    results
}

#[test]
fn a_deadlock_fails_one_statement() {
    let cluster = Cluster::unhurried();
    cluster.client().run(SCHEMA);
    let results = cross(&cluster, [[ADD_TO_FIRST, ADD_TO_SECOND], [ADD_TO_SECOND, ADD_TO_FIRST]]);
    assert_eq!(results, [(None, "COMMIT".into()), (Some("40P01".into()), "ROLLBACK".into())]);
    assert_eq!(cluster.client().value("SELECT sum(n) FROM parents"), "2");
}

#[test]
fn an_insert_deadlocks_rather_than_skip_a_row_that_is_being_deleted() {
    for (first, second, target) in [
        ("(1, 8)", "(2, 9)", ""),
        ("(8, 1)", "(9, 2)", ""),
        ("(3, 1)", "(3, 2)", "(score)"),
        ("(3, 3), (1, 8)", "(3, 3), (2, 9)", ""),
    ] {
        let cluster = Cluster::unhurried();
        cluster.client().run(SCHEMA);
        cluster.client().run("INSERT INTO users (score) VALUES (1), (2), (3)");
        let delete = |id| format!("DELETE FROM users WHERE id = {id}");
        let insert = |rows| {
            format!("INSERT INTO users (id, score) VALUES {rows} ON CONFLICT {target} DO NOTHING")
        };
        let results =
            cross(&cluster, [[&delete(1), &insert(second)], [&delete(2), &insert(first)]]);
        let expected = [(None, "COMMIT".into()), (Some("40P01".into()), "ROLLBACK".into())];
        assert_eq!(results, expected, "{first} {target}");
    }
}

#[test]
fn a_wait_that_postgresql_does_not_have_causes_no_deadlock() {
    let add_parent = "INSERT INTO parents (id) VALUES (9)";
    for (awaited, statement, error) in [
        (ADD_TO_SECOND, "INSERT INTO parents VALUES (3, 'b') ON CONFLICT DO NOTHING", None),
        (ADD_TO_SECOND, "INSERT INTO parents VALUES (3, 'b')", Some("23505")),
        (add_parent, "INSERT INTO children VALUES (5, 9)", Some("23503")),
    ] {
        let cluster = Cluster::unhurried();
        cluster.client().run(SCHEMA);
        let results = cross(&cluster, [[ADD_TO_FIRST, statement], [awaited, ADD_TO_FIRST]]);
        assert_eq!(results.each_ref().map(|(it, _)| it.as_deref()), [None, error], "{statement}");
    }
}

#[test]
fn rolling_back_to_a_savepoint_frees_the_later_locks() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    one.run(&format!("BEGIN; {ADD_TO_FIRST}; SAVEPOINT s; {ADD_TO_SECOND}; ROLLBACK TO s"));
    assert_eq!(other.query(&format!("{LOCK_FIRST} NOWAIT")).unwrap_err(), "55P03");
    other.run("DELETE FROM parents WHERE id = 2");
    assert_eq!(one.run("COMMIT"), "COMMIT");
    assert_eq!(one.value("SELECT sum(n) FROM parents"), "1");
}

#[test]
fn a_deferred_foreign_key_locks_the_parent_at_commit() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    one.run(&format!("BEGIN; {LOCK_FIRST}"));
    other.run("SET statement_timeout = '300ms'");
    for mode in ["on", "off"] {
        other.run(&format!("SET rung.optimistic = {mode}"));
        other.run("BEGIN; INSERT INTO late VALUES (1)");
        assert_eq!(other.query("COMMIT").unwrap_err(), "57014");
    }
    assert_eq!(one.value("SELECT count(*) FROM late"), "0");
}

#[test]
fn a_write_that_found_no_row_does_not_affect_a_later_one() {
    let cluster = Cluster::unhurried();
    let (mut one, mut other) = clients(&cluster);
    one.run(&format!("BEGIN; {ADD_TO_FIRST}; UPDATE parents SET n = 50 WHERE id = 9"));
    other.run("INSERT INTO parents (id) VALUES (9)");
    assert_eq!(one.run("COMMIT"), "COMMIT");
    assert_eq!(one.value("SELECT sum(n) FROM parents"), "1");
}
