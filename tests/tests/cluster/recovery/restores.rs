//! Restores of single apps, and restores of a cluster from bad input or with interruptions.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, http, run};

use crate::disaster::{file, restore_result};

/// One node that backs up to a directory, with the app `shop` and its row 1.
struct Site {
    cluster: Cluster,
    target: String,
    key: String,
}

impl Site {
    fn start() -> Self {
        let cluster = Cluster::builder().nodes(1).start();
        let [target, key] =
            ["target", "key"].map(|it| cluster.dir().join(it).display().to_string());
        let site = Self { cluster, target, key };
        site.cluster.ctl(&["env", "set", "shop", "SECRET=old"]).expect(0);
        site.deploy("one");
        site.sql("n1", "shop", "CREATE TABLE t (n integer); INSERT INTO t VALUES (1)");
        site.cluster.ctl(&["backup", "setup", &site.target, "--key-out", &site.key]).expect(0);
        site.flush();
        site
    }

    fn deploy(&self, version: &str) {
        let command = format!(
            "echo {version} $SECRET >index.html; exec python3 -m http.server -b $HOST $PORT"
        );
        let manifest = format!(
            "name = 'shop'\ndomain = 'shop.test'\n[db]\n[cache]\n[web]\ncommand = '{command}'"
        );
        file(&self.cluster, "shop/rung.toml", &manifest);
        self.deploy_with(&[]).expect(0);
    }

    fn deploy_with(&self, flags: &[&str]) -> Run {
        let folder = self.cluster.dir().join("shop");
        self.cluster.ctl(&[&["deploy", folder.to_str().unwrap()], flags].concat())
    }

    fn flush(&self) {
        self.cluster.ctl(&["backup", "now"]).expect(0);
    }

    #[track_caller]
    fn sql(&self, node: &str, database: &str, statement: &str) -> String {
        let mut psql = Command::new("psql");
        psql.args(["-XAtc", statement, &self.cluster.url(node, database)]);
        run(&mut psql, SOON).expect(0).stdout.trim().to_owned()
    }

    #[track_caller]
    fn sum(&self, node: &str, database: &str) -> String {
        self.sql(node, database, "SELECT sum(n) FROM t")
    }

    #[track_caller]
    fn expect_page(&self, node: &str, host: &str, text: &str) {
        eventually(&format!("{host} responds with {text}"), SOON, || {
            http::get(self.cluster.http(node), host, "/").is_ok_and(|it| it.text().trim() == text)
        });
    }

    fn restore(&self, arguments: &[&str]) -> Run {
        self.cluster.ctl(&[&["backup", "restore"][..], arguments].concat())
    }

    /// Starts n2 with `--restore`.
    fn recover(&mut self) {
        self.recover_with(&[]);
    }

    fn recover_with(&mut self, more: &[&str]) {
        let ip = self.cluster.ip("n2").to_string();
        let flags = ["--name", "n2", "--bind", &ip, "--restore", &self.target, "--key", &self.key];
        self.cluster.spawn("n2", &[&flags[..], more].concat());
    }

    /// Runs `rungd` on a node's data directory, and expects it to fail.
    #[track_caller]
    fn refused(&self, node: &str, flags: &[&str], message: &str) {
        let (data, ip) = (self.cluster.data(node), self.cluster.ip(node).to_string());
        let own = ["--data", data.to_str().unwrap(), "--bind", &ip];
        let ended = self.cluster.refused(&[&own[..], flags].concat()).saying(message);
        assert_ne!(ended.code, 0, "{ended}");
    }

    /// The base backup of the database `shop`.
    fn base(&self) -> PathBuf {
        let mut bases = self.objects("stores/shop.*/base-");
        assert_eq!(bases.len(), 1, "{bases:?}");
        bases.remove(0)
    }

    /// The objects whose path in the target starts with a pattern.
    fn objects(&self, prefix: &str) -> Vec<PathBuf> {
        let pattern = format!("{}/{prefix}*.age", self.target);
        let found = run(Command::new("find").args([self.target.as_str(), "-path", &pattern]), SOON);
        assert!(!found.stdout.is_empty(), "{found}");
        found.stdout.lines().map(PathBuf::from).collect()
    }
}

fn utc_now() -> String {
    run(Command::new("date").args(["-u", "+%FT%T.%3NZ"]), SOON).stdout.trim().to_owned()
}

