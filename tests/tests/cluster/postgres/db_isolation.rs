//! An app on PostgreSQL stays within its role and database, and a tenant within its session.

use std::path::PathBuf;
use std::process::Command;

use rung_tests::cluster::SOON;
use rung_tests::sql::{Connection, texts};
use rung_tests::{Cluster, Run, eventually, run};
use tokio::runtime::Runtime;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

use crate::db_operations::wait_promotable;

const DATABASE: &str = "shop";
const IDENTITY: &str = "SELECT session_user, current_user, current_database(), \
                        current_setting('is_superuser')";

// test: slice
#[test]
fn an_app_keeps_its_role_and_a_session_its_tenant() {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.create_database_on("postgres", DATABASE, 2);
    let primary = cluster.primary(DATABASE, &[]);
    let other = cluster.running().into_iter().find(|node| *node != primary).expect("a replica");
    let runtime = Runtime::new().expect("a runtime");
    for node in [&primary, &other] {
        try_startup_parameters(&cluster.url(node, DATABASE));
    }
    try_the_socket(&cluster, &primary);
    cancel_with_all_connections_taken(&cluster, &runtime, [&primary, &other]);
    switch_tenants(&cluster, &runtime, &other);
}

/// Sends the parameters as they are, which no driver does. Prints the session's identity.
const RAW_LOGIN: &str = r#"
import base64, hashlib, hmac, json, socket, struct, sys, urllib.parse
url, query, attempts = urllib.parse.urlparse(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3])
def attempt(extra):
    server = socket.create_connection((url.hostname, url.port), 30)
    stream = server.makefile("rb")
    def send(kind, body): server.sendall(kind + struct.pack("!I", len(body) + 4) + body)
    pairs = ["user", url.username, "database", url.path[1:], *extra, ""]
    send(b"", struct.pack("!I", 3 << 16) + b"".join(text.encode() + b"\0" for text in pairs))
    while True:
        kind, length = struct.unpack("!cI", stream.read(5))
        body = stream.read(length - 4)
        if kind == b"E": return "refused"
        if kind == b"D":
            fields, at = [], 2
            while at < len(body):
                size = struct.unpack_from("!I", body, at)[0]
                fields.append(body[at + 4:at + 4 + size].decode())
                at += 4 + size
            return " ".join(fields)
        if kind == b"Z": send(b"Q", query.encode() + b"\0")
        if kind == b"R" and body[3] == 10:
            send(b"p", b"SCRAM-SHA-256\0" + struct.pack("!I", 13) + b"n,,n=,r=nonce")
        if kind == b"R" and body[3] == 11:
            first = dict(part.split("=", 1) for part in body[4:].decode().split(","))
            password = urllib.parse.unquote(url.password).encode()
            salted = hashlib.pbkdf2_hmac("sha256", password, base64.b64decode(first["s"]), int(first["i"]))
            key, last = hmac.digest(salted, b"Client Key", "sha256"), b"c=biws,r=" + first["r"].encode()
            signed = hmac.digest(hashlib.sha256(key).digest(), b"n=,r=nonce," + body[4:] + b"," + last, "sha256")
            send(b"p", last + b",p=" + base64.b64encode(bytes(a ^ b for a, b in zip(key, signed))))
for extra in attempts: print(attempt(extra))
"#;

