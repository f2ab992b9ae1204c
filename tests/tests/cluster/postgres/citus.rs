//! Sharded PostgreSQL databases. These tests need Citus; `scripts/test.sh citus` runs them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use rung_api::Shards;
use rung_tests::{Cluster, Run, eventually, http, run};

const TIMEOUT: Duration = Duration::from_secs(600);
pub const SOON: Duration = Duration::from_secs(60);

pub fn start() -> (Cluster, String) {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.database_on_with_others("postgres", "shop");
    let url = cluster.url("n1", "shop");
    (cluster, url)
}

pub fn ctl(cluster: &Cluster, line: &str) -> Run {
    run(&mut cluster.ctl_command("n1", &line.split(' ').collect::<Vec<_>>()), TIMEOUT)
}

pub fn psql(url: &str, sql: &str) -> Run {
    run(Command::new("psql").args(["-XAtq", "-c", sql, url]), SOON)
}

#[track_caller]
pub fn query(url: &str, sql: &str) -> String {
    psql(url, sql).expect(0).stdout.trim().to_owned()
}

pub fn slots(cluster: &Cluster) -> Vec<u32> {
    let listed = ctl(cluster, "shard ls shop -o json").expect(0).json();
    let listed: Shards = serde_json::from_value(listed).expect("shards");
    listed.shards.iter().map(|shard| shard.slots).collect()
}

// test: citus, slow
#[test]
fn balances_agree_through_splits_a_merge_and_an_undo_under_load() {
    let (cluster, url) = start();
    let pgbench = |options: &str| {
        run(Command::new("pgbench").args(options.split(' ')).arg(&url), TIMEOUT).expect(0)
    };
    pgbench("-i");
    ctl(&cluster, "shard enable shop").expect(0);
    query(&url, "ALTER DATABASE shop SET citus.shard_count = 8");
    // With a primary key on every table, rows move by logical replication.
    query(&url, "ALTER TABLE pgbench_history ADD id bigserial, ADD PRIMARY KEY (aid, id)");
    let mut acknowledged = 0;
    let mut under_load = |line: &str| {
        let mut command = cluster.ctl_command("n1", &line.split(' ').collect::<Vec<_>>());
        let change = thread::spawn(move || run(&mut command, TIMEOUT));
        while !change.is_finished() {
            pgbench("-n -c 4 -t 25 -R 25").saying("processed: 100/100");
            acknowledged += 100;
        }
        change.join().expect("ctl exits").expect(0);
    };
    for table in ["accounts aid", "tellers tid", "branches bid", "history aid"] {
        under_load(&format!("shard key shop pgbench_{table}"));
    }
    for _ in 0..3 {
        under_load("shard split shop");
    }
    assert_eq!(slots(&cluster), [4096; 4]);
    under_load("shard merge shop 2");
    assert_eq!(slots(&cluster), [4096, 6144, 6144]);
    under_load("shard isolate shop pgbench_branches 1");
    under_load("shard undo shop");
    assert_eq!(query(&url, "SELECT count(*) FROM pgbench_history"), acknowledged.to_string());
    let total = query(&url, "SELECT sum(delta) FROM pgbench_history");
    for table in ["accounts", "tellers", "branches"] {
        let sum = format!("SELECT sum({}balance) FROM pgbench_{table}", &table[..1]);
        assert_eq!(query(&url, &sum), total, "{table}");
    }
    eventually("the merged shards' files are deleted", SOON, || {
        fs::read_dir(cluster.data("n1").join("pg")).expect("a directory").count() == 1
    });
}

