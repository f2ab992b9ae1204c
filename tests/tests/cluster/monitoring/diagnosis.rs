//! Rung names blockers, slow statements, new primaries and a lost quorum.

use rung_api::DatabaseTop;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::sql::{Connection, texts};
use rung_tests::{Cluster, eventually, until};
use tokio::runtime::Runtime;
use tokio::time::timeout;

const APP: &str = "hello";
const SECRET: &str = "hunter2";

fn top(cluster: &Cluster) -> DatabaseTop {
    let run = cluster.ctl(&["db", "top", "-o", "json"]).expect(0);
    assert!(!run.says(SECRET), "{run}");
    serde_json::from_value(run.json()).unwrap()
}

/// Two writers wait behind `statement` until `ctl db terminate` closes its session.
fn block_and_terminate(cluster: &Cluster, database: &str, statement: &str, shown: &str) {
    let runtime = Runtime::new().unwrap();
    let connect = |node| runtime.block_on(cluster.doors(node, database).write.connect()).unwrap();
    let query = |session: &Connection, sql: &str| {
        let response = async { timeout(SOON, session.client.simple_query(sql)).await };
        runtime.block_on(response).unwrap().map(|it| texts(&it).concat())
    };
    let [holder, writers @ ..] = ["n2", "n1", "n3"].map(connect);
    query(&holder, "DROP TABLE IF EXISTS stock; CREATE TABLE stock (n bigint, note text)").unwrap();
    query(&holder, "INSERT INTO stock VALUES (0, '')").unwrap();
    let begin = "SET application_name = forgotten; SET rung.optimistic = off; BEGIN";
    query(&holder, begin).unwrap();
    let pid =
        query(&holder, "UPDATE stock SET n = 100 RETURNING pg_backend_pid()").unwrap().remove(0);
    std::thread::scope(|scope| {
        // Repeated, because the embedded engine aborts an idle blocker itself.
        scope.spawn(|| eventually("the session ends", SOON, || query(&holder, statement).is_err()));
        for writer in &writers {
            let write = writer.client.execute("UPDATE stock SET n = n + $1", &[&1_i64]);
            scope.spawn(|| runtime.block_on(async { timeout(SOON, write).await }));
        }
        let blocker = until("the blocker is listed", SOON, || {
            top(cluster).sessions.into_iter().find(|it| it.blocked == 2 && it.age_ms > 2000)
        });
        assert_eq!((blocker.pid.to_string(), &*blocker.application), (pid.clone(), "forgotten"));
        assert!(blocker.text.contains(shown), "{blocker:?}");
        let failure = format!("failing: session {pid} of {database} ");
        for node in ["n1", "n2", "n3"] {
            eventually("every node's status names it", SOON, || {
                let status = cluster.ctl_of(node, &["status", "--app", database]).expect(0);
                assert!(!status.says(SECRET), "{status}");
                status.says(&failure)
            });
        }
        cluster.ctl(&["db", "terminate", database, &pid, "--dry-run"]).expect(0);
        cluster.ctl(&["doctor"]).saying(&format!("`ctl db terminate {database} {pid}`"));
        cluster.ctl(&["db", "terminate", database, &pid]).expect(0);
    });
    assert!(query(&holder, "COMMIT").is_err());
    assert_eq!(query(&writers[0], "SELECT n FROM stock").unwrap(), ["2"]);
    eventually("the failure ends", SOON, || {
        cluster.status().failures.iter().all(|it| it.check != "sessions")
    });
    cluster.ctl(&["db", "terminate", database, &pid]).expect(5);
    let slow = top(cluster).slow;
    assert!(
        slow.iter().any(|it| it.database == database && it.text.ends_with("n + $1")),
        "{slow:?}"
    );
}

