//! PostgreSQL under a blocked migration, a lower memory limit, damaged files and a missing package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, run};

const APP: &str = "hello";

fn psql(cluster: &Cluster, node: &str, sql: &str) -> Run {
    run(Command::new("psql").args(["-XAtc", sql, &cluster.url(node, APP)]), SOON)
}

// test: slice
#[test]
fn a_blocked_migration_is_canceled_and_a_lower_memory_limit_applies() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let app = Hello { instances: 1, web: "[db]\nengine = 'postgres'", ..Hello::default() };
    cluster.deploy_hello(&app);
    psql(&cluster, "n1", "CREATE TABLE orders ()").expect(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let holder = runtime.block_on(cluster.doors("n1", APP).write.connect()).unwrap();
    let hold = "SET application_name = forgotten; BEGIN; TABLE orders";
    runtime.block_on(holder.client.batch_execute(hold)).unwrap();
    let web = "[db]\nengine = 'postgres'\n[release]\n\
               command = 'psql $DATABASE_URL -c \"ALTER TABLE orders ADD n int\"'";
    let folder = cluster.hello(&Hello { web, instances: 1, ..Hello::default() });
    let wait_for_queue = |length: &str| {
        eventually("the lock queue changes", SOON, || {
            psql(&cluster, "n1", "SELECT count(*) FROM pg_locks WHERE NOT granted").stdout == length
        })
    };

    let mut command = Command::new("psql");
    let mut client =
        command.args(["-Xc", "DROP TABLE orders", &cluster.url("n1", APP)]).spawn().unwrap();
    wait_for_queue("1\n");
    client.kill().and_then(|()| client.wait()).unwrap();
    wait_for_queue("0\n");

    let mut deploy = cluster.ctl_command("n1", &["deploy", folder.path().to_str().unwrap()]);
    let deploy = std::thread::spawn(move || run(&mut deploy, SOON * 2));
    wait_for_queue("1\n");
    psql(&cluster, "n1", "TABLE orders").expect(0);
    cluster.ctl(&["doctor"]).saying("forgotten");
    assert_ne!(deploy.join().unwrap().saying("forgotten").code, 0);
    drop((holder, runtime));

    cluster.deploy_hello(&Hello { web: "[db]\nengine = 'postgres'\nmemory = '256MB'", ..app });
    let fits = "SELECT pg_size_bytes(current_setting('shared_buffers')) <= 64 << 20";
    eventually("the buffers shrink", SOON, || psql(&cluster, "n1", fits).stdout == "t\n");
}

// test: slice
#[test]
fn a_scrub_repairs_one_page_and_a_node_without_an_extension_does_not_lead() {
    let mut cluster = Cluster::builder().nodes(3).argument("--scrub-every=10s").start();
    cluster.ctl(&["db", "create", APP, "--engine", "postgres"]).expect(0);
    cluster.wait_serving(APP, 2);
    let primary = cluster.primary(APP, &[]);
    let others = Vec::from_iter(cluster.running().into_iter().filter(|node| *node != primary));
    let (fit, unfit) = (&others[0], &others[1]);
    psql(&cluster, fit, "CREATE TABLE cold (); CREATE EXTENSION pg_trgm").expect(0);
    let path = psql(&cluster, fit, "SELECT pg_relation_filepath('cold')").stdout;
    let home = fs::read_dir(cluster.data(fit).join("pg")).unwrap().next().unwrap().unwrap();
    let file = home.path().join("data").join(path.trim());
    eventually("the table is replicated", SOON, || file.exists());
    // A scrub skips a page whose first bytes are a recent WAL position.
    fs::write(&file, [&[0; 8][..], &[1; 8184]].concat()).unwrap();
    eventually("the replica is rebuilt", SOON * 2, || {
        fs::read(&file).is_ok_and(|it| it.is_empty())
    });
    cluster.ctl(&["doctor"]).saying("checksum");
    cluster.wait_serving(APP, 2);

    let copy = "cd / && cp -aL --parents usr/lib/postgresql usr/share/postgresql $0 && \
                rm $0/usr/share/postgresql/*/extension/pg_trgm.control";
    run(Command::new("sh").args(["-c", copy]).arg(cluster.dir()), SOON).expect(0);
    let roots = cluster.dir().join("usr/lib/postgresql");
    cluster.stop(unfit);
    cluster.restart_with(unfit, &[("RUNG_POSTGRES_ROOTS", roots.to_str().unwrap())]);
    eventually("doctor names the extension", SOON, || cluster.ctl(&["doctor"]).says("pg_trgm"));
    assert_ne!(cluster.ctl(&["promote", unfit]).saying("pg_trgm").code, 0);
    cluster.kill(&primary);
    eventually("the complete node leads", SOON, || cluster.primary(APP, &[&primary]) == *fit);
}

