//! The relay in front of a real PostgreSQL server, whose direct sessions are the oracle.

use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_postgres_proxy::{PostgresPlace, PostgresPlaces};
use rung_proto::{GroupId, NodeId};
use rung_test_support::{seed, size};

use crate::client::{Client, kinds};
use crate::cluster::{Cluster, PASSWORD, PATIENCE};
use crate::postgres::Postgres;

/// Everything that one client could leave behind for another.
const STATE: &str = "SELECT concat_ws('|', current_user, current_setting('search_path'),
    current_setting('TimeZone'), current_setting('work_mem'), to_regclass('scratch'),
    nullif(current_setting('app.tenant', true), ''), current_setting('transaction_read_only'),
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
    (SELECT count(*) FROM pg_listening_channels()),
    (SELECT count(*) FROM pg_cursors WHERE is_holdable))";
const PID: &str = "SELECT pg_backend_pid()";
/// Statements whose effects cannot be repeated from their text.
const PINNING: [&str; 5] = [
    "CREATE TEMP TABLE scratch ()",
    "SELECT pg_advisory_lock_shared(1)",
    "SELECT set_config('app.tenant', 'pinned', false)",
    "LISTEN news",
    "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
];
const STATEMENTS: &str = "SELECT 1|SELECT 'two', 2|SELECT 1 / (random() * 0)::int|SELEC|BEGIN|\
    COMMIT|ROLLBACK|SET search_path = a, public|SET TIME ZONE 'Asia/Tokyo'|RESET TimeZone|\
    SET ROLE pg_monitor|RESET ROLE|SET app.tenant = 7|SET LOCAL work_mem = 99|RESET ALL|\
    SET application_name = 'it''s'|SELECT set_config('TimeZone', 'Asia/Tokyo', false)|\
    SET default_transaction_read_only = on|DEALLOCATE a|DEALLOCATE ALL|DISCARD ALL";

#[test]
fn clients_of_a_postgresql_server_are_isolated_with_and_without_pooling() {
    let postgres = Postgres::start();
    postgres.client("postgres").run("CREATE DATABASE app");
    let place = PostgresPlace {
        sharded: false,
        group: GroupId(1),
        node: Some(NodeId(1)),
        socket: Some(postgres.socket()),
        term: 1,
        serves: true,
        lease: None,
        problem: None,
        reads_at: None,
        copy: None,
        follows: None,
        read_targets: None,
    };
    let places = Arc::new(PostgresPlaces::from([("app".to_owned(), place)]));
    let cluster = Cluster::start(2, 1, |_| {});
    for node in &cluster.nodes {
        node.postgres.send_replace(places.clone());
    }
    let mut admin = postgres.client("app");
    admin.run(rung_postgres::INSTALL_SCHEMA_VERSION);
    process_ids_are_real(&cluster, &mut admin);
    cluster.nodes[0].server().proxy.set_pool_sizes([("app".to_owned(), 1)].into());
    hidden_state_is_reset(&cluster);
    code_from_another_node_is_noticed_at_once(&cluster, &mut admin);
    pinned_clients_leave_the_pool(&cluster);
    released_state_unpins_and_settings_follow(&cluster);
    migrations_invalidate_statements_as_on_a_direct_session(&cluster, &postgres);
    waiting_clients_can_prepare_and_cancel(&cluster, &mut admin);
    for round in 0..size(3, 60) {
        random_requests_match_direct_sessions(&cluster, &postgres, seed() + round);
    }
}

/// Sends the request to a node other than the client's.
fn cancel(cluster: &Cluster, (process, secret): (i32, i32)) {
    let mut connection = Client::raw(cluster.nodes[1].server().address());
    connection.write(|out| frontend::cancel_request(process, secret, out));
    assert_eq!(connection.next(), None);
}

fn start_sleeping(client: &mut Client, admin: &mut Client) {
    client.write(|out| frontend::query("SELECT pg_sleep(600)", out).unwrap());
    let deadline = Instant::now() + PATIENCE;
    while admin.value("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "0" {
        assert!(Instant::now() < deadline, "the statement did not start");
    }
}

fn error_of(client: &mut Client) -> String {
    std::iter::from_fn(|| client.next()).find(|reply| reply.kind == b'E').unwrap().state()
}

fn process_ids_are_real(cluster: &Cluster, admin: &mut Client) {
    let mut client = cluster.client();
    assert_eq!(client.value(PID), client.key.0.to_string());
    start_sleeping(&mut client, admin);
    cancel(cluster, client.key);
    assert_eq!(error_of(&mut client), "57014");
    client.until_ready();
    assert_eq!(admin.value(&format!("SELECT pg_terminate_backend({})", client.key.0)), "t");
    assert_eq!(error_of(&mut client), "57P01");
}

