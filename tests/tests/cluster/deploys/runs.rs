//! Builds, release commands, cron jobs and `ctl run`, and deploys that are canceled.

mod checks;
mod console;
mod failover;

use std::fs;

use rung_api::{Operation, StepState};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, until};

const SERVE: &str = "exec /usr/bin/python3 -m http.server --bind $HOST $PORT";

/// Writes the app `name` with this `rung.toml` and returns its folder.
fn app(cluster: &mut Cluster, name: &str, manifest: &str) -> String {
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("rung.toml"), format!("name = {name:?}\n{manifest}")).unwrap();
    folder.to_str().unwrap().to_owned()
}

/// The app `shop` with a web command. `more` continues the section `[web]`.
fn shop(cluster: &mut Cluster, command: &str, more: &str) -> String {
    app(cluster, "shop", &format!("domain = 'shop.test'\n[web]\ncommand = {command:?}\n{more}"))
}

/// The output of a shell command in an app's current release.
#[track_caller]
fn shell(cluster: &Cluster, app: &str, script: &str) -> String {
    cluster.ctl(&["run", app, "--", "sh", "-c", script]).expect(0).stdout
}

/// Starts a deploy that stalls, and returns its ID once it has reached this step.
fn stalled_deploy(cluster: &Cluster, folder: &str, step: &str) -> String {
    let mut ctl = cluster.ctl_command("n1", &["deploy", folder]).spawn().unwrap();
    let is_there = |operation: &Operation| {
        operation.steps.iter().any(|it| it.name.contains(step) && it.state == StepState::Running)
    };
    let operation = until(step, SOON, || cluster.status().operations.into_iter().find(is_there));
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    operation.id.to_string()
}

#[track_caller]
fn state_of(cluster: &Cluster, id: &str) -> serde_json::Value {
    cluster.ctl(&["op", "show", id, "-o", "json"]).expect(0).json()["state"].clone()
}

/// Each process records its start in a table that only the release command creates.
const MIGRATING: &str = r#"
instances = 2

[worker.jobs]
command = "sh started.sh; exec sleep 999"

[release]
command = """sleep 2; psql "$DATABASE_URL" -c 'CREATE TABLE IF NOT EXISTS starts (who text)' \
             -c "INSERT INTO starts VALUES ('release')" && echo "migrated with $EARLY $KEY" """

[db]

[env]
URL = { from = "DATABASE_URL" }
DB_NAME = { from = "DATABASE_URL", part = "name" }
"#;
const STARTED: &str = r#"psql "$URL" -c "INSERT INTO starts VALUES ('process')" || echo TOO-EARLY"#;

// test: slice
#[test]
fn the_release_command_runs_once_with_the_new_variables_before_any_process() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = shop(&mut cluster, &format!("sh started.sh; {SERVE}"), MIGRATING);
    let env_file = format!("{folder}/production.vars");
    fs::write(format!("{folder}/started.sh"), STARTED).unwrap();
    fs::write(&env_file, "PORT=3000\nKEY=from-file\n").unwrap();
    cluster.ctl(&["env", "set", "shop", "EARLY=set-early"]).expect(0);
    let deployed = cluster.ctl(&["deploy", &folder, "--env-file", &env_file]).expect(0);
    deployed.saying("skipped PORT").saying("| migrated with set-early from-file\n");

    let query = "SELECT who, count(*) FROM starts GROUP BY who ORDER BY who";
    eventually("three processes and one release command have started", SOON, || {
        let counted = cluster.ctl(&["db", "shell", "shop", "--", "-XAtc", query]).expect(0);
        counted.stdout == "process|3\nrelease|1\n"
    });
    assert!(!cluster.ctl(&["logs", "shop", "-n", "1000"]).expect(0).says("TOO-EARLY"));
    assert_eq!(
        shell(&cluster, "shop", "echo $DB_NAME $KEY *"),
        "shop from-file rung.toml started.sh\n"
    );
}

// test: slice
#[test]
fn a_failed_build_or_release_command_keeps_the_old_release_and_its_variables() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let good = shop(&mut cluster, SERVE, "[build]\ncommand = 'echo built > result'");
    cluster.ctl(&["deploy", &good]).expect(0);
    cluster.ctl(&["env", "set", "shop", "KEY=old"]).expect(0);
    let pid = cluster.healthy("shop")[0].pid;
    let env_file = format!("{good}.env");
    fs::write(&env_file, "KEY=new\nADDED=new\n").unwrap();
    for section in ["[build]\nenv = ['KEY']", "[release]"] {
        let more = format!("{section}\ncommand = 'echo broken with $KEY; exit 7'");
        let bad = shop(&mut cluster, SERVE, &more);
        let failed = cluster.ctl(&["deploy", &bad, "--env-file", &env_file]).expect(1);
        failed.saying("| broken with new\n").saying("status 7");
        assert_eq!((cluster.app("shop").release, cluster.healthy("shop")[0].pid), (1, pid));
        assert_eq!(shell(&cluster, "shop", "echo $KEY $ADDED $(cat result)"), "old built\n");
    }
}

