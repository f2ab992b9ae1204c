//! Shell scripts stand in for `rungd`.

use std::ffi::OsString;
use std::fs;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use rung_proto::OperationId;
use rung_proto::format::FORMAT;
use tempfile::TempDir;

use crate::startup::data_dir;
use crate::supervisor::Supervisor;
use crate::*;

const OPERATION: OperationId = OperationId(7);

struct Node {
    dir: TempDir,
    store: BinaryStore,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { store: BinaryStore::new(dir.path()), dir }
    }

    /// Stores a script that runs in the data directory and first logs its name.
    fn binary(&self, name: &str, script: &str) -> Fingerprint {
        let dir = self.dir.path().display();
        let text = format!("#!/bin/sh\ncd '{dir}'\necho {name} >>starts\n{script}\n");
        let source = self.dir.path().join(name);
        fs::write(&source, &text).unwrap();
        let fingerprint = Fingerprint::of(&source).unwrap();
        self.store.add(&fingerprint, text.as_bytes()).unwrap();
        fingerprint
    }

    fn path(&self, binary: &Fingerprint) -> PathBuf {
        self.store.path(&binary.sha256).canonicalize().unwrap()
    }

    fn begin_trial(&self, script: &str, timeout_ms: u64) -> Record {
        let sha256 = self.binary("new", script).sha256;
        let trial = Some(Trial { operation: OPERATION, sha256, timeout_ms });
        let record = Record { trial, ..self.store.load().unwrap() };
        self.store.save(&record).unwrap();
        record
    }

    /// Prepares the record that a script installs with `mv NAME upgrade/record.json`.
    fn prepare(&self, name: &str, record: &Record) {
        fs::write(self.dir.path().join(name), serde_json::to_vec(record).unwrap()).unwrap();
    }

    async fn launch(&self, old: &str, stop: impl Future<Output = ()>) -> i32 {
        let supervisor = Supervisor {
            store: self.store.clone(),
            installed: self.path(&self.binary("old", old)),
            arguments: vec!["rungd".into(), "argument".into()],
            stop_timeout: Duration::from_secs(2),
            retry_delay: Duration::ZERO,
        };
        supervisor.run(stop).await
    }

    fn starts(&self) -> String {
        fs::read_to_string(self.dir.path().join("starts")).unwrap().trim().replace('\n', " ")
    }

    fn failure(&self) -> String {
        let record = self.store.load().unwrap();
        assert_eq!((&record.trial, &record.active), (&None, &None));
        record.outcome.filter(|it| it.operation == OPERATION).unwrap().failure.unwrap()
    }
}

#[tokio::test]
async fn a_binary_that_crashes_exits_or_hangs_is_replaced_by_the_previous_one() {
    for (script, timeout_ms, reason) in [
        ("kill -KILL $$", 60_000, "SIGKILL"),
        ("exit 0", 60_000, "exit status: 0"),
        ("exit 75", 60_000, "exit status: 75"),
        ("trap '' TERM; exec sleep 600", 1000, "not confirmed as healthy within 1 s"),
    ] {
        let node = Node::new();
        node.begin_trial(script, timeout_ms);
        assert_eq!(node.launch("[ \"$1\" = argument ] && exit 9", pending()).await, 9);
        assert_eq!(node.starts(), "new old", "{script}");
        assert!(node.failure().contains(reason), "{}", node.failure());
    }
}

#[tokio::test]
async fn a_confirmed_binary_outlives_its_deadline_and_is_not_replaced_when_it_exits() {
    let node = Node::new();
    let mut record = node.begin_trial("mv confirmed upgrade/record.json; sleep 3; exit 4", 2000);
    record.confirm_trial();
    node.prepare("confirmed", &record);
    assert_eq!(node.launch("exit 9", pending()).await, 4);
    assert_eq!(node.starts(), "new");
}

#[tokio::test]
async fn a_second_upgrade_falls_back_to_the_first_one() {
    let node = Node::new();
    let active =
        node.binary("active", "[ -e next ] || exit 5; mv next upgrade/record.json; exit 75").sha256;
    let confirmed = Record { active: Some(active), ..Record::default() };
    node.store.save(&confirmed).unwrap();
    node.prepare("next", &node.begin_trial("exit 1", 60_000));
    node.store.save(&confirmed).unwrap();
    assert_eq!(node.launch("exit 9", pending()).await, 5);
    assert_eq!(node.starts(), "active new active");
}

#[tokio::test]
async fn the_restored_binary_is_retried_a_few_times() {
    let node = Node::new();
    node.begin_trial("exit 1", 60_000);
    assert_eq!(node.launch("exit 1", pending()).await, 1);
    assert_eq!(node.starts(), "new old old old old");
}

#[tokio::test]
async fn a_failure_that_cannot_be_recorded_still_ends_the_trial() {
    let node = Node::new();
    node.begin_trial("mkdir upgrade/record.new; exit 1", 60_000);
    assert_eq!(node.launch("exit 9", pending()).await, 9);
    assert_eq!(node.starts(), "new old");
}