/// Every key of the protocol and every setting that names a role, as a parameter and in each
/// spelling of an option.
fn try_startup_parameters(url: &str) {
    let targets = [
        ("user", "rung_node"),
        ("role", "rung_node"),
        ("session_authorization", "rung_node"),
        ("is_superuser", "on"),
        ("database", "postgres"),
        ("database", "template1"),
        ("dbname", "postgres"),
        ("replication", "true"),
        ("replication", "database"),
        ("options", r"-c\ role=rung_node"),
        ("options", "--user=rung_node"),
        ("_pq_.user", "rung_node"),
        ("", "user"),
    ];
    let mut attempts = vec![vec!["options".to_owned(), "-c app.tenant=a".to_owned()]];
    for (name, value) in targets {
        let capitalized = name.get(..1).unwrap_or("").to_uppercase() + name.get(1..).unwrap_or("");
        for name in [name.to_owned(), name.to_uppercase(), capitalized, name.replace('_', "-")] {
            let escaped: String = name.chars().flat_map(|letter| ['\\', letter]).collect();
            let options = [
                format!("-c {name}={value}"),
                format!("-c{name}={value}"),
                format!("--{name}={value}"),
                format!("-c\t{escaped}={value}"),
                format!("-c rung.role=replica -c {name}={value}"),
            ];
            attempts.extend(options.map(|option| vec!["options".to_owned(), option]));
            if !name.is_empty() {
                attempts.push(vec![name, value.to_owned()]);
            }
        }
    }
    for switch in ["-U rung_node", "-d postgres", "postgres", "-O", "--single"] {
        attempts.push(vec!["options".to_owned(), switch.to_owned()]);
    }
    attempts.sort();
    attempts.dedup();
    let json = serde_json::to_string(&attempts).expect("strings encode");
    let mut python = Command::new("python3");
    let output = run(python.args(["-c", RAW_LOGIN, url, IDENTITY, &json]), SOON * 2).expect(0);
    let results: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(results.len(), attempts.len());
    for (attempt, result) in attempts.iter().zip(&results) {
        assert!(["refused", "shop shop shop off"].contains(result), "{attempt:?}: {result}");
    }
    assert!(results.contains(&"shop shop shop off"), "ordinary settings are accepted");
}

/// What a relay that forwarded anything could reach: the socket, with the credentials of an
/// app's connection.
fn try_the_socket(cluster: &Cluster, node: &str) {
    let mut homes = std::fs::read_dir(cluster.data(node).join("pg")).expect("servers").flatten();
    let socket: PathBuf = homes.next().expect("a server").path().join("run/.s.PGSQL.5432");
    let runtime = Runtime::new().expect("a runtime");
    let logs_in = |user: &str, database: &str| {
        runtime.block_on(async {
            let stream = rung_postgres::connect_as_app(&socket).await.expect("a connection");
            Config::new().user(user).dbname(database).connect_raw(stream, NoTls).await.is_ok()
        })
    };
    assert!(logs_in(DATABASE, DATABASE));
    assert!(!logs_in(DATABASE, "postgres") && !logs_in(DATABASE, "template1"));
    // Without root, apps have the user of the server and can read its files anyway.
    let is_root = rustix::process::geteuid().is_root();
    assert_eq!(logs_in("rung_node", "postgres"), !is_root);
    assert_eq!(logs_in("rung_node", DATABASE), !is_root);
}

fn cancel_with_all_connections_taken(cluster: &Cluster, runtime: &Runtime, nodes: [&String; 2]) {
    let doors = nodes.map(|node| cluster.doors(node, DATABASE).write);
    let mut held = Vec::new();
    let refusal = loop {
        match runtime.block_on(doors[held.len() % 2].connect()) {
            Ok(connection) => held.push(connection),
            Err(refusal) => break refusal,
        }
    };
    assert!(refusal.contains("53300"), "{refusal}");
    for connection in &held[..2] {
        let token = connection.client.cancel_token();
        let sleep = connection.client.simple_query("SELECT pg_sleep(50)");
        // A request that overtakes its statement has no effect, so it is repeated.
        let cancel = async {
            let mut ticks = tokio::time::interval(std::time::Duration::from_millis(200));
            loop {
                ticks.tick().await;
                token.cancel_query(NoTls).await.expect("a cancel request");
            }
        };
        let result = runtime.block_on(async {
            tokio::select! {
                result = sleep => result,
                result = cancel => result,
            }
        });
        assert_eq!(result.expect_err("it is canceled").code(), Some(&SqlState::QUERY_CANCELED));
    }
    drop(held);
    let count = "SELECT count(*) < 10 FROM pg_stat_activity WHERE usename = 'shop'";
    eventually("the connections are closed", SOON, || cluster.ask_server(nodes[0], count) == "t");
}

