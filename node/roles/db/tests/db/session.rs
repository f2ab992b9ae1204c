//! Transactions, settings, prepared statements, cursors.

use crate::client::{Reply, kinds};
use crate::cluster::Cluster;

/// The status that ReadyForQuery tells.
fn status(replies: &[Reply]) -> char {
    replies.last().unwrap().body[0] as char
}

fn state(replies: &[Reply]) -> String {
    replies.iter().find(|reply| reply.kind == b'E').map(Reply::state).unwrap_or_default()
}

#[test]
fn a_failed_transaction_accepts_only_its_end() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int PRIMARY KEY)");
    assert_eq!(status(&client.ask("BEGIN")), 'T');
    client.run("INSERT INTO t VALUES (1)");
    let failed = client.ask("INSERT INTO t VALUES (1)");
    assert_eq!((state(&failed).as_str(), status(&failed)), ("23505", 'E'));
    let refused = client.ask("SELECT 1");
    assert_eq!((state(&refused).as_str(), status(&refused)), ("25P02", 'E'));
    assert_eq!(client.run("COMMIT"), "ROLLBACK");
    assert_eq!(client.value("SELECT count(*) FROM t"), "0");
}

#[test]
fn savepoints_take_back_a_part() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int PRIMARY KEY)");
    client.run("BEGIN");
    client.run("SAVEPOINT early");
    client.run("INSERT INTO t VALUES (1)");
    client.run("SAVEPOINT s");
    client.run("INSERT INTO t VALUES (2)");
    assert_eq!(client.query("INSERT INTO t VALUES (1)").unwrap_err(), "23505");
    assert_eq!(status(&client.ask("ROLLBACK TO s")), 'T');
    client.run("INSERT INTO t VALUES (3)");
    client.run("RELEASE SAVEPOINT s");
    assert_eq!(client.query("ROLLBACK TO s").unwrap_err(), "3B001");
    assert_eq!(client.run("ROLLBACK"), "ROLLBACK");
    assert_eq!(client.value("SELECT count(*) FROM t"), "0");
    client.run("BEGIN; INSERT INTO t VALUES (1); SAVEPOINT s; INSERT INTO t VALUES (2)");
    client.run("ROLLBACK TO s; COMMIT");
    assert_eq!(client.value("SELECT count(*) FROM t"), "1");
}

#[test]
fn several_statements_of_one_query_are_one_transaction() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int PRIMARY KEY)");
    let replies = client.ask("INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); SELECT 3");
    assert_eq!(kinds(&replies), "CEZ");
    assert_eq!(client.value("SELECT count(*) FROM t"), "0");
    let replies = client.ask("INSERT INTO t VALUES (1); BEGIN; INSERT INTO t VALUES (2)");
    assert_eq!(status(&replies), 'T');
    client.run("ROLLBACK");
    assert_eq!(client.value("SELECT count(*) FROM t"), "0");
    client.run("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)");
    assert_eq!(client.value("SELECT count(*) FROM t"), "2");
}

#[test]
fn needless_begin_and_commit_are_warned_about() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    let warning = |replies: &[Reply]| {
        replies.iter().find(|reply| reply.kind == b'N').map(Reply::state).unwrap_or_default()
    };
    assert_eq!(warning(&client.ask("COMMIT")), "25P01");
    assert_eq!(warning(&client.ask("ROLLBACK")), "25P01");
    assert_eq!(warning(&client.ask("BEGIN")), "");
    assert_eq!(warning(&client.ask("BEGIN")), "25001");
    client.run("SET client_min_messages = error");
    assert_eq!(warning(&client.ask("BEGIN")), "");
}

#[test]
fn a_transaction_that_only_reads_refuses_writes() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int)");
    client.run("BEGIN READ ONLY");
    let replies = client.ask("INSERT INTO t VALUES (1)");
    let error = replies.iter().find(|reply| reply.kind == b'E').unwrap();
    assert_eq!(error.state(), "25006");
    assert_eq!(error.field(b'M').unwrap(), "cannot execute INSERT in a read-only transaction");
    client.run("ROLLBACK");
    client.run("SET default_transaction_read_only = on");
    assert_eq!(client.query("CREATE TABLE u (a int)").unwrap_err(), "25006");
    client.run("BEGIN READ WRITE; INSERT INTO t VALUES (1); COMMIT");
    assert_eq!(client.value("SHOW transaction_read_only"), "on");
}