#[tokio::test]
async fn a_stop_during_a_trial_is_passed_on_and_the_next_start_ends_the_trial() {
    let node = Node::new();
    node.begin_trial("exec sleep 600", 60_000);
    let started = async {
        while !node.dir.path().join("starts").metadata().is_ok_and(|it| it.len() > 0) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert_eq!(node.launch("exit 9", started).await, 0);
    assert_eq!(node.starts(), "new");
    let installed = Process { binary: node.dir.path().join("old"), has_launcher: false };
    assert_eq!(installed.replacement(node.dir.path()), None);
    installed.adopt_record(&node.store).unwrap();
    assert!(node.failure().contains("was stopped"));
    assert_eq!(fs::read_dir(node.dir.path().join("upgrade")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_stopping_node_is_killed_unless_it_extends_the_timeout() {
    for (step, code) in [("kill -URG $PPID", 0), (":", 1)] {
        let node = Node::new();
        let script = format!(
            "[ $RUNG_LAUNCHER_EXTENDS ] || exit 9\n\
             trap 'for n in $(seq 16); do {step}; sleep 0.2; done; exit 0' TERM\n\
             touch ready; while :; do sleep 0.1; done"
        );
        let ready = async {
            while !node.dir.path().join("ready").exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        assert_eq!(node.launch(&script, ready).await, code, "{step}");
    }
}

#[test]
fn the_upgraded_binary_runs_until_another_one_is_installed() {
    let node = Node::new();
    let data = node.dir.path();
    let (installed, active) = (node.binary("installed", ""), node.binary("active", ""));
    let record = Record {
        active: Some(active.sha256.clone()),
        installed: Some(installed),
        ..Record::default()
    };
    node.store.save(&record).unwrap();
    let process = Process { binary: data.join("installed"), has_launcher: false };
    let upgraded = Process { binary: node.path(&active), has_launcher: false };
    assert_eq!(process.replacement(data), Some(node.path(&active)));
    assert_eq!(upgraded.replacement(data), None);
    assert_eq!(upgraded.adopt_record(&node.store).unwrap(), record);

    fs::write(data.join("installed"), "from a package").unwrap();
    fs::write(data.join("format"), (FORMAT + 1).to_string()).unwrap();
    assert_eq!(process.replacement(data), Some(node.path(&active)), "it cannot open the data");
    fs::write(data.join("format"), FORMAT.to_string()).unwrap();
    assert_eq!(process.replacement(data), None);
    assert_eq!(process.adopt_record(&node.store).unwrap(), Record::default());
    assert!(!node.store.path(&active.sha256).exists());
}

#[test]
fn a_binary_with_other_content_is_not_stored() {
    let node = Node::new();
    let expected = Fingerprint { size: 3, sha256: "0".repeat(64) };
    assert!(matches!(node.store.add(&expected, &b"abc"[..]), Err(StoreError::WrongChecksum)));
    assert!(!node.store.path(&expected.sha256).exists());
    let huge = Fingerprint { size: u64::MAX, ..expected };
    assert!(matches!(node.store.add(&huge, &b""[..]), Err(StoreError::NoSpace { .. })));
}

#[tokio::test]
async fn the_probe_refuses_what_cannot_run_the_node() {
    let node = Node::new();
    let run = async |script: &str| {
        let path = node.path(&node.binary("probed", script));
        probe(&path, FORMAT).await.map(|info| info.format).map_err(|error| error.to_string())
    };
    assert_eq!(run(&format!("echo '{}'", BuildInfo::own_json())).await, Ok(FORMAT));
    for (script, expected) in [
        (r#"echo '{"version": "0.1.0", "format": 1, "later": true}'"#, "formats up to 1 and"),
        ("echo 'unexpected argument' >&2; exit 2", "older than the cluster's format"),
        ("echo 'GLIBC_9 not found' >&2; exit 1", "GLIBC_9 not found"),
        ("echo hello", "it is not rungd"),
    ] {
        let error = run(script).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_data_directory_is_found_among_unknown_options() {
    let find = |line: &str| data_dir(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
    assert_eq!(find("rungd --newer 1 --data d1"), Some("d1".into()));
    assert_eq!(find("rungd --database x --data=d2"), Some("d2".into()));
    assert_eq!(find("rungd --data"), None);
}

#[test]
fn only_a_binary_that_is_staged_in_an_old_data_directory_refuses_its_probe() {
    use rung_proto::format::OLDEST_LIVE;

    let data = tempfile::tempdir().unwrap();
    let staged = BinaryStore::new(data.path()).path("0123");
    assert_eq!(crate::check_staged(&staged), Ok(()));
    fs::write(data.path().join("format"), OLDEST_LIVE.to_string()).unwrap();
    assert_eq!(crate::check_staged(&staged), Ok(()));
    fs::write(data.path().join("format"), (OLDEST_LIVE - 1).to_string()).unwrap();
    let message = crate::check_staged(&staged).unwrap_err().to_string();
    assert!(message.len() <= 300 && message.ends_with("nothing was changed"), "{message}");
    assert_eq!(crate::check_staged(&data.path().join("local/bin/rungd")), Ok(()));
}