fn hidden_state_is_reset(cluster: &Cluster) {
    let mut first = cluster.nodes[0].client_with(&[("application_name", "first")]);
    let mut second = cluster.client();
    first.run(
        "CREATE SEQUENCE ids;
         CREATE FUNCTION hidden(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'",
    );
    let clean = second.value(STATE);
    let draws = [(); 2].map(|()| {
        first.run("SELECT setseed(0.5)");
        second.value("SELECT random()")
    });
    assert_ne!(draws[0], draws[1]);
    for statement in PINNING.into_iter().chain(["SET ROLE pg_monitor", "SELECT nextval('ids')"]) {
        first.run(&format!("SELECT hidden($${statement}$$)"));
        assert_eq!(second.value(STATE), clean, "{statement}");
        assert_eq!(first.value(STATE) == clean, statement.contains("nextval"), "{statement}");
        if !statement.contains("nextval") {
            first.run("DISCARD ALL");
            assert_eq!(first.value(STATE), clean);
        }
    }
    assert_eq!(second.query("SELECT lastval()"), Err("55000".to_owned()));
    assert_eq!(
        [&mut first, &mut second].map(|it| it.value("SHOW application_name")),
        ["first", ""]
    );
    // The next reset fails, and the request is executed once, on a new session.
    first.run("SELECT hidden('DEALLOCATE ALL')");
    assert_eq!(second.value("SELECT nextval('ids')"), "2");
}

fn code_from_another_node_is_noticed_at_once(cluster: &Cluster, admin: &mut Client) {
    let (mut client, mut other) = (cluster.client(), cluster.client());
    for number in 0..4 {
        let (name, is_shared) = (format!("app.v{number}"), number % 2 == 0);
        admin.run("CREATE OR REPLACE VIEW entrance AS SELECT ''::text AS v");
        if is_shared { &mut other } else { &mut client }.run("TABLE entrance");
        admin.run(&format!(
            "CREATE OR REPLACE VIEW entrance AS SELECT set_config('{name}', 'a', false) AS v"
        ));
        client.run("TABLE entrance");
        let read = format!("SELECT coalesce(current_setting('{name}', true), '')");
        assert_eq!([other.value(&read), client.value(&read)], ["", "a"]);
    }
}

/// A client keeps its session while the catalog is loading.
fn wait_until_shared(client: &mut Client, other: &mut Client) {
    let deadline = Instant::now() + PATIENCE;
    while client.value(PID) != other.value(PID) {
        assert!(Instant::now() < deadline, "the client stays pinned");
    }
}

fn pinned_clients_leave_the_pool(cluster: &Cluster) {
    let mut other = cluster.client();
    other.run(
        "CREATE FUNCTION enter() RETURNS void LANGUAGE sql AS 'SET app.tenant = 5';
         CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN PERFORM enter(); RETURN NULL; END';
         CREATE TABLE visits (); CREATE TRIGGER t AFTER INSERT ON visits EXECUTE FUNCTION fire()",
    );
    let clean = other.value(STATE);
    for statement in PINNING.into_iter().chain(["SELECT Enter()", "INSERT INTO visits SELECT"]) {
        let mut client = cluster.client();
        client.run(statement);
        assert_eq!(other.value(STATE), clean, "{statement}");
        assert_ne!(client.value(STATE), clean, "{statement}");
        client.run("DISCARD ALL");
        wait_until_shared(&mut client, &mut other);
    }
}

fn released_state_unpins_and_settings_follow(cluster: &Cluster) {
    let mut other = cluster.client();
    let clean = other.value(STATE);
    for (statements, tenant) in [
        ([PINNING[0], "DROP TABLE scratch"], ""),
        ([PINNING[1], "SELECT pg_advisory_unlock_shared(1)"], ""),
        ([PINNING[3], "UNLISTEN news"], ""),
        ([PINNING[4], "CLOSE held"], ""),
        (["SET ROLE pg_monitor", "SELECT set_config('app.tenant', 'zoë''s', false)"], "zoë's"),
        (["SET app.tenant = 1", "SELECT enter()"], "5"),
        (["SELECT 1", "INSERT INTO visits SELECT"], "5"),
        (["SELECT 1", "TABLE visits"], ""),
    ] {
        let mut client = cluster.client();
        for statement in statements {
            client.run(statement);
        }
        let state = client.value(STATE);
        wait_until_shared(&mut client, &mut other);
        assert_eq!((&other.value(STATE), client.value(STATE)), (&clean, state));
        assert_eq!(
            client.value("SELECT coalesce(current_setting('app.tenant', true), '')"),
            tenant
        );
    }
    let mut client = cluster.client();
    client.run("SELECT set_config('app.' || 'other', '1', false)");
    assert_ne!(client.value(PID), other.value(PID));
    let pinned = cluster.nodes[0].server().proxy.pinned_clients("app");
    assert_eq!(pinned, [("settings that cannot be restored", 1)]);
}

fn migrations_invalidate_statements_as_on_a_direct_session(cluster: &Cluster, postgres: &Postgres) {
    let prepare = |client: &mut Client| {
        client.write(|out| {
            frontend::parse("a", "INSERT INTO prices VALUES (1) RETURNING *", [], out).unwrap();
            frontend::describe(b'S', "a", out).unwrap();
            frontend::sync(out);
        });
        assert_eq!(kinds(&client.until_ready()), "1tTZ");
    };
    for migration in ["ADD note text", "ALTER price TYPE float8", "ALTER price SET DEFAULT 2"] {
        let [pooled, direct] = [cluster.address(), postgres.address].map(|address| {
            let [mut old, mut new] =
                [(); 2].map(|()| Client::connect(address, "app", PASSWORD, &[]).unwrap());
            new.run("DROP TABLE IF EXISTS prices; CREATE TABLE prices (price bigint)");
            prepare(&mut old);
            new.run(&format!("ALTER TABLE prices {migration}"));
            prepare(&mut new);
            let results = [(); 2].map(|()| {
                old.write(|out| {
                    execute("a", out);
                    frontend::sync(out);
                });
                let replies = old.until_ready();
                (kinds(&replies), replies.iter().find(|it| it.kind == b'E').map(|it| it.state()))
            });
            (results, new.value("SELECT count(*) FROM prices"))
        });
        assert_eq!(pooled, direct, "{migration}");
    }
}

fn waiting_clients_can_prepare_and_cancel(cluster: &Cluster, admin: &mut Client) {
    let (mut busy, mut waiting) = (cluster.client(), cluster.client());
    start_sleeping(&mut busy, admin);
    waiting.write(|out| {
        frontend::parse("a", "SELECT 1", [], out).unwrap();
        frontend::sync(out);
    });
    assert_eq!(kinds(&waiting.until_ready()), "1Z");
    std::thread::scope(|scope| {
        let key = waiting.key;
        let query = scope.spawn(|| waiting.query("SELECT 1"));
        while !query.is_finished() {
            cancel(cluster, key);
        }
        assert_eq!(query.join().unwrap(), Err("57014".to_owned()));
    });
    waiting.write(|out| {
        execute("a", out);
        frontend::sync(out);
    });
    cancel(cluster, busy.key);
    assert_eq!(error_of(&mut busy), "57014");
    assert_eq!(kinds(&waiting.until_ready()), "2DCZ");
}

fn execute(name: &str, out: &mut BytesMut) {
    out.extend_from_slice(&[b'B', 0, 0, 0, 12 + name.len() as u8, 0]);
    out.extend_from_slice(&[name.as_bytes(), &[0; 7]].concat());
    frontend::execute("", 0, out).unwrap();
}

fn random_request(random: &mut StdRng, out: &mut BytesMut) {
    let is_first = out.is_empty();
    let all: Vec<&str> = STATEMENTS.split('|').collect();
    let text = |random: &mut StdRng| match random.random_range(0..40) {
        0 => PINNING[random.random_range(0..PINNING.len())],
        1..15 => all[random.random_range(0..2)],
        _ => all[random.random_range(0..all.len())],
    };
    if random.random_bool(0.3) {
        return frontend::query(text(random), out).unwrap();
    }
    // Parse and Sync alone could be deferred, which postpones errors.
    frontend::close(b'P', "none", out).unwrap();
    for step in 0..random.random_range(1..4) {
        let name = ["", "a", "b"][random.random_range(0..3)];
        match random.random_range(0..8) {
            0..3 => {
                frontend::parse(name, text(random), [], out).unwrap();
                if random.random_bool(0.5) {
                    frontend::describe(b'S', name, out).unwrap();
                }
            }
            3..6 => execute(name, out),
            // In a failed transaction, the server cannot parse a statement to describe it.
            6 if is_first && step == 0 => frontend::describe(b'S', name, out).unwrap(),
            _ => frontend::close(b'S', name, out).unwrap(),
        }
    }
    frontend::sync(out);
}

fn random_requests_match_direct_sessions(cluster: &Cluster, postgres: &Postgres, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let connect = |memory: &str| {
        let to = |address| Client::connect(address, "app", PASSWORD, &[("work_mem", memory)]);
        ([cluster.address(), postgres.address].map(|it| to(it).unwrap()), String::new())
    };
    let mut pairs = ["1MB", "1MB", "1MB", "2MB"].map(connect);
    for _ in 0..100 {
        let (pair, history) =
            &mut pairs[[0, 1, 2, 0, 1, 2, 0, 1, 2, 3][random.random_range(0..10)]];
        let (mut out, count) = (BytesMut::new(), random.random_range(1..4));
        (0..count).for_each(|_| random_request(&mut random, &mut out));
        history.push_str(&format!("{out:?}\n"));
        let check = random.random_bool(0.3);
        let [pooled, direct] = pair.each_mut().map(|client| {
            client.send(&out);
            let mut replies: Vec<_> = (0..count).flat_map(|_| client.until_ready()).collect();
            if replies.last().is_some_and(|ready| ready.body != b"I") {
                replies.extend(client.ask("COMMIT"));
            }
            if check {
                replies.extend(client.ask(STATE));
            }
            let (mut parameters, others): (Vec<_>, Vec<_>) =
                replies.into_iter().partition(|reply| reply.kind == b'S');
            parameters.sort_by_key(|reply| reply.body.clone());
            let text = |it: crate::client::Reply| match it.kind {
                b'E' => it.state(),
                _ => format!("{it:?}"),
            };
            others.into_iter().chain(parameters).map(text).collect::<Vec<_>>()
        });
        assert_eq!(pooled, direct, "seed {seed}, after:\n{history}");
    }
}
