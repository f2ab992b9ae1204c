//! Faults while a node creates the first replica of a database.

use std::path::Path;

use rung_tests::cluster::SOON;
use rung_tests::preload::{self, PRELOAD};
use rung_tests::{Cluster, eventually};

/// Injects the fault that the name of the file `RUNG_TEST_FAULT` ends with, and deletes that file.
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
    return file && !fnmatch(fault, file, 0) && !fnmatch(pattern, path, 0) && !unlink(file);
}

int rename(const char *from, const char *to) {
    if (is_due("*/crash", "*/db/*/copy", to)) raise(SIGKILL);
    if (is_due("*/record", "*/db/*/copy", to)) return errno = ENOSPC, -1;
    return syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
}

int mkdir(const char *path, mode_t mode) {
    if (is_due("*/files", "*/db/*/files", path)) return errno = ENOSPC, -1;
    return syscall(SYS_mkdirat, AT_FDCWD, path, mode);
}
"#;

/// Creates a database on a single node, so that no other node can take over.
fn create_despite(fault: &str) {
    let mut cluster = Cluster::builder().nodes(1).start();
    let injector = preload::build(cluster.dir(), "injector", INJECTOR);
    let file = cluster.dir().join(fault).display().to_string();
    std::fs::write(&file, "").unwrap();
    cluster.stop("n1");
    let variables = [(PRELOAD, injector.to_str().unwrap()), ("RUNG_TEST_FAULT", &file)];
    cluster.restart_with("n1", &variables);

    let create = cluster.ctl(&["db", "create", "shop", "--engine", "embedded", "--timeout", "1s"]);
    eventually(&format!("the fault occurs after {create}"), SOON, || !Path::new(&file).exists());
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
