//! Faults while a node creates a replica of a database.

use std::path::PathBuf;
use std::{fs, thread};

use rung_api::NodeState;
use rung_tests::cluster::SOON;
use rung_tests::preload::{self, PRELOAD};
use rung_tests::workload::{Mix, make_tables};
use rung_tests::{Cluster, eventually};

/// Injects the fault that the file `RUNG_TEST_FAULT` is named after. A stall lasts while that file
/// exists; any other fault deletes it.
const INJECTOR: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_due(const char *fault, const char *pattern, const char *path) {
    const char *file = getenv("RUNG_TEST_FAULT");
    if (!file || fnmatch(fault, file, 0) || fnmatch(pattern, path, 0)) return 0;
    return !(fnmatch("*/stall", file, 0) ? unlink(file) : access(file, F_OK));
}

int rename(const char *from, const char *to) {
    while (is_due("*/stall", "*/db/*/copy", to)) usleep(10000);
    if (is_due("*/crash", "*/db/*/copy", to)) raise(SIGKILL);
    if (is_due("*/record", "*/db/*/copy", to)) return errno = ENOSPC, -1;
    return syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
}

int mkdir(const char *path, mode_t mode) {
    if (is_due("*/files", "*/db/*/files", path)) return errno = ENOSPC, -1;
    return syscall(SYS_mkdirat, AT_FDCWD, path, mode);
}
"#;

/// Restarts a stopped node with a fault, and returns the fault's file.
fn restart_with_fault(cluster: &mut Cluster, node: &str, fault: &str) -> PathBuf {
    let injector = preload::build(cluster.dir(), "injector", INJECTOR);
    let file = cluster.dir().join(fault);
    fs::write(&file, "").unwrap();
    let variables = [(PRELOAD, &injector), ("RUNG_TEST_FAULT", &file)];
    cluster.restart_with(node, &variables.map(|(name, path)| (name, path.to_str().unwrap())));
    file
}

/// Creates a database on a single node, so that no other node can take over.
fn create_despite(fault: &str) {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.stop("n1");
    let file = restart_with_fault(&mut cluster, "n1", fault);
    let create = cluster.ctl(&["db", "create", "shop", "--engine", "embedded", "--timeout", "1s"]);
    eventually(&format!("the fault occurs after {create}"), SOON, || !file.exists());
    if fault == "crash" {
        cluster.kill("n1");
        cluster.restart("n1");
    }
    cluster.wait_serving("shop", 0);
    eventually("the operation finishes", SOON, || {
        cluster.status().operations.iter().all(|it| it.state.is_finished())
    });
    cluster.ctl(&["op", "ls"]).expect(0).saying("done");
}

// test: ci
#[test]
fn a_database_is_created_after_a_crash_before_its_record_is_stored() {
    create_despite("crash");
}

// test: ci
#[test]
fn a_database_is_created_after_its_record_could_not_be_stored() {
    create_despite("record");
}

// test: ci
#[test]
fn a_database_is_created_after_its_files_could_not_be_opened() {
    create_despite("files");
}

// test: ci
#[test]
fn a_restore_finishes_if_a_node_was_joining_the_database() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.kill("n3");
    cluster.wait_state("n3", NodeState::Down);
    cluster.create_database_on("embedded", "shop", 1);
    make_tables(&cluster.doors("n1", "shop").write, &Mix::WRITERS);
    let backup = cluster.dir().join("shop.db").display().to_string();
    cluster.ctl(&["db", "backup", "shop", "--to", &backup]).expect(0);
    let stall = restart_with_fault(&mut cluster, "n3", "stall");
    let replicas = |node| fs::read_dir(cluster.data(node).join("db")).map_or(0, Iterator::count);
    eventually("n3 begins to join as the witness", SOON, || replicas("n3") == 1);
    thread::scope(|scope| {
        scope.spawn(|| cluster.ctl(&["db", "restore", "shop", &backup, "--replace"]).expect(0));
        eventually("the restore is staged", SOON, || ["n1", "n2"].map(replicas) == [2, 2]);
        let index = |node| cluster.status_of(node).map(|it| it.cluster.index);
        let staged = index("n2");
        eventually("n3 has learned of that", SOON, || index("n3") >= staged);
        fs::remove_file(stall).unwrap();
    });
}