// test: slice
#[test]
fn a_stalled_deploy_is_canceled_or_superseded_but_not_during_its_release_command() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let first = shop(&mut cluster, SERVE, "");
    let second = shop(&mut cluster, SERVE, "[env]\nVERSION = 2");
    let stalls = shop(&mut cluster, "exec sleep 999", "start_timeout = '10m'");
    let migrates = shop(&mut cluster, SERVE, "[release]\ncommand = 'exec sleep 999'");
    cluster.ctl(&["deploy", &first]).expect(0);

    let id = stalled_deploy(&cluster, &stalls, "to be healthy");
    cluster.ctl(&["deploy", &second]).expect(0).saying(&format!("canceling operation {id}"));
    assert_eq!(state_of(&cluster, &id), "rolled-back");

    let id = stalled_deploy(&cluster, &stalls, "to be healthy");
    cluster.ctl(&["rollback", "shop"]).expect(0);
    assert_eq!(state_of(&cluster, &id), "rolled-back");

    let id = stalled_deploy(&cluster, &migrates, "run the release command");
    cluster.ctl(&["deploy", &first]).expect(5).saying(&format!("ctl op cancel {id}"));
    cluster.ctl(&["op", "cancel", &id]).expect(0);
    assert_eq!(state_of(&cluster, &id), "rolled-back");
    assert_eq!(shell(&cluster, "shop", "echo $VERSION"), "2\n");
    cluster.wait_healthy("shop", 1);
}

const ONLY_CRON: &str = r#"
[cron.report]
schedule = "0 0 29 2 *"
timezone = "Europe/Berlin"
command = 'echo "report of $RUNG_APP"; test -n "$FIXED"'
"#;

// test: slice
#[test]
fn an_app_may_have_only_a_cron_job_whose_failure_is_reported() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = app(&mut cluster, "jobs", ONLY_CRON);
    cluster.ctl(&["deploy", &folder]).expect(0);
    let job = || cluster.ctl(&["cron", "ls", "jobs", "-o", "json"]).expect(0).json()[0].clone();
    let before = job();
    assert!(before["last"].is_null() && before["next_ms"].is_u64(), "{before}");
    cluster.ctl(&["cron", "run", "jobs", "nothing"]).expect(5);

    cluster.ctl(&["cron", "run", "jobs", "report"]).expect(1).saying("| report of jobs\n");
    cluster.ctl(&["cron", "ls"]).expect(0).saying("Europe/Berlin").saying("exit 1");
    cluster.ctl(&["doctor"]).saying("report of jobs");

    cluster.ctl(&["env", "set", "jobs", "FIXED=yes"]).expect(0);
    cluster.ctl(&["cron", "run", "jobs", "report"]).expect(0);
    let after = job();
    assert_eq!(after["last"]["result"]["outcome"]["code"], 0, "{after}");
    assert_eq!(after["next_ms"], before["next_ms"]);
    assert!(!cluster.ctl(&["doctor"]).says("report of jobs"));
}

/// Holds a machine-wide lock until two seconds after SIGTERM.
const SINGLETON: &str = r#"
import os, signal, socket, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
lock = socket.socket(socket.AF_UNIX)
try:
    lock.bind("\0" + os.environ["LOCK"])
    print("locked", os.environ.get("ROUND"), flush=True)
except OSError:
    print("OVERLAP", flush=True)
signal.sigwait([signal.SIGTERM])
time.sleep(2)
"#;

// test: slice
#[test]
fn a_replaced_process_has_exited_before_its_successor_starts() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let manifest = format!(
        "[worker.beat]\ncommand = 'exec /usr/bin/python3 beat.py'\nstrategy = 'replace'\n\
         [env]\nLOCK = 'rung-test-{}'\n",
        cluster.ip("n1")
    );
    let folders = [1, 2].map(|round| {
        let folder = app(&mut cluster, "beat", &format!("{manifest}ROUND = {round}"));
        fs::write(format!("{folder}/beat.py"), SINGLETON).unwrap();
        folder
    });
    let changes: [&[&str]; 3] =
        [&["deploy", &folders[0]], &["deploy", &folders[1]], &["env", "set", "beat", "ROUND=3"]];
    for (round, change) in (1..).zip(changes) {
        cluster.ctl(change).expect(0);
        eventually("the new process has the lock", SOON, || {
            let logs = cluster.ctl(&["logs", "beat"]).expect(0);
            assert!(!logs.says("OVERLAP"), "{logs}");
            logs.says(&format!("locked {round}"))
        });
    }
}
