//! Server settings, restores of foreign dumps, and point-in-time recovery.

use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rung_api::soft::Restart;
use rung_postgres::{
    ArchiveOptions, Archived, Home, Lease, Problem, ServerSettings, archive, installed,
    replay_archive, restore,
};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::HOUR_MS;
use crate::lab::Lab;

const DATABASE: &str = "my-app";
const MAX_CONNECTIONS: &str = "SELECT current_setting('max_connections')::int, 0";

/// Runs a client program as the superuser on the first node's server.
fn as_superuser(lab: &Lab, program: &str, arguments: &[&str]) -> Vec<u8> {
    let mut command = Command::new(installed().pop().unwrap().program(program));
    command.args(["-U", "rung_node", "-h"]).arg(lab.home(1).socket().parent().unwrap());
    let output = command.args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn execute(lab: &Lab, database: &str, sql: &str) {
    as_superuser(lab, "psql", &["-X", "-d", database, "-c", sql]);
}

/// Dumps a database whose roles are then dropped, and restores it into the app's.
async fn restore_foreign(lab: &Lab, schema: &str) -> Result<Vec<String>, Problem> {
    execute(lab, "postgres", "CREATE ROLE admin; CREATE ROLE reader");
    execute(
        lab,
        "postgres",
        "CREATE DATABASE hosted TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'",
    );
    execute(lab, "hosted", schema);
    let dump = tempfile::NamedTempFile::new().unwrap();
    let mut bytes = as_superuser(lab, "pg_dump", &["-Fc", "hosted"]);
    // A recent `pg_dump` would omit the option under its real name.
    while let Some(at) = memchr::memmem::find(&bytes, b"xx_attver") {
        bytes[at..at + 2].copy_from_slice(b"pg");
    }
    std::fs::write(&dump, bytes).unwrap();
    execute(lab, "postgres", "DROP DATABASE hosted");
    execute(lab, "postgres", "DROP ROLE admin, reader");
    let script = tempfile::tempfile().unwrap();
    let roles = rung_postgres::DumpRoles::Existing;
    let loaded =
        restore(&lab.home(1), DATABASE, File::open(&dump).unwrap(), &script, roles).await?;
    Ok([loaded.skipped, loaded.warnings].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_dump_is_restored_with_all_its_data_or_not_at_all() {
    let lab = Lab::found().await;
    let hosted = "CREATE SCHEMA vendor AUTHORIZATION admin;
        CREATE EXTENSION citext SCHEMA vendor; CREATE EXTENSION pg_buffercache SCHEMA vendor;
        CREATE FUNCTION vendor.audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE EVENT TRIGGER audit ON sql_drop EXECUTE FUNCTION vendor.audit();
        CREATE TABLE t AS SELECT n, 'Ada'::vendor.citext AS name FROM generate_series(1, 99) n;
        ALTER TABLE t OWNER TO admin; ALTER SCHEMA public OWNER TO admin;
        GRANT SELECT ON t TO reader; GRANT INSERT ON t TO PUBLIC;
        ALTER DEFAULT PRIVILEGES FOR ROLE admin GRANT SELECT ON TABLES TO reader;
        ALTER DATABASE hosted SET work_mem = 77;
        CREATE FUNCTION picky(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql
            AS 'BEGIN RETURN n / (current_query() !~ ''ANALY[Z]E'')::int; END';
        CREATE TABLE odd AS SELECT 1 AS n; CREATE INDEX ON odd (picky(n));
        SELECT lo_from_bytea(7, 'large')";
    let skipped = restore_foreign(&lab, hosted).await.unwrap().join("\n");
    for expected in ["--locale de", "event trigger audit", "\"pg_buffercache\"", "role \"reader\""]
    {
        assert!(skipped.contains(expected), "{skipped}");
    }
    assert!(skipped.contains("planner statistics of odd: division by zero"), "{skipped}");
    let content = "SELECT count(*)::int, length(lo_get(7)) FROM t \
        WHERE name OPERATOR(vendor.=) 'ADA' AND has_table_privilege('public', 't', 'INSERT')";
    assert_eq!(lab.ask(content).await, Ok(vec![(99, 5)]));
    let readiness = "SELECT setting::int, (SELECT count(*)::int FROM pg_stats WHERE tablename = 't') \
        FROM pg_settings WHERE name = 'work_mem'";
    assert_eq!(lab.ask(readiness).await, Ok(vec![(77, 2)]));

    let needs_extension = "CREATE EXTENSION pg_buffercache; CREATE VIEW v AS TABLE pg_buffercache";
    // A policy is restored after large objects, which `pg_restore` would commit.
    let fails_late = "CREATE TABLE u (); SELECT lo_create(8); CREATE POLICY p ON u TO reader";
    for (schema, cause) in [(needs_extension, "an extension: "), (fails_late, "reader")] {
        let problem = restore_foreign(&lab, schema).await.unwrap_err();
        assert!(problem.to_string().contains(cause), "{problem}");
        assert_eq!(lab.ask(content).await, Ok(vec![(99, 5)]));
    }
    internal_column_options_are_dropped(&lab).await;
    wider_rights_are_reported(&lab).await;
}

async fn wider_rights_are_reported(lab: &Lab) {
    let schema =
        "CREATE TABLE t AS SELECT generate_series(1, 9) AS n; ALTER TABLE t OWNER TO admin;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY p ON t USING (n < 3); COMMENT ON POLICY p ON t IS 'few';
        GRANT SELECT ON t TO \"my-app\"; CREATE VIEW v AS TABLE t;
        CREATE MATERIALIZED VIEW m AS TABLE v; CREATE MATERIALIZED VIEW constant AS SELECT 1";
    let notes = restore_foreign(lab, schema).await.unwrap().join("\n");
    assert!(notes.contains("the roles my-app"), "{notes}");
    let counts = "SELECT count(*)::int, (SELECT count(*)::int FROM m) FROM t";
    assert_eq!(lab.ask(counts).await, Ok(vec![(2, 2)]));
}

async fn internal_column_options_are_dropped(lab: &Lab) {
    let text = "ALTER TABLE ONLY t ALTER COLUMN a SET (pg_attver=1);";
    let schema = format!(
        "CREATE TABLE t (\"two\nlines\" text PRIMARY KEY); INSERT INTO t VALUES ('{text}');
        COMMENT ON TABLE t IS '\n{text}\n';
        CREATE MATERIALIZED VIEW m (a) AS TABLE t;
        UPDATE pg_attribute SET attoptions = '{{xx_attver=7}}'
            WHERE attrelid = 't'::regclass AND attnum = 1;
        UPDATE pg_attribute SET attoptions = '{{xx_attver=7,n_distinct=5}}'
            WHERE attrelid = 'm'::regclass AND attnum = 1"
    );
    restore_foreign(lab, &schema).await.unwrap();
    let intact = format!(
        "SELECT count(*)::int, 0 FROM m, pg_attribute WHERE 'n_distinct=5' = ANY (attoptions)
            AND a = '{text}' AND obj_description('t'::regclass) = '\n{text}\n'"
    );
    assert_eq!(lab.ask(&intact).await, Ok(vec![(1, 0)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_after_the_last_commit_is_restored_only_if_the_archive_is_complete_up_to_it() {
    let lab = Lab::found().await;
    lab.ask("CREATE TABLE t (n int)").await.unwrap();
    let (home, status) = (lab.home(1), watch::Sender::new(Archived::default()));
    let (dir, lease) = (home.path().to_owned(), Arc::new(Lease::default()));
    lease.extend(Instant::now() + Duration::from_millis(HOUR_MS));
    let options = ArchiveOptions { dir: dir.clone(), keep_ms: HOUR_MS, base_ms: HOUR_MS, lease };
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64 + 1;
    let write = async {
        let mut archived = status.subscribe();
        archived.wait_for(|it| it.complete_ms > 0).await.unwrap();
        lab.ask("INSERT INTO t VALUES (1)").await.unwrap();
        let quiet = now();
        archived.wait_for(|it| it.complete_ms > quiet).await.unwrap();
        quiet
    };
    let quiet = tokio::select! {
        ended = archive(&home, &options, &status) => panic!("{ended:?}"),
        quiet = timeout(Duration::from_secs(120), write) => quiet.expect("it is archived"),
    };
    let scratch = Home::new(dir.with_file_name("moment"));
    let restore_at = async |at_ms| {
        let files = [(), ()].map(|()| tempfile::tempfile().unwrap());
        scratch.remove().unwrap();
        let replayed = replay_archive(&home, &scratch, DATABASE, (&dir, Some(at_ms))).await?;
        replayed.load_into(&home, DATABASE, files, "").await
    };
    restore_at(quiet + HOUR_MS).await.expect_err("the archive ended before");
    lab.ask("DELETE FROM t").await.unwrap();
    assert_eq!(restore_at(quiet).await, Ok(Vec::new()));
    assert_eq!(lab.ask("SELECT n, 0 FROM t").await, Ok(vec![(1, 0)]));

    let segments = dir.read_dir().unwrap().map(|it| it.unwrap().path().join("wal"));
    let segments = segments.filter_map(|wal| wal.read_dir().ok()).flatten();
    let last = segments.map(|it| it.unwrap().path()).max().unwrap();
    std::fs::remove_file(last).unwrap();
    let problem = restore_at(quiet).await.unwrap_err();
    assert!(problem.to_string().contains("missing or damaged"), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_backup_is_not_published_while_a_failover_could_discard_its_wal() {
    let mut lab = Lab::found().await;
    lab.join(2).await;
    lab.cut(2);
    let (home, status) = (lab.home(1), watch::Sender::new(Archived::default()));
    let (dir, lease) = (home.path().to_owned(), Arc::default());
    let options = ArchiveOptions { dir, keep_ms: HOUR_MS, base_ms: HOUR_MS, lease };
    let waits_for_quorum = async {
        // Longer than the timeout of other statements, which would discard the finished base.
        let waiting = "SELECT 1, 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
                       AND query LIKE '%''base''%' AND now() - query_start > '11 s'";
        let mut polls = tokio::time::interval(Duration::from_millis(100));
        while lab.ask_server(1, waiting).await.is_empty() {
            polls.tick().await;
        }
        assert_eq!(status.borrow().base_ms, None);
        lab.mend(2);
        status.subscribe().wait_for(|it| it.base_ms.is_some()).await.unwrap();
    };
    tokio::select! {
        ended = archive(&home, &options, &status) => panic!("{ended:?}"),
        waits = timeout(Duration::from_secs(120), waits_for_quorum) => waits.expect("it waits"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_never_runs_below_its_primarys_limits_and_bad_settings_are_rejected() {
    let mut lab = Lab::found().await;
    lab.join(2).await;
    let configure = |number, revision, value: &str| {
        let restart = [("max_connections".to_owned(), value.to_owned())].into();
        let settings =
            ServerSettings { revision, restart, may_restart: true, ..Default::default() };
        lab.settings(number).send_replace(settings);
    };
    let until = async |number, revision, restart, is_rejected| {
        let expected = Some((revision, restart, is_rejected));
        lab.until_report(number, |report| {
            report.settings.as_ref().map(|it| (it.revision, it.restart, it.error.is_some()))
                == expected
        })
        .await;
    };
    // The wrong order, as after a failover during a rollout.
    configure(1, 1, "300");
    until(1, 1, Restart::NotNeeded, false).await;
    until(2, 0, Restart::AfterPrimary, false).await;
    assert_eq!(lab.ask_server(2, MAX_CONNECTIONS).await, [(300, 0)]);

    configure(2, 2, "50");
    until(2, 2, Restart::AfterPrimary, false).await;
    configure(1, 2, "50");
    until(2, 2, Restart::NotNeeded, false).await;
    assert_eq!(lab.ask_server(2, MAX_CONNECTIONS).await, [(50, 0)]);

    configure(1, 3, "1");
    until(1, 3, Restart::Ready, true).await;
    assert_eq!(lab.ask(MAX_CONNECTIONS).await, Ok(vec![(50, 0)]));
}