fn home(cluster: &Cluster, node: &str) -> PathBuf {
    fs::read_dir(cluster.data(node).join("pg")).unwrap().next().unwrap().unwrap().path()
}

/// Runs statements on a node's own server, as the superuser.
fn on_server(cluster: &Cluster, node: &str, statements: &[&str]) -> Run {
    let mut command = Command::new("psql");
    command.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-U", "rung_node", "-d", APP, "-h"]);
    command.arg(home(cluster, node).join("run"));
    run(command.args(statements.iter().flat_map(|it| ["-c", it])), SOON)
}

fn three_servers() -> (Cluster, String) {
    let cluster = Cluster::builder().nodes(3).start();
    cluster.ctl(&["db", "create", APP, "--engine", "postgres"]).expect(0);
    cluster.wait_serving(APP, 2);
    let primary = cluster.primary(APP, &[]);
    (cluster, primary)
}

/// Returns when a node has stored a sample of its files' sizes that began after this call.
fn wait_for_sample(cluster: &Cluster, node: &str, name: &str) {
    let path = home(cluster, node).join("sizes").join(name);
    for _ in 0..3 {
        let since = SystemTime::now();
        eventually("the files are measured", SOON, || {
            // An idle server has nothing new to store.
            psql(cluster, node, "SELECT pg_current_xact_id()");
            on_server(cluster, node, &["CHECKPOINT"]);
            fs::metadata(&path).is_ok_and(|it| it.modified().unwrap() > since)
        });
    }
}

/// Returns the former length.
fn halve(file: &Path) -> u64 {
    let length = fs::metadata(file).unwrap().len();
    fs::File::options().write(true).open(file).unwrap().set_len(length / 16384 * 8192).unwrap();
    length
}

// test: slice
#[test]
fn a_server_with_a_truncated_file_is_replaced_and_rebuilt() {
    let (mut cluster, first) = three_servers();
    let fill = "CREATE TABLE orders (id serial PRIMARY KEY, note text DEFAULT md5('')); \
                INSERT INTO orders SELECT generate_series(-9999, 0)";
    psql(&cluster, &first, fill).expect(0);
    let file = |cluster: &Cluster, node: &str, name: &str| {
        let path = psql(cluster, node, &format!("SELECT pg_relation_filepath('{name}')"));
        home(cluster, node).join("data").join(path.expect(0).stdout.trim())
    };
    let wait_for_rebuild = |cluster: &Cluster, file: &Path, length| {
        eventually("the server is rebuilt", SOON * 2, || {
            fs::metadata(file).is_ok_and(|it| it.len() >= length)
        });
        cluster.wait_serving(APP, 2);
    };
    let count = "SELECT count(*) FROM orders WHERE id <= 0 AND note > ''";

    // On a running primary. A backup through another node has all rows, or fails.
    wait_for_sample(&cluster, &first, "latest");
    let other = cluster.running().into_iter().find(|node| *node != first).unwrap();
    let (table, dump) = (file(&cluster, &first, "orders"), cluster.dir().join("orders.dump"));
    let length = halve(&table);
    let arguments = ["db", "backup", APP, "--to", dump.to_str().unwrap()];
    if run(&mut cluster.ctl_command(&other, &arguments), SOON).code == 0 {
        let rows = run(Command::new("pg_restore").args(["-af", "-"]).arg(&dump), SOON).stdout;
        assert_eq!(rows.matches("d41d8cd9").count(), 10_000);
    }
    wait_for_rebuild(&cluster, &table, length);
    cluster.ctl(&["doctor"]).saying("truncated");

    // On a running replica.
    let primary = cluster.primary(APP, &[]);
    let replica = cluster.running().into_iter().find(|node| *node != primary).unwrap();
    wait_for_sample(&cluster, &replica, "latest");
    let index = file(&cluster, &replica, "orders_pkey");
    wait_for_rebuild(&cluster, &index, halve(&index));

    // During an outage. Replay restores the last page, and with it the file's length.
    let primary = cluster.primary(APP, &[]);
    wait_for_sample(&cluster, &primary, "durable");
    let (table, insert) = (file(&cluster, &primary, "orders"), "INSERT INTO orders DEFAULT VALUES");
    psql(&cluster, &primary, insert).expect(0);
    let nodes = cluster.running();
    cluster.kill_all(&nodes);
    halve(&table);
    nodes.iter().for_each(|node| cluster.restart(node));
    eventually("the database serves", SOON, || {
        let result = psql(&cluster, &primary, count);
        assert!(result.code != 0 || result.stdout == "10000\n", "{result}");
        result.code == 0
    });
    for node in &nodes {
        eventually("every server has all rows", SOON * 2, || {
            on_server(&cluster, node, &[count]).stdout == "10000\n"
        });
    }
}