#[test]
fn a_repeatable_read_sees_one_snapshot_and_cannot_write_over_what_came_later() {
    for optimistic in ["on", "off"] {
        one_snapshot_to_the_end(optimistic);
    }
}

fn one_snapshot_to_the_end(optimistic: &str) {
    let cluster = Cluster::single();
    let (mut one, mut other) = (cluster.client(), cluster.client());
    one.run(&format!("CREATE TABLE t (a int); SET rung.optimistic = {optimistic}"));
    one.run("BEGIN ISOLATION LEVEL REPEATABLE READ");
    assert_eq!(one.value("SELECT count(*) FROM t"), "0");
    other.run("INSERT INTO t VALUES (1)");
    assert_eq!(one.value("SELECT count(*) FROM t"), "0");
    match optimistic {
        "on" => {
            one.run("INSERT INTO t VALUES (2)");
            assert_eq!(one.value("SELECT count(*) FROM t"), "1");
            assert_eq!(one.query("COMMIT").unwrap_err(), "40001");
        }
        _ => assert_eq!(one.query("INSERT INTO t VALUES (2)").unwrap_err(), "40001"),
    }
    one.run("ROLLBACK");
    one.run("BEGIN ISOLATION LEVEL SERIALIZABLE");
    assert_eq!(one.value("SELECT count(*) FROM t"), "1");
    one.run("INSERT INTO t VALUES (2)");
    assert_eq!(one.value("SELECT count(*) FROM t"), "2");
    one.run("COMMIT");
    one.run("BEGIN");
    assert_eq!(one.value("SELECT count(*) FROM t"), "2");
    other.run("INSERT INTO t VALUES (3)");
    assert_eq!(one.value("SELECT count(*) FROM t"), "3");
}

#[test]
fn settings_follow_the_transaction() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("BEGIN; SET statement_timeout = '5s'; SET LOCAL my.own = 'x'");
    assert_eq!(client.value("SHOW statement_timeout"), "5s");
    assert_eq!(client.value("SHOW my.own"), "x");
    client.run("COMMIT");
    assert_eq!(client.value("SHOW statement_timeout"), "5s");
    assert_eq!(client.query("SHOW my.own").unwrap_err(), "42704");
    client.run("BEGIN; SET statement_timeout = '9s'; ROLLBACK");
    assert_eq!(client.value("SHOW statement_timeout"), "5s");
    client.run("RESET ALL");
    assert_eq!(client.value("SHOW statement_timeout"), "0");
    let replies = client.ask("SET application_name = 'told'");
    let told = replies.iter().find(|reply| reply.kind == b'S').unwrap();
    assert_eq!(told.text(), "application_name\0told");
    assert_eq!(client.query("SET nonsense = 1").unwrap_err(), "42704");
    assert!(client.query("SHOW ALL").unwrap().len() > 40);
}

#[test]
fn statements_are_prepared_by_sql_too() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int PRIMARY KEY, b text)");
    client.run("PREPARE put (int, text) AS INSERT INTO t VALUES ($1, $2)");
    assert_eq!(client.run("EXECUTE put(1, 'x')"), "INSERT 0 1");
    assert_eq!(client.run("EXECUTE put(1 + 1, NULL)"), "INSERT 0 1");
    client.run("PREPARE get AS SELECT b FROM t WHERE a = $1");
    assert_eq!(client.value("EXECUTE get(1)"), "x");
    assert_eq!(client.value("EXECUTE get(2)"), "null");
    assert_eq!(client.query("PREPARE get AS SELECT 1").unwrap_err(), "42P05");
    client.run("DEALLOCATE get");
    assert_eq!(client.query("EXECUTE get(1)").unwrap_err(), "26000");
    client.run("DISCARD ALL");
    assert_eq!(client.query("EXECUTE put(3, '')").unwrap_err(), "26000");
}

