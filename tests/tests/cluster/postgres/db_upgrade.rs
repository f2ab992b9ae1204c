//! `ctl db upgrade` from PostgreSQL 15 to 17, with failures and with a rollback.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rung_api::{Operation, OperationState, StepState};
use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::sql::SqlClient;
use rung_tests::{Cluster, Run, eventually, run, until};
use tempfile::TempDir;

/// Outside `/usr/lib/postgresql`, where the nodes of all other tests would prefer it.
const POSTGRES_17: &str = "/opt/pg17";
const UPGRADE: [&str; 5] = ["db", "upgrade", "shop", "--to", "17"];
const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);
const VERSION: &str = "SELECT current_setting('server_version_num')::int / 10000";
/// The time is rounded up, so that it is not before an earlier commit.
const NOW: &str =
    "SELECT to_char((now() + '1 ms') AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"')";
const SCHEMA: &str = "CREATE EXTENSION citext; CREATE SCHEMA acme;
    CREATE TABLE acme.item (id serial PRIMARY KEY, tenant text, name citext);
    INSERT INTO acme.item (tenant, name) VALUES ('a', 'Mine'), ('b', 'Theirs');
    CREATE POLICY own ON acme.item USING (tenant = current_setting('app.tenant'));
    ALTER TABLE acme.item ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    ALTER ROLE CURRENT_USER SET search_path = acme, public;
    SELECT lo_from_bytea(7, 'large')";
const CONTENTS: &str = "SET app.tenant = 'a'; SELECT string_agg(name, ',' ORDER BY id), \
    current_setting('work_mem'), length(lo_get(7)) FROM item WHERE name <> 'NONE'";

struct Shop {
    cluster: Cluster,
    roots: TempDir,
}