// test: slice
#[test]
fn files_that_postgresql_shortens_are_no_damage() {
    let (mut cluster, primary) = three_servers();
    let nodes = cluster.running();
    let lagging = nodes.iter().find(|node| **node != primary).unwrap();
    let delay = ["ALTER SYSTEM SET recovery_min_apply_delay = '3s'", "SELECT pg_reload_conf()"];
    on_server(&cluster, lagging, &delay).expect(0);
    let tables = ["vacuumed", "emptied", "rewritten", "unlogged"];
    let sql = |sql: &str| psql(&cluster, &primary, sql).expect(0);
    for table in tables {
        sql(&format!("CREATE TABLE {table} (n int PRIMARY KEY)"));
    }
    sql("ALTER TABLE unlogged SET UNLOGGED");
    sql("DO $$BEGIN FOR n IN 1..1000 LOOP EXECUTE format('CREATE TABLE t%s AS SELECT 1', n); \
         END LOOP; END$$");
    let fill = tables.map(|it| format!("COPY {it} FROM PROGRAM 'seq 50000'")).join(";");
    let shorten = [
        "DELETE FROM vacuumed; DELETE FROM rewritten; DELETE FROM unlogged; TRUNCATE emptied",
        "VACUUM FULL rewritten",
        "REINDEX TABLE vacuumed",
        "SELECT pg_switch_wal()",
    ];
    // The feedback of a lagging replica keeps deleted rows for a while.
    let vacuum = |cluster: &Cluster| {
        let size = "SELECT pg_relation_size('vacuumed') + pg_relation_size('unlogged')";
        eventually("vacuum truncates", SOON, || {
            on_server(cluster, &primary, &["VACUUM vacuumed, unlogged", size]).stdout == "0\n"
        });
    };
    let assert_healthy = |cluster: &Cluster| {
        for node in &nodes {
            wait_for_sample(cluster, node, "latest");
            let log = fs::read_to_string(cluster.log(node)).unwrap();
            assert!(!log.contains("are truncated"), "{log}");
        }
    };

    on_server(&cluster, &primary, &[&fill]).expect(0);
    wait_for_sample(&cluster, lagging, "latest");
    let mut session = Command::new("psql");
    session.args(["-Xc", "BEGIN; CREATE TABLE aborted AS SELECT generate_series(1, 50000)"]);
    session.args(["-c", "SELECT pg_sleep(3)", "-c", "TRUNCATE aborted", "-c", "ROLLBACK"]);
    run(session.arg(cluster.url(&primary, APP)), SOON).expect(0);
    on_server(&cluster, &primary, &shorten).expect(0);
    vacuum(&cluster);
    assert_healthy(&cluster);
    assert_eq!(cluster.primary(APP, &[]), primary);

    // The servers crash with samples from before the truncations.
    on_server(&cluster, &primary, &[&fill]).expect(0);
    wait_for_sample(&cluster, &primary, "durable");
    on_server(&cluster, &primary, &shorten).expect(0);
    vacuum(&cluster);
    cluster.kill_all(&nodes);
    nodes.iter().for_each(|node| cluster.restart(node));
    cluster.wait_serving(APP, 2);
    assert_healthy(&cluster);
}