#[test]
fn cursors_give_rows_within_their_transaction() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int PRIMARY KEY)");
    client.run("INSERT INTO t VALUES (1), (2), (3), (4)");
    assert_eq!(client.query("DECLARE c CURSOR FOR SELECT a FROM t").unwrap_err(), "25P01");
    client.run("BEGIN; DECLARE c CURSOR FOR SELECT a FROM t ORDER BY a");
    assert_eq!(client.query("FETCH 2 FROM c").unwrap().len(), 2);
    assert_eq!(client.value("FETCH c"), "3");
    assert_eq!(client.value("FETCH ABSOLUTE 1 FROM c"), "1");
    assert_eq!(client.run("MOVE FORWARD ALL IN c"), "MOVE 3");
    client.run("CLOSE c");
    assert_eq!(client.query("FETCH c").unwrap_err(), "34000");
    client.run("ROLLBACK");
    client.run("BEGIN; DECLARE held CURSOR WITH HOLD FOR SELECT a FROM t ORDER BY a; COMMIT");
    assert_eq!(client.value("FETCH held"), "1");
}

#[test]
fn a_position_can_be_carried_to_another_session() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (a int)");
    client.run("INSERT INTO t VALUES (1)");
    let token = client.value("SHOW rung.token");
    assert_eq!(token.split('.').count(), 4);
    client.run(&format!("SET rung.token = '{token}'"));
    for level in ["any", "bounded 10s", "session", "linearizable"] {
        client.run(&format!("SET rung.read = '{level}'"));
        assert_eq!(client.value("SELECT count(*) FROM t"), "1", "{level}");
    }
    assert_eq!(client.query("SET rung.token = 'x'").unwrap_err(), "22023");
    client.run("SET rung.read = 'session'; SET rung.token = '99.0.1.1'");
    assert_eq!(client.query("SELECT count(*) FROM t").unwrap_err(), "55000");
    client.run("RESET rung.token");
    assert_eq!(client.value("SELECT count(*) FROM t"), "1");
    let counters = cluster.nodes[0].server().statistics().counters();
    assert!(counters.reads_any > 0 && counters.reads_session > 0 && counters.writes > 0);
}

#[test]
fn a_statement_over_its_time_limit_is_canceled() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("SET statement_timeout = 200");
    let endless = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r) SELECT \
                   count(*) FROM r";
    assert_eq!(client.query(endless).unwrap_err(), "57014");
    assert_eq!(client.value("SELECT 1"), "1");
}

#[test]
fn an_idle_transaction_over_its_limit_ends_with_its_connection() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("SET idle_in_transaction_session_timeout = 100");
    client.run("BEGIN");
    let last = client.next().unwrap();
    assert_eq!((last.kind, last.state().as_str()), (b'E', "25P03"));
    assert!(client.next().is_none());
}

#[test]
fn a_failed_first_write_keeps_nobody_waiting() {
    let cluster = Cluster::start(2, 1, |_| {});
    cluster.client().run("CREATE TABLE t (a int PRIMARY KEY, b int CHECK (b < 10))");
    cluster.client().run("INSERT INTO t VALUES (1, 1)");
    for node in &cluster.nodes {
        let (mut one, mut other) = (node.client(), cluster.client());
        other.run("SET statement_timeout = '5s'");
        for (wrong, state) in [
            ("UPDATE t SET b = 10 RETURNING b", "23514"),
            ("SELECT 1 / (a - a) FROM t FOR UPDATE", "22012"),
            ("CREATE TABLE t (a int)", "42P07"),
            ("COPY t (nobody) FROM STDIN", "42703"),
        ] {
            one.run("BEGIN");
            assert_eq!(one.query(wrong).unwrap_err(), state, "{wrong}");
            // The transaction has failed, so it keeps nothing.
            assert_eq!(other.run("UPDATE t SET b = 2"), "UPDATE 1", "after {wrong}");
            assert_eq!(one.run("ROLLBACK"), "ROLLBACK");
            assert_eq!(other.run("UPDATE t SET b = 3"), "UPDATE 1", "after {wrong}");
        }
        one.run("BEGIN; SAVEPOINT s");
        assert_eq!(one.query("UPDATE t SET b = 10 RETURNING b").unwrap_err(), "23514");
        one.run("ROLLBACK TO s; UPDATE t SET b = 4; COMMIT");
        assert_eq!(other.value("SELECT b FROM t"), "4");
    }
}