impl Shop {
    /// Three nodes with the database on version 15. They do not have version 17 yet.
    fn start() -> Option<Self> {
        let is_missing = !Path::new(POSTGRES_17).join("bin/postgres").exists();
        if skipped(is_missing.then_some("PostgreSQL 17 is not in /opt/pg17")) {
            return None;
        }
        let roots = tempfile::tempdir().unwrap();
        fs::set_permissions(roots.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let path = roots.path().display().to_string().leak();
        let cluster = Cluster::builder().nodes(3).variable("RUNG_POSTGRES_ROOTS", path).start();
        cluster.create_database_on("postgres", "shop", 2);
        Some(Self { cluster, roots })
    }

    /// Returns the plan.
    fn install_17(&self) -> Run {
        symlink(POSTGRES_17, self.roots.path().join("17")).unwrap();
        self.plan()
    }

    fn plan(&self) -> Run {
        until("an upgrade can be planned", SOON, || {
            Some(self.cluster.ctl(&[&UPGRADE[..], &["--dry-run"]].concat()))
                .filter(|it| it.code == 3)
        })
    }

    fn upgrade(&self, arguments: &[&str]) -> Run {
        let mut command = self.cluster.ctl_command("n1", &["db", "upgrade", "shop"]);
        run(command.args(arguments), OPERATION_TIMEOUT)
    }

    fn psql(&self, url: &[&str], sql: &str) -> Run {
        let url = self.cluster.ctl(&[&["db", "url"], url].concat()).expect(0).stdout;
        run(Command::new("psql").args(["-XAtq", "-c", sql, url.trim()]), SOON)
    }

    #[track_caller]
    fn sql(&self, sql: &str) -> String {
        eventually("the database serves", SOON, || self.psql(&["shop"], "SELECT").code == 0);
        self.psql(&["shop"], sql).expect(0).stdout.trim().to_owned()
    }

    /// The data directories on a node.
    fn servers(&self, node: &str) -> usize {
        let homes = fs::read_dir(self.cluster.data(node).join("pg")).unwrap().flatten();
        homes.filter(|home| home.path().join("data").exists()).count()
    }

    fn wait_for_one_version(&self) {
        eventually("the other version is deleted", SOON, || {
            ["n1", "n2", "n3"].iter().all(|node| self.servers(node) == 1)
        });
    }

    fn expect_failure(&self, arguments: &[&str], reason: &str) {
        let failed = self.upgrade(&[&["--to", "17"], arguments].concat());
        println!("{}", failed.stderr);
        failed.expect(1).saying(reason);
        assert_eq!(self.sql(&format!("CREATE TABLE probe (); DROP TABLE probe; {VERSION}")), "15");
        self.wait_for_one_version();
    }

    fn wait_for_archive(&self, dir: &Path, logs: usize) {
        eventually("the archive has a base of this version", SOON, || {
            let all = fs::read_dir(dir).unwrap().flatten();
            all.filter(|log| log.path().join("complete").exists()).count() == logs
        });
    }
}

// test: long
#[test]
fn a_database_is_upgraded_with_its_backups_and_rolled_back() {
    let Some(shop) = Shop::start() else { return };
    let cluster = &shop.cluster;
    let (archive, target) = (cluster.dir().join("archive"), cluster.dir().join("target"));
    [&archive, &target].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let [dir, target, key] =
        [archive.clone(), target, cluster.dir().join("key")].map(|path| path.display().to_string());
    shop.sql(SCHEMA);
    cluster.ctl(&["db", "set", "shop", "work_mem=7MB"]).expect(0);
    cluster.ctl(&["db", "archive", "shop", "--to", &dir]).expect(0);
    cluster.ctl(&["backup", "setup", &target, "--key-out", &key]).expect(0);
    let url = cluster.ctl(&["db", "url"]).expect(0).stdout;

    shop.upgrade(&["--to", "17"]).expect(5).saying("not installed on n1, n2, n3");
    println!("{}", shop.install_17().saying("pause all writes").stdout);
    // Only Debian's PostgreSQL has pgextwlist, which this extension needs.
    shop.sql("CREATE EXTENSION bloom");
    shop.expect_failure(&[], "lacks the extensions pgextwlist");
    shop.sql("DROP EXTENSION bloom; CREATE VIEW v AS SELECT buffers_backend FROM pg_stat_bgwriter");
    shop.expect_failure(&[], "buffers_backend does not exist");
    shop.sql("DROP VIEW v");
    shop.expect_failure(&["--max-pause", "1ms"], "timed out");

    cluster.ctl(&["backup", "now"]).expect(0);
    let before = shop.sql(NOW);
    cluster.ctl(&["backup", "now"]).expect(0);
    println!("{}", shop.upgrade(&["--to", "17"]).expect(0));
    assert_eq!([shop.sql(VERSION), shop.sql(CONTENTS)], ["17", "Mine|7MB|5"]);
    shop.wait_for_archive(&archive, 2);
    println!("{}", shop.upgrade(&["--rollback"]).expect(0));
    assert_eq!([shop.sql(VERSION), shop.sql(CONTENTS)], ["15", "Mine|7MB|5"]);
    shop.wait_for_archive(&archive, 3);
    shop.upgrade(&["--finish"]).expect(0);
    shop.wait_for_one_version();

    shop.plan();
    shop.upgrade(&["--to", "17"]).expect(0);
    cluster.wait_serving("shop", 2);
    assert_eq!(cluster.ctl(&["db", "url"]).expect(0).stdout, url);
    let analyzed = "SELECT reltuples FROM pg_class WHERE relname = 'item'";
    assert_eq!(shop.sql(analyzed), "2");
    shop.sql("SET app.tenant = 'a'; INSERT INTO item (tenant, name) VALUES ('a', 'New')");
    assert_eq!(shop.psql(&["shop", "--replica"], CONTENTS).expect(0).stdout, "Mine,New|7MB|5\n");
    shop.wait_for_archive(&archive, 4);
    cluster.ctl(&["db", "restore", "shop", "--archive", &dir, "--replace"]).expect(0);
    assert_eq!(shop.sql(CONTENTS), "Mine,New|7MB|5");
    cluster.ctl(&["backup", "now"]).expect(0);
    let count = "SET app.tenant = 'a'; SELECT count(*) FROM acme.item";
    for (name, at, rows) in [("late", &[][..], "2\n"), ("early", &["--at", &before], "1\n")] {
        cluster.ctl(&[&["backup", "restore", "shop", "--as", name], at].concat()).expect(0);
        assert_eq!(shop.psql(&[name], count).expect(0).stdout, rows);
        cluster.ctl(&["db", "rm", name, "--without-backup"]).expect(0);
    }
    println!("{}{}", cluster.ctl(&["db", "ls"]).stdout, cluster.ctl(&["doctor"]).stdout);

    shop.upgrade(&["--rollback"]).expect(1).saying("--accept-data-loss");
    assert_eq!(shop.sql(VERSION), "17");
    shop.upgrade(&["--rollback", "--accept-data-loss"]).expect(0);
    assert_eq!([shop.sql(VERSION), shop.sql(CONTENTS)], ["15", "Mine|7MB|5"]);
    eventually("the lost writes can be exported", SOON, || {
        cluster.ctl(&["db", "backup", "pg17/shop"]).code == 0
    });
}

/// A client on each node, which inserts numbers and remembers those that were acknowledged.
struct Writers {
    acknowledged: Arc<Mutex<BTreeSet<u64>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    fn start(cluster: &Cluster) -> Self {
        let (acknowledged, stop) = (Arc::<Mutex<BTreeSet<u64>>>::default(), Arc::default());
        let next = Arc::new(AtomicU64::new(0));
        let spawn = |node: &String| {
            let mut client = SqlClient::new(cluster.doors(node, "shop").write);
            let (acknowledged, next) = (Arc::clone(&acknowledged), Arc::clone(&next));
            let stop: Arc<AtomicBool> = Arc::clone(&stop);
            let write = async move {
                let mut pace = tokio::time::interval(Duration::from_millis(20));
                while !stop.load(Ordering::SeqCst) {
                    let number = next.fetch_add(1, Ordering::SeqCst);
                    if client.rows(&format!("INSERT INTO log VALUES ({number})")).await.is_ok() {
                        acknowledged.lock().unwrap().insert(number);
                    }
                    pace.reset();
                    pace.tick().await;
                }
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            std::thread::spawn(move || runtime.unwrap().block_on(write))
        };
        let threads = cluster.running().iter().map(spawn).collect();
        Self { acknowledged, stop, threads }
    }

    fn wait_for_more(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let before = count();
        eventually("writes are acknowledged", SOON, || count() > before + 20);
    }

    fn stop(self) -> BTreeSet<u64> {
        self.stop.store(true, Ordering::SeqCst);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        std::mem::take(&mut *self.acknowledged.lock().unwrap())
    }
}

/// Starts an upgrade, kills a node once a step has begun, and returns how the upgrade ended.
fn upgrade_with_kill(shop: &mut Shop, step: &str, victim: &str) -> OperationState {
    let mut ctl = shop.cluster.ctl_command("n1", &UPGRADE).spawn().unwrap();
    let id = until("the upgrade begins", SOON, || {
        let listed = shop.cluster.ctl(&["op", "ls", "-o", "json"]).stdout;
        let mut all = serde_json::from_str::<Vec<Operation>>(&listed).ok()?.into_iter();
        Some(all.find(|it| it.kind == "db-upgrade" && !it.state.is_finished())?.id.to_string())
    });
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    let show = |cluster: &Cluster| {
        let shown = cluster.ctl(&["op", "show", &id, "-o", "json"]);
        serde_json::from_str::<Operation>(&shown.stdout).ok()
    };
    let cluster = &mut shop.cluster;
    let operation = until("the step begins", OPERATION_TIMEOUT, || {
        show(cluster).filter(|operation| {
            let step = operation.steps.iter().find(|it| it.name.starts_with(step));
            step.expect("a step of the plan").state != StepState::Waiting
        })
    });
    assert_eq!(operation.state, OperationState::Running, "{operation:#?}");
    let node = if victim == "leader" { cluster.leader() } else { cluster.primary(victim, &[]) };
    cluster.kill(&node);
    if victim != "leader" {
        cluster.primary("shop", &[&node]);
    }
    cluster.restart(&node);
    let operation = until("the upgrade ends", OPERATION_TIMEOUT, || {
        show(cluster).filter(|operation| operation.state.is_finished())
    });
    println!("{victim} on {node} killed at {step:?}: {:?}", (operation.state, operation.failure));
    operation.state
}

// test: long
#[test]
fn no_acknowledged_write_is_lost_when_nodes_die_during_an_upgrade() {
    let Some(mut shop) = Shop::start() else { return };
    // Loading this row takes long enough for a kill to arrive during the copy.
    shop.sql(
        "CREATE TABLE log (n bigint PRIMARY KEY);
         CREATE TABLE slow (n int CHECK (pg_sleep(n) IS NOT NULL)); INSERT INTO slow VALUES (3)",
    );
    shop.install_17();
    for (step, victim) in [
        ("pause all", "shop"),
        ("copy the data", "pg17/shop"),
        ("copy the data", "leader"),
        ("switch to", "leader"),
    ] {
        shop.sql("TRUNCATE log");
        shop.plan();
        let writers = Writers::start(&shop.cluster);
        writers.wait_for_more();
        assert_eq!(upgrade_with_kill(&mut shop, step, victim), OperationState::Done);
        writers.wait_for_more();
        let acknowledged = writers.stop();
        assert_eq!(shop.sql(VERSION), "17");
        let stored = shop.sql("TABLE log").lines().map(|n| n.parse().unwrap()).collect();
        assert_eq!(Vec::from_iter(acknowledged.difference(&stored)), Vec::<&u64>::new());

        shop.cluster.wait_serving("shop", 2);
        shop.upgrade(&["--rollback", "--accept-data-loss", "--keep", "1s"]).expect(0);
        shop.wait_for_one_version();
        shop.cluster.wait_serving("shop", 2);
    }
}