// test: citus
#[test]
fn related_tables_are_sharded_and_survive_a_failover() {
    let (mut cluster, url) = start();
    let tables = "CREATE TABLE countries (id int PRIMARY KEY CHECK (session_user = 'shop'));
        CREATE TABLE customers (id int PRIMARY KEY, country int REFERENCES countries);
        CREATE TABLE orders (id serial PRIMARY KEY CHECK (session_user = 'shop'),
            customer_id int REFERENCES customers);
        INSERT INTO countries VALUES (1);
        INSERT INTO customers SELECT generate_series(1, 100), 1;
        INSERT INTO orders (customer_id) SELECT id FROM customers";
    query(&url, tables);
    let of_one = "SELECT count(*) FROM orders WHERE customer_id = 42";
    query(&url, of_one);
    ctl(&cluster, "shard advise shop").expect(0).saying("orders_pkey does not include customer_id");
    ctl(&cluster, "shard key shop orders customer_id").expect(1).saying("ADD CONSTRAINT");
    assert_eq!(query(&url, "SHOW wal_level"), "replica", "a refusal changes nothing");
    query(
        &url,
        "ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (customer_id, id)",
    );
    ctl(&cluster, "shard reference shop countries").expect(0);
    query(&url, "ALTER DATABASE shop SET citus.shard_count = 4");
    ctl(&cluster, "shard key shop orders customer_id").expect(0);
    ctl(&cluster, "shard split shop").expect(0);
    ctl(&cluster, "shard isolate shop orders 42").expect(0);
    ctl(&cluster, "shard locate shop customers 42").expect(0).saying("shard 2");
    assert_eq!(query(&url, of_one), "1");
    let hot = ctl(&cluster, "shard hot shop -o json").expect(0).json();
    assert!(hot["keys"][0]["key"] == "42" && hot["keys"][0]["shard"] == 2, "{hot}");
    query(&url, "CREATE EXTENSION IF NOT EXISTS citus");
    query(&url, "CREATE TABLE notes (id int); SELECT create_distributed_table('notes', 'id')");
    for (statement, error) in [
        ("INSERT INTO orders (customer_id) VALUES (101)", "foreign key"),
        ("SELECT run_command_on_workers('SELECT 1')", "permission denied"),
        ("CREATE DOMAIN d AS text CHECK (pg_read_file(VALUE) > '')", "as the superuser"),
        ("SET statement_timeout = 500; SELECT pg_sleep(50) FROM orders", "statement timeout"),
    ] {
        psql(&url, statement).expect(1).saying(error);
    }

    ctl(&cluster, "db set shop max_connections=120").expect(0);
    assert_eq!(
        query(&url, "SELECT DISTINCT current_setting('max_connections') FROM orders"),
        "120"
    );
    for shard in [0, 2] {
        // The first promotion can make the scheduler move the other primary.
        let promote = format!("promote n2 --database shop --shard {shard}");
        eventually("no other handover is running", SOON, || ctl(&cluster, &promote).code == 0);
    }
    eventually("n2 can be lost", SOON, || ctl(&cluster, "can-lose n2").code == 0);
    query(&url, "INSERT INTO orders (customer_id) SELECT id FROM customers");
    cluster.kill("n2");
    let all = "SELECT count(*) FROM orders JOIN customers c ON c.id = customer_id JOIN countries ON countries.id = country";
    eventually("all rows are readable", SOON, || psql(&url, all).stdout == "200\n");
    ctl(&cluster, "shard merge shop 2").expect(0);
    assert_eq!(query(&format!("{url}?options=-c%20rung.role%3Dreplica"), all), "200");
}

// test: citus
#[test]
fn a_move_is_refused_rather_than_losing_rows() {
    let cluster = Cluster::builder().nodes(1).start();
    ctl(&cluster, "db create shop --engine postgres").expect(0);
    ctl(&cluster, "shard enable shop").expect(0);
    let url = cluster.url("n1", "shop");
    query(&url, "ALTER DATABASE shop SET citus.shard_count = 2");
    query(&url, "CREATE UNLOGGED TABLE t (id int PRIMARY KEY)");
    query(&url, "INSERT INTO t SELECT generate_series(1, 100)");
    ctl(&cluster, "shard key shop t id").expect(0);
    query(&url, "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY");
    ctl(&cluster, "shard split shop").expect(1).saying("row-level security is forced");
    query(&url, "ALTER TABLE t NO FORCE ROW LEVEL SECURITY");
    let homes = || fs::read_dir(cluster.data("n1").join("pg")).expect("a directory");
    eventually("only shard 0 is left", SOON, || homes().count() == 1);
    let home = homes().flatten().next().expect("shard 0").path();
    let superuser = format!("host={}/run user=rung_node dbname=shop", home.display());
    let leak = "CREATE SUBSCRIPTION citus_shard_move_subscription_1_1 \
                CONNECTION 'dbname=shop' PUBLICATION p WITH (connect = false)";
    query(&superuser, leak);
    query(
        &superuser,
        "SET citus.enable_ddl_propagation = off; \
         CREATE USER citus_shard_move_subscription_role_1_1 SUPERUSER",
    );
    ctl(&cluster, "shard split shop").expect(0);
    assert_eq!(query(&superuser, "SELECT count(*) FROM pg_subscription"), "0");
    assert_eq!(query(&superuser, "SELECT rolname FROM pg_roles WHERE rolsuper"), "rung_node");
    assert_eq!(slots(&cluster), [8192; 2]);
    assert_eq!(query(&url, "SELECT count(*) FROM t"), "100");
}

