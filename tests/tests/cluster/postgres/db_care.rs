//! PostgreSQL under a blocked migration, a lower memory limit, a damaged page and a missing package.

use std::fs;
use std::process::Command;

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