const TENANTS: &str = "CREATE TABLE t (x text);
    CREATE SCHEMA a; CREATE TABLE a.t AS SELECT 'a' x;
    CREATE SCHEMA b; CREATE TABLE b.t AS SELECT 'b' x;
    CREATE TABLE notes (x text); INSERT INTO notes VALUES ('a'), ('b');
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (x = current_setting('app.tenant'));
    CREATE FUNCTION touch() RETURNS void LANGUAGE plpgsql AS $$ BEGIN UPDATE t
        SET x = x; SET CONSTRAINTS ALL DEFERRED; END $$";

fn psql(url: &str, statements: &[&str]) -> Run {
    let mut psql = Command::new("psql");
    psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", url]);
    run(psql.args(statements.iter().flat_map(|statement| ["-c", statement])), SOON).expect(0)
}

fn switch_tenants(cluster: &Cluster, runtime: &Runtime, node: &str) {
    let url = cluster.url(node, DATABASE);
    psql(&url, &[TENANTS]);
    let is_cached = |label: &str| {
        let query = format!("/* cache 1h */ SELECT clock_timestamp() AS {label}");
        psql(&url, &[&query]).stdout == psql(&url, &[&query]).stdout
    };
    eventually("results are cached", SOON, || is_cached("before"));
    let mut number = 0;
    let mut stays_apart = |choice: &str, table: &str| {
        number += 1;
        let query = format!("/* cache 1h */ SELECT 'of ' || x AS c{number} FROM {table}");
        for tenant in ["a", "b"] {
            let rows = psql(&url, &["BEGIN", &choice.replace('@', tenant), &query, "COMMIT"]);
            assert_eq!(rows.stdout.lines().last(), Some(&*format!("of {tenant}")), "{choice}");
        }
    };
    for (setting, table) in [("search_path", "t"), ("app.tenant", "notes")] {
        for choice in [
            format!("SET {setting} = '@'"),
            format!("SET LOCAL {setting} = '@'"),
            format!("SELECT set_config('{setting}', '@', false)"),
            format!("SELECT set_config('{setting}', '@', true)"),
            format!("DO $$ BEGIN SET {setting} = '@'; END $$"),
        ] {
            stays_apart(&choice, table);
        }
    }

    let door = cluster.doors(node, DATABASE).write;
    let ask = |session: &Connection, query: &str| {
        runtime.block_on(session.client.simple_query(query)).map(|rows| texts(&rows))
    };
    let session_with = |choice: &str| {
        let session = runtime.block_on(door.connect()).expect("a session");
        ask(&session, choice).expect("a tenant");
        session
    };
    let promote = || {
        cluster.wait_serving(DATABASE, 2);
        let primary = cluster.primary(DATABASE, &[]);
        let next = cluster.running().into_iter().find(|node| *node != primary).expect("a replica");
        wait_promotable(cluster, &next, DATABASE);
        cluster.ctl(&["promote", &next, "--database", DATABASE]).expect(0);
    };
    let known = session_with("SET search_path = a");
    let unknown = session_with("SELECT set_config('search_path', 'a', false)");
    promote();
    assert_eq!(ask(&known, "SELECT x FROM t").expect("it goes on"), [["a"]]);
    ask(&unknown, "INSERT INTO t VALUES ('lost')").expect_err("it is closed");

    let choose = "CREATE FUNCTION choose(text) RETURNS void LANGUAGE plpgsql AS
        $$ BEGIN EXECUTE format('SET search_path = %I', $1); END $$";
    psql(&url, &[choose]);
    stays_apart("SELECT public.choose('@')", "t");
    eventually("other sessions still use the cache", SOON, || is_cached("after"));
    let hidden = session_with("SELECT choose('a')");
    let harmless = session_with("SELECT touch()");
    promote();
    ask(&harmless, "SELECT 1").expect("it goes on");
    ask(&hidden, "INSERT INTO t VALUES ('lost')").expect_err("it is closed");
    assert_eq!(psql(&url, &["SELECT count(*) FROM public.t"]).stdout, "0\n");
}