// test: citus
#[test]
fn an_undistributed_table_and_one_other_shard_commit_in_two_phases() {
    let cluster = Cluster::builder().nodes(1).start();
    ctl(&cluster, "db create shop --engine postgres").expect(0);
    let url = cluster.url("n1", "shop");
    query(&url, "CREATE TABLE early (id int); CREATE TABLE countries (id int PRIMARY KEY)");
    ctl(&cluster, "shard reference shop countries").expect(0);
    query(&url, "ALTER DATABASE shop SET citus.shard_count = 1");
    query(&url, "CREATE TABLE t (id int, n int, UNIQUE (id, n) INITIALLY DEFERRED)");
    ctl(&cluster, "shard key shop t id").expect(0);
    ctl(&cluster, "shard isolate shop t 1").expect(0);
    for definition in [
        "CREATE TABLE late (id int); CREATE INDEX ON late (id)",
        "CREATE TABLE copied AS SELECT 1",
        "CREATE SCHEMA s CREATE TABLE nested (id int)",
        "CREATE TABLE linked (id int REFERENCES countries)",
        "CREATE TABLE former (id int); SELECT create_distributed_table('former', 'id')",
        "SELECT undistribute_table('former')",
    ] {
        query(&url, definition);
    }
    let commit = |writes: &str| {
        psql(&url, &format!("SET citus.log_remote_commands = on; BEGIN; {writes}; COMMIT"))
    };
    let remote = "INSERT INTO t VALUES (1)";
    for table in ["early", "late", "copied", "s.nested", "linked", "former"] {
        let local = format!("INSERT INTO {table} VALUES (NULL)");
        for writes in [format!("{local}; {remote}"), format!("{remote}; {local}")] {
            commit(&writes).expect(0).saying("COMMIT PREPARED");
        }
    }
    query(&url, "CREATE FUNCTION attach() RETURNS oid LANGUAGE sql AS 'SELECT lo_create(0)'");
    let body = "LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'";
    query(&url, &format!("CREATE FUNCTION evaluate(text) RETURNS void {body}"));
    query(&url, "CREATE VIEW attached AS SELECT lo_create(0)");
    query(&url, "CREATE OPERATOR @! (RIGHTARG = text, FUNCTION = evaluate)");
    for local in [
        "TABLE attached",
        "SELECT @! 'SELECT lo_create(0)'",
        "ALTER TABLE late ALTER id SET DEFAULT 1",
        "DO $$BEGIN COMMENT ON TABLE late IS 'a'; END$$",
        "SELECT lo_from_bytea(0, 'a')",
        "SELECT attach()",
        "PREPARE p AS SELECT lo_create(0); EXECUTE p",
        "DO $$BEGIN EXECUTE 'COM' || 'MENT ON TABLE late IS NULL'; END$$",
        "SELECT evaluate('SELECT lo_create(0)')",
        r"\lo_import /dev/null",
    ] {
        for [first, second] in [[local, remote], [remote, local]] {
            let commands = ["SET citus.log_remote_commands = on", "BEGIN", first, second, "COMMIT"];
            let arguments = commands.into_iter().flat_map(|command| ["-c", command]);
            run(Command::new("psql").args(arguments).arg(&url), SOON).saying("COMMIT PREPARED");
        }
    }
    commit("INSERT INTO t VALUES (1, attach()::int)").expect(0).saying("COMMIT PREPARED");
    assert!(!commit(remote).expect(0).stderr.contains("PREPARE"));
    let with_commit = |local| psql(&url, &format!("DO $$BEGIN {remote}; {local}; COMMIT; END$$"));
    with_commit("DELETE FROM late").expect(0);
    let rows = query(&url, "SELECT count(*) FROM t");
    for local in ["PERFORM attach()", "CREATE TABLE half ()"] {
        with_commit(local).expect(1).saying("Commit in the client");
    }
    assert_eq!(query(&url, "SELECT count(*) FROM t"), rows);
    let duplicate = "DELETE FROM early; INSERT INTO t VALUES (1, 1), (1, 1)";
    commit(duplicate).expect(1).saying("ERROR:  duplicate key");
    assert_eq!(query(&url, "SELECT count(*) FROM early"), "2");
    for default in ["lo_create(0)", "attach()"] {
        query(&url, &format!("ALTER TABLE t ALTER n SET DEFAULT {default}::int"));
        for write in [remote, r#"INSERT INTO public."t" VALUES (1)"#] {
            commit(write).expect(0).saying("COMMIT PREPARED");
        }
    }
    let dump = run(Command::new("pg_dump").arg(&url), SOON).expect(0).stdout;
    assert!(!dump.contains("rung_two_phase"), "{dump}");
}