#[test]
fn errors_have_the_same_state_wherever_the_primary_is() {
    let cluster = Cluster::start(2, 1, |_| {});
    cluster.client().run("CREATE TABLE t (a int PRIMARY KEY, b int)");
    for text in [
        "INSERT INTO t VALUES (1, 1) ON CONFLICT (b) DO NOTHING",
        "ALTER TABLE t ADD FOREIGN KEY (b) REFERENCES t (b)",
        "CREATE SCHEMA public",
        "SELECT currval('nobody')",
        "INSERT INTO t SELECT 1, 2 ORDER BY 3",
        "SELECT DISTINCT a FROM t ORDER BY b",
        "SELECT rank() FROM t",
    ] {
        let states: Vec<String> =
            cluster.nodes.iter().map(|node| node.client().query(text).unwrap_err()).collect();
        assert_eq!(states[0], states[1], "{text}");
        assert_ne!(states[0], "XX000", "{text}");
    }
}

#[test]
fn what_clients_send_when_they_connect_is_obeyed() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    client.run("CREATE TABLE t (length interval, bytes bytea); INSERT INTO t VALUES ('1 day 2h', '\\x0041')");
    for (set, noon) in [
        ("SET TIME ZONE 2", "2024-01-01 14:00:00+02"),
        ("SET TIME ZONE -3.5", "2024-01-01 08:30:00-03:30"),
        ("SET TIME ZONE '+02:00'", "2024-01-01 10:00:00-02"),
        ("SET TIME ZONE INTERVAL '+02:00' HOUR TO MINUTE", "2024-01-01 14:00:00+02"),
        ("SET SESSION TIME ZONE INTERVAL '5' HOUR", "2024-01-01 17:00:00+05"),
        ("SET timezone TO 'Europe/Berlin'", "2024-01-01 13:00:00+01"),
        ("SELECT set_config('timezone', '<+05>-05', false)", "2024-01-01 17:00:00+05"),
        ("RESET TIME ZONE", "2024-01-01 12:00:00+00"),
    ] {
        client.run(set);
        assert_eq!(client.value("SELECT timestamptz '2024-01-01 12:00Z'"), noon, "{set}");
    }
    assert_eq!(client.value("SELECT length FROM t"), "1 day 02:00:00");
    client.run("SET intervalstyle = iso_8601; SET bytea_output = 'escape'");
    assert_eq!(client.value("SELECT length FROM t"), "P1DT2H");
    assert_eq!(client.value("SELECT json_build_object('a', length) FROM t"), r#"{"a" : "P1DT2H"}"#);
    assert_eq!(client.value("SELECT bytes FROM t"), r"\000A");
    client.run("SET datestyle = 'ISO, DMY'");
    assert_eq!(client.value("SELECT date '03/02/2024'"), "2024-02-03");
    assert_eq!(client.value("SHOW datestyle"), "ISO, DMY");
    let ascii = cluster.nodes[0].client_with(&[("client_encoding", "SQL_ASCII")]);
    assert_eq!(ascii.parameters["client_encoding"], "SQL_ASCII");
}

