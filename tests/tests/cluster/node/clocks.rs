//! A machine whose clock is wrong.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use rung_api::CronJob;
use rung_tests::cluster::{SOON, binaries};
use rung_tests::preload::{self, PRELOAD};
use rung_tests::{Cluster, eventually, run};

use crate::upgrades::{LATEST, programs, released};

const YEAR_S: i64 = 365 * 86_400;

/// Moves what a program sees of the wall clock by `CLOCK_OFFSET` seconds, and by the number in
/// `CLOCK_FILE`, which may change while it runs.
const SHIFTED_CLOCK: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *live_offset;

__attribute__((constructor)) static void map_offset(void) {
    const char *path = getenv("CLOCK_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) live_offset = mmap(0, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    const char *offset = getenv("CLOCK_OFFSET");
    if (result == 0 && clock == CLOCK_REALTIME && offset) now->tv_sec += atol(offset);
    if (result == 0 && clock == CLOCK_REALTIME && live_offset) now->tv_sec += *live_offset;
    return result;
}
"#;

// test: slice
#[test]
fn a_node_whose_clock_is_far_off_does_not_join_and_is_told_why() {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.make_token(1);
    let shifted_clock = preload::build(cluster.dir(), "clock", SHIFTED_CLOCK);
    let data = cluster.data("n2").display().to_string();
    let words = cluster.join_arguments(2);
    let joins_with = |seconds: i64| {
        let mut command = cluster.rungd(&["--data", &data]);
        command.args(&words).env(PRELOAD, &shifted_clock);
        command.env("CLOCK_OFFSET", seconds.to_string());
        run(&mut command, SOON)
    };
    for seconds in [-7 * 86_400, -300, 300, 3_600, 400 * 86_400] {
        let refused = joins_with(seconds).expect(1).saying("code: clock-skew\n");
        println!("{seconds} s: {}", refused.stderr);
        let told = refused.saying("set the clock");
        assert!(!told.says("panicked"), "{told}");
    }
    // It cost neither the token nor the directory anything.
    cluster.join(2);
    cluster.wait_joined("n2");
    assert_eq!(cluster.status().nodes.len(), 2);
}

/// A cluster of one node, which was created with a wrong clock.
struct FirstNode {
    cluster: Cluster,
    offset: File,
}

impl FirstNode {
    fn start(offset_s: i64, programs: &Path, arguments: &[&str]) -> Self {
        let mut cluster = Cluster::empty(Cluster::builder().nodes(2));
        cluster.install(programs);
        let shim = preload::build(cluster.dir(), "clock", SHIFTED_CLOCK);
        let path = cluster.dir().join("offset");
        let offset = File::create(&path).unwrap();
        offset.write_all_at(&offset_s.to_ne_bytes(), 0).unwrap();
        let ip = cluster.ip("n1").to_string();
        let admin = format!("{ip}:7443");
        let arguments = arguments.iter().map(|it| if *it == "ADMIN" { admin.as_str() } else { it });
        let all: Vec<&str> = ["--name", "n1", "--bind", &ip].into_iter().chain(arguments).collect();
        let variables = [(PRELOAD, shim.to_str().unwrap()), ("CLOCK_FILE", path.to_str().unwrap())];
        cluster.spawn_with("n1", &all, &variables);
        eventually("n1 has a leader", SOON, || cluster.ctl(&["token", "create"]).code == 0);
        Self { cluster, offset }
    }

    fn correct_clock(&self) {
        self.set_offset(0);
    }

    fn set_offset(&self, seconds: i64) {
        self.offset.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }

    /// Joins n2 with the token that is in the token file.
    fn expect_join(&mut self) {
        self.cluster.join(2);
        eventually("n2 joins", SOON, || {
            let log = || fs::read_to_string(self.cluster.log("n2")).unwrap();
            assert!(self.cluster.is_up("n2"), "{}", log());
            self.cluster.status_of("n2").is_some_and(|status| status.nodes.len() == 2)
        });
    }
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

// test: slice
#[test]
fn a_first_node_whose_clock_was_years_ahead_recovers_without_a_restart() {
    let mut first = FirstNode::start(5 * YEAR_S, &binaries(), &["--admin", "ADMIN"]);
    let app = first.cluster.new_folder();
    let cluster = &first.cluster;
    let manifest = "name = 'shop'\n[db]\n[cron.tick]\nschedule = '0 * * * *'\ncommand = 'true'\n";
    fs::create_dir_all(&app).unwrap();
    fs::write(app.join("rung.toml"), manifest).unwrap();
    cluster.ctl(&["deploy", app.to_str().unwrap()]).expect(0);
    cluster.make_token(1);
    let add = ["operator", "add", "ci", "--role", "admin", "--ttl", "1d"];
    let operator = cluster.ctl(&add).expect(0).stdout;
    let remote = |cluster: &Cluster| {
        let mut ctl = Command::new(cluster.program("ctl"));
        ctl.arg("status").env_clear().env("HOME", cluster.dir()).env("RUNG_TOKEN", operator.trim());
        run(ctl.env("RUNG_URL", format!("https://{}:7443", cluster.ip("n1"))), SOON)
    };
    let ca = cluster.dir().join("ca.crt").display().to_string();
    let url = || cluster.ctl(&["db", "url", "shop", "--ca", &ca]);
    eventually("the SQL port has a certificate", SOON, || url().code == 0);
    let url = url().stdout;
    let verified = || run(Command::new("psql").args(["-Xc", "SELECT 1", url.trim()]), SOON);
    verified().expect(2).saying("certificate");
    remote(cluster).saying("clock");

    first.correct_clock();
    first.expect_join();
    let cluster = &first.cluster;
    remote(cluster).expect(0);
    eventually("the cron job is due within the hour", SOON, || {
        let jobs = cluster.ctl(&["cron", "ls", "-o", "json"]).expect(0).stdout;
        let jobs: Vec<CronJob> = serde_json::from_str(&jobs).unwrap();
        jobs[0].next_ms.unwrap() <= now_ms() + 3_600_000
    });
    for (list, max_ms) in [("operator", 86_400_000), ("token", 3_600_000)] {
        let listed = cluster.ctl(&[list, "ls", "-o", "json"]).expect(0).stdout;
        let times = listed.split("\"expires_ms\":").skip(1);
        let mut times = times.map(|rest| rest.split([',', '}']).next().unwrap().trim());
        assert!(times.all(|ms| ms.parse::<u64>().unwrap() <= now_ms() + max_ms), "{listed}");
        assert!(listed.contains("expires_ms"), "{listed}");
    }
    eventually("the SQL port has a valid certificate", SOON, || verified().code == 0);
}

// test: slice
#[test]
fn a_leader_whose_clock_falls_behind_shortens_no_token() {
    let mut first = FirstNode::start(0, &binaries(), &[]);
    first.cluster.make_token(1);
    first.expect_join();
    let cluster = &first.cluster;
    cluster.ctl(&["operator", "add", "ci", "--role", "admin", "--ttl", "1d"]).expect(0);
    let operators = || cluster.ctl(&["operator", "ls", "-o", "json"]).expect(0).stdout;
    let before = operators();
    first.set_offset(-3 * 3600);
    // An operation needs the passes in which the leader would correct the times.
    cluster.create_database("shop", 1);
    cluster.ctl(&["doctor"]).saying("the clock of n1");
    assert_eq!(operators(), before);
}

// test: slice
#[test]
fn a_first_node_whose_clock_was_years_behind_recovers_without_a_restart() {
    for years in [3, 50] {
        let mut first = FirstNode::start(-years * YEAR_S, &binaries(), &[]);
        first.correct_clock();
        first.cluster.make_token(1);
        first.expect_join();
    }
}

// test: slice
#[test]
fn a_cluster_that_an_earlier_release_created_with_a_wrong_clock_recovers() {
    let Some(release) = released(LATEST) else { return };
    let old = tempfile::tempdir().unwrap();
    programs(&release, old.path());
    for years in [5, -5] {
        let mut first = FirstNode::start(years * YEAR_S, old.path(), &[]);
        first.cluster.stop("n1");
        first.cluster.install(&binaries());
        first.cluster.restart("n1");
        let cluster = &first.cluster;
        eventually("n1 has a leader", SOON, || cluster.ctl(&["token", "create"]).code == 0);
        cluster.make_token(1);
        if years > 0 {
            eventually("the correction is logged", SOON, || cluster.ctl(&["events"]).says("ahead"));
        }
        first.expect_join();
    }
}