// test: citus
#[test]
fn new_definitions_and_dumps_do_not_split_a_transaction() {
    let cluster = Cluster::builder().nodes(2).start();
    ctl(&cluster, "db create shop --engine postgres").expect(0);
    let url = cluster.url("n1", "shop");
    ctl(&cluster, "shard enable shop").expect(0);
    query(&url, "ALTER DATABASE shop SET citus.shard_count = 1");
    query(&url, "CREATE TABLE t (id int, n int); INSERT INTO t VALUES (1, 0), (2, 0)");
    ctl(&cluster, "shard key shop t id").expect(0);
    ctl(&cluster, "shard isolate shop t 1").expect(0);
    let session = |commands: &[&str]| {
        let mut command = Command::new("psql");
        command.args(["-XAtq", "-c", "SET citus.log_remote_commands = on"]);
        command.args(commands.iter().flat_map(|it| ["-c", it]));
        run(command.arg(&url).env("OTHER", cluster.url("n2", "shop")), SOON)
    };
    // The session's node does not see this pass.
    let define = |sql: &str| format!(r#"\! psql -Xq "$OTHER" -c "CREATE {sql}""#);
    let attach = |name| define(&format!("FUNCTION {name}() RETURNS int RETURN lo_create(0)::int"));
    let update = "UPDATE t SET n = 0 WHERE id = 1";

    session(&["BEGIN", update, &attach("a"), "SELECT a()", "COMMIT"]).saying("COMMIT PREPARED");
    session(&[&attach("b"), "INSERT INTO t VALUES (1, b())"]).saying("COMMIT PREPARED");
    session(&[&attach("c"), &format!("SELECT c(); {update}")]).saying("COMMIT PREPARED");
    let body = format!("BEGIN {update}; PERFORM lo_create(0); COMMIT; END");
    let procedure = define(&format!("PROCEDURE p() LANGUAGE plpgsql AS '{body}'"));
    session(&[&procedure, "CALL p()"]).saying("Commit in the client");
    assert!(!session(&[update]).expect(0).says("PREPARE"), "one shard commits in one phase");

    // Each transaction leaves the sum at zero.
    query(&url, "DELETE FROM t; INSERT INTO t VALUES (1, 0)");
    query(&url, "CREATE TABLE u (id int, n int); INSERT INTO u VALUES (2, 0)");
    ctl(&cluster, "shard key shop u id").expect(0);
    let transfer = "UPDATE t SET n = n + 1 WHERE id = 1; UPDATE u SET n = n - 1 WHERE id = 2";
    let script = cluster.dir().join("transfer.sql");
    fs::write(&script, format!("BEGIN; {transfer}; COMMIT;")).expect("a file");
    let mut writer = Command::new("pgbench");
    let mut writer = writer.args(["-nT300", "-f"]).arg(script).arg(&url).spawn().expect("pgbench");
    eventually("the writer runs", SOON, || query(&url, "SELECT n < 0 FROM u") == "t");
    let back_up = |name: &str| {
        let path = cluster.dir().join(name);
        let result = ctl(&cluster, &format!("db backup shop --to {}", path.display()));
        let rows = run(Command::new("pg_restore").args(["-af", "-"]).arg(path), SOON).stdout;
        let values = rows.lines().filter_map(|row| row.split_once('\t')?.1.parse::<i64>().ok());
        (result, values.sum::<i64>())
    };
    let (result, sum) = back_up("busy.dump");
    writer.kill().and_then(|()| writer.wait()).expect("pgbench exits");
    assert!(sum == 0 && (result.code == 0 || result.says("stop the writers")), "{sum} {result}");
    let (result, sum) = back_up("idle.dump");
    assert_eq!((result.code, sum), (0, 0), "{result}");

    query(
        &url,
        "CREATE POLICY own ON t USING (coalesce(current_setting('app.t', true), '') <> 'other')",
    );
    query(&url, "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY");
    let enter = |name| {
        define(&format!(
            "FUNCTION {name}() RETURNS text RETURN set_config('app.t', 'other', false)"
        ))
    };
    let count = "SELECT count(*) FROM t WHERE id = 1";
    let result = session(&["BEGIN", count, &enter("d"), "SELECT d()", count, "COMMIT", count]);
    assert_eq!(result.stdout, "1\nother\n0\n0\n", "{result}");
    let result = session(&["BEGIN", &enter("e"), "SELECT e()", "COMMIT", count]);
    assert_eq!(result.stdout, "other\n0\n", "{result}");
}

// test: citus
#[test]
fn settings_do_not_reach_the_superuser_connections_of_citus() {
    let cluster = Cluster::builder().nodes(1).start();
    ctl(&cluster, "db create shop --engine postgres").expect(0);
    let url = cluster.url("n1", "shop");
    query(&url, "CREATE TABLE t (id int)");
    ctl(&cluster, "shard key shop t id").expect(0);
    ctl(&cluster, "shard split shop").expect(0);
    // Citus forwards the whole query that contains a SET LOCAL.
    let probe = "SET LOCAL a.b = 1; DO $$BEGIN IF session_user = 'rung_node' THEN \
                 RAISE 'ran as %', session_user; END IF; END$$";
    for (number, is_first) in [true, false].into_iter().enumerate() {
        let local =
            format!("SET citus.enable_ddl_propagation = off; CREATE TYPE e{number} AS ENUM ()");
        query(&url, &local);
        let ddl = format!("ALTER TABLE t ADD c{number} e{number}");
        let [first, second] = if is_first { [probe, &ddl] } else { [&ddl, probe] };
        let commands =
            ["SET citus.propagate_set_commands = local", "BEGIN", first, second, "COMMIT"];
        let arguments = commands.into_iter().flat_map(|command| ["-c", command]);
        let result = run(Command::new("psql").args(arguments).arg(&url), SOON);
        assert!(result.says("ALTER TABLE") && !result.says("ran as rung_node"), "{result}");
    }
}

// test: citus
#[test]
fn a_django_app_with_a_schema_per_tenant_migrates_and_serves_on_three_shards() {
    let (cluster, url) = start();
    let site = cluster.dir().join("site");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/tenants");
    run(Command::new("cp").arg("-r").arg(source).arg(&site), SOON).expect(0);
    let mut pip = Command::new(rung_tests::clients::installed("python/bin/python"));
    pip.args(
        "-m pip --python /usr/bin/python3 install --no-compile -t lib -r requirements.txt"
            .split(' '),
    );
    run(pip.current_dir(&site), TIMEOUT).expect(0);
    let mut django = Command::new("/usr/bin/python3");
    django.args("-m django makemigrations customers --settings settings".split(' '));
    run(django.current_dir(&site).env("PYTHONPATH", "lib").env("DATABASE_URL", &url), SOON)
        .expect(0);
    let deploy = || ctl(&cluster, &format!("deploy {}", site.display())).expect(0);
    let get = |host: &str, path: &str| {
        let response = http::get(cluster.http("n1"), host, path).expect("a response");
        assert_eq!(response.status, 200, "{}", ctl(&cluster, "logs shop").stdout);
        response.text()
    };
    let sign_up = |name: &str| {
        ctl(&cluster, &format!("run shop -- /usr/bin/python3 -m django create_tenant --noinput --schema_name={name} --domain-domain={name}.shop.test --domain-is_primary=True")).expect(0);
        assert_eq!(get(&format!("{name}.shop.test"), &format!("/hire/{name}")), name);
    };
    deploy();
    for name in ["a", "b", "c"] {
        sign_up(name);
    }
    for change in ["schemas", "split", "split"] {
        ctl(&cluster, &format!("shard {change} shop")).expect(0);
    }
    assert_eq!(slots(&cluster), [5462; 3]);
    sign_up("d");
    assert_eq!(query(&url, "SELECT count(*) FROM citus_schemas"), "3", "a new schema stays local");
    ctl(&cluster, "shard schemas shop").expect(0);
    let settings = fs::read_to_string(site.join("settings.py")).expect("the settings");
    let settings = settings.replace(r#".auth""#, r#".auth", "django.contrib.sessions""#);
    fs::write(site.join("settings.py"), settings).expect("the settings");
    deploy();
    let migrated = "SELECT count(*), count(DISTINCT nodeport) FROM citus_shards WHERE table_name::text LIKE '%.django_session'";
    assert_eq!(query(&url, migrated), "4|3");
    for name in ["a", "b", "c", "d"] {
        assert_eq!(get(&format!("{name}.shop.test"), "/hire/z"), format!("{name} z"));
    }
}
