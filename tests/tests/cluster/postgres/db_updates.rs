//! Package updates that replace the files of running PostgreSQL servers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_test_support::skipped;
use rung_tests::check::rows;
use rung_tests::clients::installed;
use rung_tests::cluster::SOON;
use rung_tests::workload::{Mix, Workload, make_tables, read_rows};
use rung_tests::{Cluster, Run, eventually, run, until};

const DB: &str = "shop";
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const MAX_REPAIR_TIME: Duration = Duration::from_secs(45);
const MIX: Mix = Mix { writers: 2, is_rung: false, ..Mix::WRITERS };
const SCHEMA: &str = "CREATE EXTENSION pg_trgm; CREATE TABLE notes (t text);
    CREATE FUNCTION score() RETURNS real LANGUAGE plpgsql AS 'BEGIN RETURN similarity(''a'', ''a''); END'";
const CARTS: &str = "CREATE UNLOGGED TABLE carts AS SELECT generate_series(1, 500)";
/// It replaces files instead of overwriting them, as a package manager does.
const INSTALL: &str = "mkdir -p $1; cd $0
    cp -a --remove-destination --parents usr/lib/postgresql usr/share/postgresql $1";

/// Runs a script with a path as `$0`, and further ones as `$1` and so on.
fn shell(script: &str, paths: &[&Path]) -> Run {
    run(Command::new("sh").args(["-ec", script]).args(paths), SOON).expect(0)
}

/// A cluster in which each node has an installation of PostgreSQL of its own.
struct Site(Cluster);

impl Site {
    /// `source` is the root directory of the installation to copy.
    fn start(source: &Path) -> Self {
        let mut site = Self(Cluster::builder().nodes(3).start());
        for node in NODES {
            let root = site.root(node);
            shell(INSTALL, &[source, &root]);
            let versions = root.join("usr/lib/postgresql");
            site.0.stop(node);
            site.0.restart_with(node, &[("RUNG_POSTGRES_ROOTS", versions.to_str().unwrap())]);
            site.0.wait_joined(node);
        }
        site.0.create_database_on("postgres", DB, 2);
        site.query(SCHEMA);
        site
    }

    fn with_old_version() -> Option<Self> {
        let old = installed("postgres-minors/old");
        let reason = "run scripts/ci/install-test-tools.sh with RUNG_TEST_LONG=1";
        (!skipped((!old.exists()).then_some(reason))).then(|| Self::start(&old))
    }

    fn root(&self, node: &str) -> PathBuf {
        self.0.dir().join(format!("root-{node}"))
    }

    fn update(&self, node: &str) {
        shell(INSTALL, &[&installed("postgres-minors/new"), &self.root(node)]);
    }

    fn postmaster(&self, node: &str) -> Option<u32> {
        let home = fs::read_dir(self.0.data(node).join("pg")).ok()?.next()?.ok()?.path();
        fs::read_to_string(home.join("data/postmaster.pid")).ok()?.lines().next()?.parse().ok()
    }

    /// Whether the running server's program reports the version of the new package.
    fn is_updated(&self, node: &str) -> bool {
        let new = shell("$0/usr/lib/postgresql/*/bin/postgres -V", &[&self.root(node)]).stdout;
        let version = |pid| Command::new(format!("/proc/{pid}/exe")).arg("-V").output().ok();
        self.postmaster(node).and_then(version).is_some_and(|it| it.stdout == new.as_bytes())
    }

    fn psql(&self, sql: &str) -> Command {
        let mut command = Command::new("psql");
        command.args(["-XAtc", sql, &self.0.url(&self.0.running()[0], DB)]);
        command
    }

    /// Retries while there is no working primary.
    fn query(&self, sql: &str) -> String {
        until("the query succeeds", SOON, || {
            let result = run(&mut self.psql(sql), SOON);
            (result.code == 0).then(|| result.stdout.trim().to_owned())
        })
    }

    fn doctor_says(&self, text: &str) -> bool {
        self.0.ctl(&["doctor"]).says(text)
    }

    /// Checks that no write is lost during `work`.
    fn under_load(&self, work: impl FnOnce()) {
        let doors = NODES.map(|node| self.0.doors(node, DB));
        make_tables(&doors[0].write, &MIX);
        let load = Workload::start(&doors, MIX);
        load.go_on_for(50);
        work();
        load.go_on_for(50);
        println!("no write for {:?}", load.longest_stall(0, load.now()).0);
        self.0.wait_serving(DB, 2);
        let records = load.stop().rows;
        assert_eq!(rows::check(&records, &read_rows(&doors[0].write).unwrap()).faults, []);
    }
}