/// Flips a bit; a second call repairs the file.
fn tamper(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

// test: slice
#[test]
fn an_app_is_restored_as_a_copy_in_place_and_after_its_removal() {
    let site = Site::start();
    let before = utc_now();
    site.sql("n1", "shop", "INSERT INTO t VALUES (2)");
    site.cluster.ctl(&["env", "set", "shop", "SECRET=new"]).expect(0);
    site.deploy("two");
    site.flush();

    site.restore(&["shop"]).expect(5).saying("--accept-data-loss");
    site.restore(&["nothing"]).expect(5).saying("no app or database nothing");
    site.restore(&["shop", "--as", "x", "--at", "2001-01-01T00:00:00Z"]).expect(5);
    let soon = format!("{:.3}", jiff::Timestamp::now() + jiff::SignedDuration::from_secs(55));
    site.restore(&["shop", "--as", "x", "--at", &soon]).expect(5).saying("its newest point");
    site.restore(&["shop", "--as", "copy", "--dry-run"]).expect(3).saying("restore the database");
    site.restore(&["shop", "--as", "copy", "--at", &before]).expect(0).saying("as of 20");
    site.expect_page("n1", "copy.localhost", "one new");
    site.expect_page("n1", "shop.test", "two new");
    assert_eq!([site.sum("n1", "copy"), site.sum("n1", "shop")], ["1", "3"]);
    site.cluster.ctl(&["status"]).saying("ctl backup resume copy");

    let (base, instances) = (site.base(), site.cluster.healthy("shop"));
    let in_place = ["shop", "--at", &before, "--accept-data-loss"];
    let session = || site.cluster.ctl(&["cache", "get", "shop", "session"]);
    site.cluster.ctl(&["cache", "set", "shop", "session", "2"]).expect(0);
    tamper(&base);
    assert_ne!(site.restore(&in_place).saying("tampered").code, 0);
    assert_eq!(
        (site.sum("n1", "shop"), site.cluster.healthy("shop")[0].id),
        ("3".into(), instances[0].id)
    );
    session().expect(0);
    tamper(&base);
    site.restore(&in_place).expect(0).saying("values of SECRET were not restored");
    site.expect_page("n1", "shop.test", "one new");
    assert_eq!(site.sum("n1", "shop"), "1");
    session().saying("there is no key");
    assert!(!site.cluster.ctl(&["status"]).says("resume shop"));

    site.cluster.ctl(&["env", "rm", "shop", "SECRET"]).expect(0);
    site.restore(&in_place).expect(5).saying("only the backup of shop has SECRET");
    site.restore(&[&in_place[..], &["--variables", "backup"]].concat()).expect(0);
    site.expect_page("n1", "shop.test", "one old");

    site.sql("n1", "shop", "INSERT INTO t VALUES (4)");
    site.cluster.ctl(&["app", "rm", "shop", "--with-data"]).expect(0);
    site.flush();
    site.restore(&["shop"]).expect(0);
    site.expect_page("n1", "shop.test", "one old");
    assert_eq!(site.sum("n1", "shop"), "5");
}

// test: slice
#[test]
fn a_restored_cluster_revives_no_token_or_secret() {
    let mut site = Site::start();
    let ctl = |line: &str| site.cluster.ctl(&Vec::from_iter(line.split(' '))).expect(0);
    ctl("operator create stays --role admin");
    ctl("operator create leaves --role admin");
    ctl("env set shop TOKEN=revoked");
    site.flush();
    let before = utc_now();
    ctl("operator rm leaves");
    ctl("env set shop SECRET=new");
    ctl("env rm shop TOKEN");
    site.flush();
    site.cluster.kill("n1");

    let flags = ["--restore", &site.target, "--key", &site.key, "--at", &before];
    site.refused("n2", &flags, "only the backup of shop has TOKEN");
    site.recover_with(&["--at", &before, "--variables", "current"]);
    let result = restore_result(&site.cluster, "n2", 1);
    assert!(result.contains("the restore is complete"), "{result}");
    site.expect_page("n2", "shop.test", "one new");
    assert!(!site.cluster.ctl_of("n2", &["env", "ls", "shop"]).saying("SECRET").says("TOKEN"));
    assert!(!site.cluster.ctl_of("n2", &["operator", "ls"]).saying("stays").says("leaves"));
}

// test: slice
#[test]
fn a_copy_or_a_preview_shares_an_outside_store_only_on_request() {
    const LEDGER: &str = "LEDGER=postgres://ledger.invalid/production";
    let site = Site::start();
    let preview = |name: &str, flags: &[&str]| {
        site.deploy_with(&[&["--as", name, "--domain", &format!("{name}.test")], flags].concat())
    };
    // `[db]` overrides the first value.
    let packed = "DATABASE_URL=postgres://db.invalid/x\nBROKER=amqp://broker.invalid";
    file(&site.cluster, "shop/.env", packed);
    site.cluster.ctl(&["env", "set", "shop", LEDGER]).expect(0);
    site.deploy("two");
    preview("pr", &[]).expect(5).saying("the same BROKER\n");
    let production = file(&site.cluster, "production", &format!("BROKER=\n{LEDGER}"));
    preview("pr", &["--env-file", &production]).expect(5).saying("the same LEDGER\n");
    let own = file(&site.cluster, "own", "BROKER=amqp://other.invalid");
    preview("pr", &["--env-file", &own]).expect(0);
    preview("staging", &["--share-stores"]).expect(0);
    file(&site.cluster, "shop/changed", "");
    preview("staging", &[]).expect(0);

    site.restore(&["shop", "--as", "copy"]).expect(0).saying("change BROKER, LEDGER with");
    assert!(site.cluster.app("copy").web.instances.is_empty());
    assert_eq!(site.sum("n1", "copy"), "1");
    site.cluster.ctl(&["env", "set", "copy", "BROKER=", "LEDGER=", "SECRET=own"]).expect(0);
    site.cluster.ctl(&["backup", "resume"]).expect(0);
    site.cluster.ctl(&["status"]).saying("left copy stopped");
    site.cluster.ctl(&["backup", "resume", "copy"]).expect(0);
    site.expect_page("n1", "copy.localhost", "two own");
    site.restore(&["shop", "--as", "twin", "--share-stores"]).expect(0);
    site.expect_page("n1", "twin.localhost", "two old");
}

// test: ci
#[test]
fn data_is_not_deleted_unasked_while_its_backup_fails() {
    let site = Site::start();
    site.deploy_with(&["--as", "pr", "--domain", "pr.test", "--expires", "1d"]).expect(0);
    fs::rename(&site.target, format!("{}.away", site.target)).unwrap();
    fs::write(&site.target, "not a directory").unwrap();
    site.sql("n1", "shop", "INSERT INTO t VALUES (2)");
    let removal = ["app", "rm", "shop", "--with-data"];
    site.cluster.ctl(&removal).expect(5).saying("--without-backup");
    site.expect_page("n1", "shop.test", "one old");
    assert_eq!(site.sum("n1", "shop"), "3");
    site.cluster.ctl(&["app", "rm", "pr", "--with-data"]).expect(0);
    site.cluster.ctl(&[&removal[..], &["--without-backup"]].concat()).expect(0);
    assert!(site.cluster.status().db.is_empty());
}

// test: slice
#[test]
fn bad_input_leaves_the_data_directory_alone() {
    let mut site = Site::start();
    let (other, other_key) = (format!("{}2", site.target), format!("{}2", site.key));
    site.cluster.ctl(&["backup", "setup", &other, "--key-out", &other_key]).expect(0);
    let again = ["backup", "setup", &site.target, "--key", &site.key];
    site.cluster.ctl(&again).expect(5).saying("--keep");
    site.cluster.kill("n1");
    let good = ["--restore", &site.target, "--key", &site.key];
    let seed = site.cluster.mesh("n1");
    site.refused("n2", &["--restore", &site.target, "--key", &other_key], "key does not match");
    site.refused("n2", &["--restore", &format!("{other}3"), "--key", &site.key], "no Rung backups");
    site.refused(
        "n2",
        &[&good[..], &["--at", "2001-01-01T00:00:00Z"][..]].concat(),
        "there is no backup of 2001",
    );
    site.refused("n2", &[&good[..], &["--at", "noon"][..]].concat(), "expected latest");
    site.refused("n2", &[&good[..], &["--join", &seed][..]].concat(), "--join");
    site.refused("n1", &good, "holds another cluster");
    site.objects("catalog/").iter().for_each(|catalog| tamper(catalog));
    site.refused("n2", &good, "damaged");
    assert!(
        !site.cluster.data("n2").exists() && !site.cluster.data("n1").join("restore.json").exists()
    );
}

// test: slice
#[test]
fn the_same_command_resumes_a_restore_and_never_repeats_it() {
    let mut site = Site::start();
    site.cluster.create_database("notes", 0);
    site.sql("n1", "notes", "CREATE TABLE t (n integer); INSERT INTO t VALUES (7)");
    site.flush();
    site.cluster.kill("n1");
    let base = site.base();
    tamper(&base);

    site.recover();
    let journal = site.cluster.data("n2").join("restore.json");
    rung_tests::wait::watch("the restore begins", SOON, || journal.exists().then_some(()));
    site.cluster.kill("n2");
    site.refused("n2", &[], "has not finished");

    // A damaged store fails its app alone, and leaves nothing that could start on empty data.
    site.recover();
    let result = restore_result(&site.cluster, "n2", 1);
    assert!(result.contains("shop could not be restored"), "{result}");
    assert_eq!(site.sum("n2", "notes"), "7");
    let status = site.cluster.status_of("n2").unwrap();
    assert_eq!((status.apps.len(), status.db.len()), (0, 1));

    site.sql("n2", "notes", "INSERT INTO t VALUES (1)");
    site.cluster.kill("n2");
    tamper(&base);
    site.recover();
    let result = restore_result(&site.cluster, "n2", 2);
    assert!(result.contains("the restore is complete"), "{result}");
    assert_eq!([site.sum("n2", "shop"), site.sum("n2", "notes")], ["1", "8"]);

    site.sql("n2", "shop", "INSERT INTO t VALUES (2)");
    site.cluster.kill("n2");
    fs::remove_dir_all(&site.target).unwrap();
    site.recover();
    site.expect_page("n2", "shop.test", "one old");
    assert_eq!(site.sum("n2", "shop"), "3");
}

// test: slice
#[test]
fn a_shorter_retention_waits_for_a_day_unless_it_is_confirmed() {
    let Site { cluster, target, key } = Site::start();
    let minutes = || {
        let status = cluster.ctl(&["backup", "status", "-o", "json"]).json();
        [&status["keep_ms"], &status["pending_keep"]["keep_ms"]]
            .map(|ms| Some(ms.as_u64()? / 60_000))
    };
    let week = Some(7 * 24 * 60);
    cluster.ctl(&["backup", "keep", "1m"]).expect(0).saying("between 1 minute and 7 days old");
    assert_eq!(minutes(), [week, Some(1)]);
    cluster.ctl(&["doctor"]).saying("will be deleted in 23 h");
    cluster.ctl(&["backup", "keep", "7d"]).expect(0);
    assert_eq!(minutes(), [week, None]);
    cluster.ctl(&["backup", "setup", &target, "--key", &key, "--keep", "2m"]).expect(0);
    assert_eq!(minutes(), [week, Some(2)]);
    cluster.ctl(&["backup", "keep", "3m", "--accept-data-loss"]).expect(0);
    assert_eq!(minutes(), [Some(3), None]);
}

// test: slice
#[test]
fn databases_are_backed_up_restored_and_removed_through_a_node_without_a_replica() {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.make_token(1);
    let mut flags = cluster.join_arguments(2);
    flags.extend(["--roles".to_owned(), "web".to_owned()]);
    cluster.spawn("n2", &flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.wait_joined("n2");
    let site = Site { cluster, target: String::new(), key: String::new() };
    let ctl = |arguments: &[&str]| site.cluster.ctl_of("n2", arguments);
    for (engine, name) in [("embedded", "small"), ("postgres", "large")] {
        site.cluster.create_database_on(engine, name, 0);
        site.sql("n2", name, "CREATE TABLE t (n integer); INSERT INTO t VALUES (1)");
        let path = ctl(&["db", "backup", name]).expect(0).stdout.trim().to_owned();
        assert!(Path::new(&path).starts_with(site.cluster.data("n2")), "{path}");
        ctl(&["db", "backup", name, "--to", &path]).expect(5).saying("already exists");
        site.sql("n2", name, "INSERT INTO t VALUES (2)");
        let garbage = file(&site.cluster, "garbage", "no backup");
        assert_ne!(ctl(&["db", "restore", name, &garbage, "--replace"]).code, 0);
        assert_eq!(site.sum("n2", name), "3");
        ctl(&["db", "restore", name, &path, "--replace"]).expect(0);
        assert_eq!(site.sum("n2", name), "1");
        ctl(&["db", "rm", name]).expect(0);
        let new = format!("new{name}");
        ctl(&["db", "restore", &new, &path, "--replace"]).expect(0);
        assert_eq!(site.sum("n2", &new), "1");
    }
}
