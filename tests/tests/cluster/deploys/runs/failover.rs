//! Cron jobs and release commands while the leader or their own node fails.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rung_test_support::size;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, until};
use tempfile::TempDir;

use super::{SERVE, app, shop, stalled_deploy, state_of};

const MINUTE_MS: u64 = 60_000;

/// A directory in which runs record their starts, one line each.
struct Marks(TempDir);

impl Marks {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        Self(dir)
    }

    /// A command that records `line`. Each node has its own user for the app.
    fn record(&self, line: &str) -> String {
        format!("umask 0; echo {line} >> {}/starts", self.0.path().display())
    }

    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(self.0.path().join("starts")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Cron follows the wall clock, so the faults must too.
fn wait_for_clock(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms.saturating_sub(now_ms())));
}

fn kill_and_restart(cluster: &mut Cluster, node: &str) {
    cluster.kill(node);
    cluster.restart(node);
    cluster.wait_settled();
}

// test: slice, slow
#[test]
fn a_cron_job_fires_once_per_minute_while_the_leader_is_killed_five_times() {
    let (mut cluster, marks) = (Cluster::builder().nodes(3).start(), Marks::new());
    cluster.wait_settled();
    let command = marks.record("$(date +%s)");
    let folder = app(
        &mut cluster,
        "clock",
        &format!("[cron.tick]\nschedule = '* * * * *'\ncommand = '{command}'"),
    );
    cluster.ctl(&["deploy", &folder]).expect(0);
    let mut last_due = 0;
    // Milliseconds after the due time. The first rounds aim at one, and the others avoid it.
    for (round, offset) in [100, 0, -300, 30, 500_i64].into_iter().enumerate() {
        if round < size(1, 5) {
            last_due = (now_ms() + 5000).next_multiple_of(MINUTE_MS);
            wait_for_clock(last_due - 3000);
            let leader = cluster.leader();
            wait_for_clock(last_due.saturating_add_signed(offset));
            kill_and_restart(&mut cluster, &leader);
        } else {
            last_due = (now_ms() + 15_000) / MINUTE_MS * MINUTE_MS;
            eventually("the due time is handled", SOON + Duration::from_secs(15), || {
                minutes(&marks).last() >= Some(&(last_due / MINUTE_MS))
            });
            let leader = cluster.leader();
            kill_and_restart(&mut cluster, &leader);
        }
    }
    let current = now_ms() / MINUTE_MS;
    eventually("this minute's run", SOON, || minutes(&marks).last() >= Some(&current));
    let fired = minutes(&marks);
    let expected: Vec<u64> = (fired[0]..).take(fired.len()).collect();
    assert_eq!(fired, expected, "each minute has exactly one run");
    assert!(fired.len() >= size(1, 5) && fired.contains(&(last_due / MINUTE_MS)), "{fired:?}");
}

fn minutes(marks: &Marks) -> Vec<u64> {
    marks.lines().iter().map(|line| line.parse::<u64>().unwrap() / 60).collect()
}

// test: slice, slow
#[test]
fn a_release_command_never_runs_twice_when_the_leader_its_node_or_its_actor_dies() {
    let mut cluster = Cluster::builder().nodes(3).argument("--simulate-links").start();
    let marks = Marks::new();
    cluster.wait_settled();
    let gate = marks.0.path().join("go");
    let record = marks.record("$RUNG_RELEASE $RUNG_NODE $RUNG_INSTANCE");
    let command = format!("{record}; until [ -e {} ]; do sleep 0.1; done", gate.display());
    let folder = shop(&mut cluster, SERVE, &format!("[release]\ncommand = '{command}'"));
    // Returns the operation, and the node and the id of its run.
    let begin = |cluster: &Cluster, release: usize| {
        fs::write(format!("{folder}/version"), release.to_string()).unwrap();
        let operation = stalled_deploy(cluster, &folder, "release command");
        let line = until("it starts", SOON, || marks.lines().get(release - 1).cloned());
        let words: Vec<&str> = line.split(' ').collect();
        (operation, words[1].to_owned(), words[2].to_owned())
    };
    let ends = |cluster: &Cluster, operation: &str, state: &str| {
        eventually(&format!("the deploy is {state}"), SOON, || {
            state_of(cluster, operation) == state
        });
    };

    let (operation, node, _) = begin(&cluster, 1);
    let leader = cluster.leader();
    assert_ne!(leader, node);
    kill_and_restart(&mut cluster, &leader);
    fs::write(&gate, "").unwrap();
    ends(&cluster, &operation, "done");
    fs::remove_file(&gate).unwrap();

    let (operation, node, _) = begin(&cluster, 2);
    kill_and_restart(&mut cluster, &node);
    ends(&cluster, &operation, "rolled-back");
    cluster.ctl(&["op", "show", &operation]).expect(0).saying("was lost with its node");

    let (operation, node, run) = begin(&cluster, 3);
    cluster.ctl(&["chaos", "crash", &node, &format!("run:shop.{run}")]).expect(0);
    ends(&cluster, &operation, "rolled-back");

    let releases: Vec<String> = marks.lines().iter().map(|line| line[..1].to_owned()).collect();
    assert_eq!(releases, ["1", "2", "3"]);
    assert_eq!(cluster.app("shop").release, 1);
}
