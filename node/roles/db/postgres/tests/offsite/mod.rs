//! Off-site backups into a directory, and restores from them.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rung_api::BackupSecrets;
use rung_postgres::{
    Home, Lease, OffsiteError, UploadOptions, UploadStatus, download, installed, restorable_ranges,
    upload,
};
use rung_proto::ClusterId;
use rung_repository::{RecoveryKey, Repository, parse_target};
use rung_runtime::Task;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lab::Lab;
use crate::{HOUR_MS, at_work};

const DATABASE: &str = "my-app";

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + 1
}

/// Runs SQL on a node's server and returns its output.
fn psql(lab: &Lab, node: u64, (user, database): (&str, &str), sql: &str) -> String {
    let mut command = Command::new(installed().pop().unwrap().program("psql"));
    command.args(["-XAtq", "-U", user, "-d", database, "-c", sql, "-h"]);
    let output = command.arg(lab.home(node).socket().parent().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

struct Target {
    dir: tempfile::TempDir,
    folder: Repository,
}

impl Target {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let target = parse_target(dir.path().to_str().unwrap(), None, None).unwrap();
        let secrets = BackupSecrets {
            key: RecoveryKey::generate().expose(),
            access_key_id: String::new(),
            secret_access_key: String::new(),
            session_token: None,
        };
        let cluster = ClusterId::random();
        let repository = Repository::claim(&target, &secrets, cluster, "lab").await.unwrap();
        Self { dir, folder: repository.folder("db") }
    }

    async fn names(&self, suffix: &str) -> Vec<String> {
        let names = self.folder.list("").await.unwrap().into_iter().map(|entry| entry.name);
        names.filter(|name| name.ends_with(suffix)).collect()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Restores into the database `copy` on a primary, and returns the restored point.
    async fn restore(&self, lab: &Lab, node: u64, at: Option<u64>) -> Result<u64, OffsiteError> {
        let scratch = Home::new(lab.home(node).path().with_file_name("scratch"));
        scratch.remove().unwrap();
        let backup = download(&self.folder, at, &scratch).await?;
        let (point_ms, files) = (backup.point_ms, [(), ()].map(|()| tempfile::tempfile().unwrap()));
        let replayed = backup.replay().await?;
        assert_eq!(
            Box::pin(replayed.load_into(&lab.home(node), "copy", files, "")).await?,
            [""; 0]
        );
        Ok(point_ms)
    }
}

struct Uploader {
    status: watch::Receiver<UploadStatus>,
    flushes: watch::Sender<u64>,
    _task: Task<()>,
}

impl Uploader {
    fn start(lab: &Lab, node: u64, target: &Target, keep_ms: u64) -> Self {
        let lease = Arc::new(Lease::default());
        lease.extend(Instant::now() + Duration::from_millis(HOUR_MS));
        let options = UploadOptions {
            upload_now: Arc::default(),
            home: lab.home(node),
            database: DATABASE.to_owned(),
            generation: 1,
            lease,
            folder: target.folder.clone(),
            keep_ms,
            cuts: None,
            interval: Duration::from_millis(200),
            repairs: watch::channel(()).1,
        };
        let ((sender, status), flushes) =
            (watch::channel(Default::default()), watch::Sender::new(0));
        let task = rung_runtime::spawn(upload(options, flushes.subscribe(), sender));
        Self { status, flushes, _task: task }
    }

    async fn until(&mut self, test: impl Fn(&UploadStatus) -> bool) -> UploadStatus {
        let reached = timeout(Duration::from_secs(90), self.status.wait_for(test)).await.is_ok();
        let status = self.status.borrow().clone();
        assert!(reached, "{status:?}");
        status
    }

    /// Returns a time at which the target has everything.
    async fn catch_up(&mut self) -> u64 {
        let now = now_ms();
        self.until(|status| status.complete_ms > Some(now)).await;
        now
    }
}

fn create_copy(lab: &Lab, node: u64) {
    for sql in ["CREATE ROLE copy LOGIN", "CREATE DATABASE copy OWNER copy"] {
        psql(lab, node, ("rung_node", "postgres"), sql);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_continues_across_a_failover_with_only_what_a_quorum_has() {
    let ((lab, load), target) = (at_work(2, 20).await, Target::new().await);
    lab.until_all_count().await;
    let schema = "CREATE EXTENSION citext; CREATE TABLE marks (name citext);
        CREATE POLICY own ON marks TO \"my-app\" USING (true);
        ALTER DATABASE \"my-app\" SET search_path = public, \"it's $$\";
        ALTER ROLE \"my-app\" SET work_mem = '7MB'";
    psql(&lab, 1, (DATABASE, DATABASE), schema);
    let mut old = Uploader::start(&lab, 1, &target, HOUR_MS);
    old.catch_up().await;
    lab.ask("INSERT INTO marks VALUES ('Before')").await.unwrap();
    let before = now_ms();
    lab.ask("INSERT INTO marks VALUES ('After')").await.unwrap();
    old.catch_up().await;

    // The old primary's uploader keeps running, with a lease that wrongly still holds.
    lab.cut(1);
    lab.until_other(1).await;
    let (primary, deposed) = (lab.primary().await, now_ms());
    let mut new = Uploader::start(&lab, primary, &target, HOUR_MS);
    load.go_on_for(20).await;
    let told = load.stop().await;
    let status = old.until(|status| status.problem.is_some()).await;
    assert!(status.complete_ms < Some(deposed), "{status:?}");
    let quiet = new.catch_up().await;
    new.flushes.send_replace(1);
    new.catch_up().await;
    drop((old, new));
    assert_eq!(target.names(".tar.zst").await.len(), 1);
    assert_eq!(restorable_ranges(&target.folder).await.unwrap().len(), 1);

    create_copy(&lab, primary);
    let copy = |sql| psql(&lab, primary, ("copy", "copy"), sql);
    assert_eq!(target.restore(&lab, primary, Some(before)).await.unwrap(), before);
    assert_eq!(copy("SELECT name, name = 'BEFORE' FROM marks"), "Before|t");
    assert_eq!(copy("SHOW search_path"), "public, \"it's $$\"");
    assert_eq!(copy("SELECT current_setting('work_mem'), roles FROM pg_policies"), "7MB|{copy}");
    for at in [Some(quiet), None] {
        target.restore(&lab, primary, at).await.unwrap();
        let rows = copy("SELECT client, n FROM t");
        let rows: std::collections::BTreeSet<&str> = rows.lines().collect();
        let has = |(client, n): &(i32, i32)| rows.contains(format!("{client}|{n}").as_str());
        assert!(told.done.iter().all(has), "an acknowledged row is missing at {at:?}");
        let live = psql(&lab, primary, (DATABASE, DATABASE), "SELECT count(*) FROM t");
        assert_eq!(rows.len().to_string(), live);
    }

    // A copy of the newest marker under a later time is not a restore point.
    let chunks = target.names(".zst").await;
    let newest = chunks.last().unwrap();
    let forged = format!("{}-{}.zst", newest.rsplit_once('-').unwrap().0, quiet + HOUR_MS);
    let file = |name: &str| target.path(&format!("db/{name}.age"));
    fs::copy(file(newest), file(&forged)).unwrap();
    let error = target.restore(&lab, primary, None).await.unwrap_err();
    assert!(error.to_string().contains("tampered"), "{error}");
    fs::remove_file(file(&forged)).unwrap();
    target.folder.delete(chunks.iter().find(|name| name.contains("/wal/")).unwrap()).await.unwrap();
    let error = target.restore(&lab, primary, None).await.unwrap_err();
    assert!(matches!(error, OffsiteError::Missing(_)), "{error}");
    assert_eq!(copy("SELECT count(*) FROM marks"), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_survives_an_outage_of_its_target_and_restarts_when_its_wal_is_gone() {
    let (lab, target) = (Lab::found().await, Target::new().await);
    lab.ask("CREATE TABLE t (n int)").await.unwrap();
    let mut uploader = Uploader::start(&lab, 1, &target, 0);
    uploader.catch_up().await;

    // A file in the place of the folder makes every upload fail. They swap atomically, because a
    // missing folder would mean that the backup was deleted.
    let (folder, file) = (target.path("db"), target.path("away"));
    let swap = || renameat_with(CWD, &folder, CWD, &file, RenameFlags::EXCHANGE).unwrap();
    fs::write(&file, "").unwrap();
    swap();
    lab.ask("INSERT INTO t VALUES (1)").await.unwrap();
    let written = now_ms();
    let status = uploader.until(|it| it.problem.is_some() && it.pending_bytes > 0).await;
    assert!(status.complete_ms < Some(written), "{status:?}");
    swap();
    uploader.catch_up().await;
    drop(uploader);
    let first = target.names(".tar.zst").await;
    assert_eq!(first.len(), 1);

    let superuser = |sql| psql(&lab, 1, ("rung_node", "postgres"), sql);
    superuser("ALTER SYSTEM SET wal_keep_size = 0");
    superuser("SELECT pg_reload_conf()");
    let oldest = "SELECT min(name) FROM pg_ls_waldir()";
    let needed = superuser("SELECT pg_walfile_name(pg_current_wal_lsn())");
    while superuser(oldest) <= needed {
        lab.ask("UPDATE t SET n = 2").await.unwrap();
        superuser("SELECT pg_switch_wal(); CHECKPOINT");
    }
    let mut uploader = Uploader::start(&lab, 1, &target, 0);
    uploader.catch_up().await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while target.names(".tar.zst").await.contains(&first[0]) {
        assert!(Instant::now() < deadline, "the expired chain stays");
        uploader.catch_up().await;
    }
    drop(uploader);

    let scratch = Home::new(lab.home(1).path().with_file_name("verify"));
    let backup = download(&target.folder, None, &scratch).await.unwrap();
    backup.replay().await.unwrap().finish().await.unwrap();
    create_copy(&lab, 1);
    target.restore(&lab, 1, None).await.unwrap();
    assert_eq!(psql(&lab, 1, ("copy", "copy"), "TABLE t"), "2");
    let error = target.restore(&lab, 1, Some(written)).await.unwrap_err();
    assert!(error.to_string().contains("it covers 2"), "{error}");

    let manifest = r#"{"database": "my-app", "major": 99, "bytes": 1}"#;
    target.folder.put(&target.names(".json").await[0], manifest.into()).await.unwrap();
    let error = target.restore(&lab, 1, None).await.unwrap_err();
    assert!(error.to_string().contains("needs PostgreSQL 99"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_damaged_wal_starts_a_new_chain() {
    let (lab, target) = (Lab::found().await, Target::new().await);
    let superuser = |sql: &str| psql(&lab, 1, ("rung_node", "postgres"), sql);
    lab.ask("CREATE TABLE t (v text)").await.unwrap();
    // Records of every size, which cross pages, segments and uploaders.
    for sizes in ["generate_series(0, 3000)", "abs(20000000)", "abs(1)"] {
        let mut uploader = Uploader::start(&lab, 1, &target, HOUR_MS);
        uploader.catch_up().await;
        superuser("SELECT pg_switch_wal()");
        superuser(&format!(
            "SELECT count(pg_logical_emit_message(true, '', repeat('x', n))) FROM {sizes} n"
        ));
        uploader.catch_up().await;
    }
    assert_eq!(fs::read_dir(target.path("db")).unwrap().count(), 1);

    // The server rewrites its last page, so the value must be on an earlier one.
    lab.ask("INSERT INTO t VALUES ('acknowledged')").await.unwrap();
    superuser("SELECT pg_logical_emit_message(true, '', repeat('x', 20000))");
    let name = superuser("SELECT pg_walfile_name(pg_current_wal_lsn())");
    let path = lab.home(1).data().join("pg_wal").join(name);
    let at = fs::read(&path).unwrap().windows(12).position(|it| it == b"acknowledged").unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"A", at as u64).unwrap();
    Uploader::start(&lab, 1, &target, HOUR_MS).catch_up().await;
    assert_eq!(fs::read_dir(target.path("db")).unwrap().count(), 2);
    create_copy(&lab, 1);
    target.restore(&lab, 1, None).await.unwrap();
    assert_eq!(psql(&lab, 1, ("copy", "copy"), "TABLE t"), "acknowledged");
}