// test: long
#[test]
fn an_update_of_all_nodes_restarts_the_replicas_first_and_loses_no_row() {
    let Some(site) = Site::with_old_version() else { return };
    site.query(CARTS);
    let primary = site.0.primary(DB, &[]);
    site.under_load(|| {
        NODES.iter().for_each(|node| site.update(node));
        eventually("the primary restarts", MAX_REPAIR_TIME, || site.is_updated(&primary));
        assert!(NODES.iter().all(|node| site.is_updated(node)));
    });
    assert_eq!(site.query("SELECT score(), count(*) FROM carts"), "1|500");
    eventually("doctor is content", SOON, || !site.doctor_says("was updated"));
}

// test: long
#[test]
fn an_updated_primary_hands_over_and_updated_replicas_can_take_over_at_once() {
    let Some(mut site) = Site::with_old_version() else { return };
    let first = site.0.primary(DB, &[]);
    let others = Vec::from_iter(NODES.into_iter().filter(|node| *node != first));
    let servers = || Vec::from_iter(others.iter().map(|node| site.postmaster(node)));
    site.under_load(|| {
        let before = servers();
        site.update(&first);
        let is_broken = run(&mut site.psql("SELECT score()"), SOON).code != 0;
        eventually("the server restarts", MAX_REPAIR_TIME, || site.is_updated(&first));
        assert_eq!(site.query("SELECT score()"), "1");
        assert!(!is_broken || site.0.primary(DB, &[]) != first, "a broken primary hands over");
        assert_eq!(servers(), before);
    });

    // The primary fails before the others have restarted, and their WAL receivers may not load.
    if site.0.primary(DB, &[]) != first {
        site.0.ctl(&["promote", &first]).expect(0);
        site.0.wait_serving(DB, 2);
    }
    site.query("INSERT INTO notes VALUES ('before')");
    others.iter().for_each(|node| site.update(node));
    site.0.kill(&first);
    eventually("commits resume", MAX_REPAIR_TIME, || {
        run(&mut site.psql("UPDATE notes SET t = score()"), SOON).stdout == "UPDATE 1\n"
    });
    let log: String = others.iter().flat_map(|it| fs::read_to_string(site.0.log(it))).collect();
    let failed_starts = log.matches("libpqwalreceiver.so: undefined symbol").count();
    assert!(failed_starts < 500, "{failed_starts} WAL receivers failed to start");
}

// test: slice
#[test]
fn working_servers_wait_for_a_long_transaction_unless_the_operator_restarts_them() {
    let site = Site::start(Path::new("/"));
    let large = "CREATE UNLOGGED TABLE events WITH (fillfactor = 10) AS
        SELECT repeat('x', 700) FROM generate_series(1, 17000)";
    let servers = || NODES.map(|node| site.postmaster(node));
    let all_differ = |old: [Option<u32>; 3]| {
        servers().iter().zip(old).all(|(new, old)| new.is_some() && *new != old)
    };
    let replace = |module: &str| {
        let touch = format!("touch $0/root-*/usr/lib/postgresql/*/lib/{module}.so");
        // Nothing restarts while the files keep changing.
        eventually("doctor reports the update", SOON, || {
            shell(&touch, &[site.0.dir()]);
            site.doctor_says("needs a restart")
        });
    };
    let before = servers();
    replace("hstore");
    eventually("an unused module is ignored", SOON, || !site.doctor_says("needs a restart"));
    assert_eq!(servers(), before);

    site.query(CARTS);
    let mut sleeper = site.psql("SELECT pg_sleep(300)").spawn().unwrap();
    let is_long = "SELECT count(*) FROM pg_stat_activity
        WHERE wait_event = 'PgSleep' AND xact_start < now() - interval '5 s'";
    eventually("the transaction is long", SOON, || site.query(is_long) == "1");
    replace("pg_trgm");
    eventually("the servers wait", SOON, || site.doctor_says("a long transaction"));
    assert_eq!(servers(), before);
    site.0.ctl(&["db", "restart", DB]).expect(0);
    assert!(all_differ(before) && !sleeper.wait().unwrap().success());
    assert_eq!(site.query("SELECT count(*) FROM carts"), "500");

    site.query(large);
    let before = servers();
    replace("plpgsql");
    eventually("the servers restart", SOON * 2, || all_differ(before));
    assert_eq!(
        site.query("SELECT count(*), (SELECT count(*) FROM carts) FROM events"),
        "17000|500"
    );
}