#[test]
fn what_pools_send_when_a_connection_comes_back_succeeds() {
    let cluster = Cluster::single();
    let mut client = cluster.client();
    for (text, tag) in [
        ("SELECT pg_advisory_unlock_all()", "SELECT 1"),
        ("CLOSE ALL", "CLOSE CURSOR ALL"),
        ("UNLISTEN *", "UNLISTEN"),
        ("RESET ALL", "RESET"),
        ("SET SESSION AUTHORIZATION DEFAULT", "SET"),
        ("RESET SESSION AUTHORIZATION", "RESET"),
        ("SET ROLE NONE", "SET"),
        ("RESET ROLE", "RESET"),
        ("DISCARD ALL", "DISCARD ALL"),
        ("SELECT current_setting('jit'), set_config('jit', 'off', false)", "SELECT 1"),
    ] {
        assert_eq!(client.run(text), tag, "{text}");
    }
    assert_eq!(client.query("SET ROLE somebody").unwrap_err(), "0A000");
}

#[test]
fn foreign_keys_are_checked_when_the_transaction_asks_for_it() {
    let cluster = Cluster::start(2, 1, |_| {});
    cluster.client().run(
        "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent \
         DEFERRABLE); CREATE TABLE strict (id int REFERENCES parent); \
         CREATE TABLE late (id int REFERENCES parent INITIALLY DEFERRED)",
    );
    for (number, node) in (1..).zip(&cluster.nodes) {
        let mut client = node.client();
        client.run("BEGIN; SET CONSTRAINTS ALL DEFERRED");
        client.run(&format!(
            "INSERT INTO child VALUES ({number}); INSERT INTO parent VALUES ({number})"
        ));
        assert_eq!(client.run("SET CONSTRAINTS ALL IMMEDIATE"), "SET CONSTRAINTS");
        assert_eq!(client.run("COMMIT"), "COMMIT");
        for (text, state) in [
            (
                "SET CONSTRAINTS public.child_id_fkey DEFERRED; INSERT INTO child VALUES (9); COMMIT",
                "23503",
            ),
            (
                "SET CONSTRAINTS ALL DEFERRED; INSERT INTO child VALUES (9); SET CONSTRAINTS ALL IMMEDIATE",
                "23503",
            ),
            ("INSERT INTO child VALUES (9)", "23503"),
            ("SET CONSTRAINTS ALL DEFERRED; INSERT INTO strict VALUES (9)", "23503"),
            ("SET CONSTRAINTS ALL IMMEDIATE; INSERT INTO late VALUES (9)", "23503"),
            (
                "SAVEPOINT s; SET CONSTRAINTS ALL DEFERRED; ROLLBACK TO s; INSERT INTO child VALUES (9)",
                "23503",
            ),
            ("SET CONSTRAINTS strict_id_fkey DEFERRED", "42809"),
            ("SET CONSTRAINTS nobody DEFERRED", "42704"),
        ] {
            client.run("BEGIN");
            assert_eq!(client.query(text).unwrap_err(), state, "{text}");
            client.run("ROLLBACK");
        }
        assert_eq!(client.value("SELECT count(*) FROM child"), number.to_string());
        assert_eq!(kinds(&client.ask("SET CONSTRAINTS ALL DEFERRED")), "NCZ");
    }
}

#[test]
fn a_locked_table_is_changed_by_its_transaction_alone() {
    let cluster = Cluster::start(2, 1, |_| {});
    cluster.client().run("CREATE TABLE t (a int); INSERT INTO t VALUES (1)");
    let mut other = cluster.client();
    other.run("SET statement_timeout = '100ms'");
    for node in &cluster.nodes {
        let mut client = node.client();
        assert_eq!(client.query("LOCK TABLE t").unwrap_err(), "25P01");
        assert_eq!(
            client.run("BEGIN; LOCK TABLE ONLY t IN SHARE ROW EXCLUSIVE MODE"),
            "LOCK TABLE"
        );
        assert_eq!(other.query("UPDATE t SET a = 0").unwrap_err(), "57014");
        client.run("UPDATE t SET a = a + 1; COMMIT");
        assert_eq!(client.query("BEGIN; LOCK TABLE nobody").unwrap_err(), "42P01");
    }
    other.run("SET statement_timeout = '30s'");
    assert_eq!(other.run("UPDATE t SET a = 0 WHERE a = 3"), "UPDATE 1");
}