// test: slice
#[test]
fn blockers_are_named_and_terminated_on_both_engines() {
    let cluster = Cluster::builder().nodes(3).start();
    let short = format!("UPDATE stock SET note = '{SECRET}'");
    for (engine, database) in [("postgres", "large"), ("embedded", "small")] {
        cluster.create_database_on(engine, database, 2);
        block_and_terminate(&cluster, database, &short, "SET note = ?");
        let nodes = top(&cluster).nodes;
        assert!(nodes.iter().all(|it| it.writes > 0), "{nodes:?}");
    }
    let endless = "UPDATE stock SET n = (SELECT sum(a % b) FROM generate_series(1, 100000) a, \
                   generate_series(1, 100000) b)";
    block_and_terminate(&cluster, "small", endless, "sum(a % b)");
    let doctor = cluster.ctl(&["doctor"]).saying("running UPDATE stock SET n = (SELECT sum");
    assert!(doctor.says("`ctl db move-engine small --to postgres`"), "{doctor}");
    assert!(!doctor.says("move-engine large") && !doctor.says(SECRET), "{doctor}");
}

// test: slice
#[test]
fn a_query_whose_client_left_is_listed_as_slow() {
    let cluster = Cluster::builder().nodes(1).start();
    cluster.create_database_on("postgres", "large", 0);
    let runtime = Runtime::new().unwrap();
    let session = runtime.block_on(cluster.doors("n1", "large").write.connect()).unwrap();
    runtime.spawn(async move { session.client.simple_query("SELECT pg_sleep(600)").await });
    eventually("the query is listed as running", SOON, || {
        top(&cluster).sessions.iter().any(|it| it.age_ms > 1000)
    });
    drop(runtime);
    eventually("the query is listed as slow", SOON, || {
        top(&cluster).slow.iter().any(|it| it.text.contains("pg_sleep") && it.took_ms > 1000.0)
    });
}

// test: slice
#[test]
fn a_deploy_and_the_doctor_name_the_sql_that_a_worker_cannot_run() {
    let mut cluster = Cluster::builder().nodes(3).start();
    for (lock, is_refused) in [("FOR UPDATE", false), ("FOR UPDATE SKIP LOCKED", true)] {
        let web = format!(
            "[db]\n[worker.jobs]\ncommand = '''while :; do psql $DATABASE_URL -qc \
             'CREATE TABLE IF NOT EXISTS jobs (id text)' -c \
             \"SELECT id FROM jobs WHERE id = '{SECRET}' {lock}\"; sleep 0.2; done'''"
        );
        let folder = cluster.hello(&Hello { instances: 1, web: web.leak(), ..Hello::default() });
        for run in [cluster.deploy(&folder).expect(0), cluster.ctl(&["doctor"])] {
            assert_eq!(run.says("has no SKIP LOCKED"), is_refused, "{run}");
            assert_eq!(run.says("`ctl db move-engine hello --to postgres`"), is_refused, "{run}");
            assert!(!run.says(SECRET), "{run}");
        }
    }
}

// test: slice
#[test]
fn new_stores_fail_over_at_once_and_the_changes_are_named() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let web = "[db]\nengine = 'postgres'\n[redis]";
    let folder = cluster.hello(&Hello { instances: 1, web, ..Hello::default() });
    let deploy = cluster.deploy(&folder).expect(0);
    assert!(!deploy.says("may not survive"), "{deploy}");
    let former = cluster.primary(APP, &[]);
    cluster.kill(&former);
    let new = until("a replica is promoted", SOON, || {
        cluster.shard(APP, &[])?.primary.filter(|it| *it != former)
    });
    let event = format!("{new} is the new primary of {APP} ");
    eventually("an event names it", SOON, || cluster.ctl_of(&new, &["events"]).says(&event));

    // It does not wait for the node that is down.
    cluster.ctl_of(&new, &["db", "create", "late"]).expect(0).saying("late has 2 of 3 voters, so");
    assert_eq!(cluster.ctl_of(&new, &["events"]).stdout.matches(&event).count(), 1);

    cluster.kill(&new);
    let last = cluster.running().remove(0);
    eventually("the status begins with the quorum", SOON, || {
        let page = cluster.ctl_of(&last, &["status"]).stdout;
        page.starts_with("no quorum: 1 of 3") && page.contains("control 1/3")
    });
}
