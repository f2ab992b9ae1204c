//! The core threads of a node: they have priority over apps and never wait for the disk.

use std::collections::BTreeSet;
use std::fs;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::preload::{self, PRELOAD};
use rung_tests::{Cluster, eventually};

const CORE: &str = "rung-core";

/// Appends `THREAD CALL PATH` to a file for each call that changes or syncs the file system.
const RECORDER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static void record(const char *call, const char *path) {
    const char *log = getenv("RUNG_TEST_FILE_CALLS");
    if (!log) return;
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    int file = syscall(SYS_openat, AT_FDCWD, log, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    dprintf(file, "%s %s %s\n", thread, call, path);
    close(file);
}

static const char *path_of(int file) {
    static __thread char path[512];
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    return path;
}

#define REAL(name) ((int (*)())dlsym(RTLD_NEXT, #name))
#define WRAP(name, parameters, arguments, path) \
    int name parameters { record(#name, path); return REAL(name) arguments; }

WRAP(fsync, (int file), (file), path_of(file))
WRAP(fdatasync, (int file), (file), path_of(file))
WRAP(ftruncate64, (int file, off64_t size), (file, size), path_of(file))
WRAP(unlink, (const char *path), (path), path)
WRAP(unlinkat, (int dir, const char *path, int flags), (dir, path, flags), path_of(dir))
WRAP(rmdir, (const char *path), (path), path)
WRAP(mkdir, (const char *path, mode_t mode), (path, mode), path)
WRAP(rename, (const char *from, const char *to), (from, to), to)

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    if (flags & O_CREAT) record("create", path);
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}
"#;

/// The name and nice value of each thread of a process.
fn threads(pid: u32) -> Vec<(String, i32)> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("a running process").flatten();
    let stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    let parse = |stat: String| {
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(") ")?;
        Some((name.to_owned(), fields.split(' ').nth(16)?.parse().ok()?))
    };
    stats.filter_map(parse).collect()
}

/// The process's cgroup, if it is one in which a node has its CPU weight.
fn node_cgroup(pid: u32) -> Option<String> {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("a running process");
    cgroups.lines().find(|line| line.contains("/rung-node-")).map(str::to_owned)
}

// test: slice, priority
#[test]
fn core_threads_do_no_file_work() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let recorder = preload::build(cluster.dir(), "recorder", RECORDER);
    let calls = cluster.dir().join("file-calls");
    let variables =
        [(PRELOAD, recorder.to_str().unwrap()), ("RUNG_TEST_FILE_CALLS", calls.to_str().unwrap())];
    for node in cluster.running() {
        cluster.stop(&node);
        cluster.restart_with(&node, &variables);
    }
    cluster.wait_settled();

    cluster.deploy_hello(&Hello::default());
    cluster.ctl(&["env", "set", "hello", "COLOR=green"]).expect(0);
    for engine in ["embedded", "postgres"] {
        let database = format!("on{engine}");
        cluster.create_database_on(engine, &database, 2);
        cluster.ctl(&["db", "rm", &database, "--without-backup"]).expect(0);
    }
    cluster.ctl(&["app", "rm", "hello"]).expect(0);
    eventually("the databases' files are removed", SOON, || {
        let dirs =
            ["n1", "n2", "n3"].map(|node| ["db", "pg"].map(|dir| cluster.data(node).join(dir)));
        dirs.iter().flatten().all(|dir| fs::read_dir(dir).into_iter().flatten().next().is_none())
    });

    assert!(threads(cluster.pid("n1")).iter().any(|(name, _)| name == CORE));
    let calls = fs::read_to_string(calls).expect("the recorder's file");
    for call in [" fsync ", " rename ", " unlinkat ", " create "] {
        assert!(calls.contains(call), "the recorder saw no{call}on any thread");
    }
    let on_core: BTreeSet<&str> = calls.lines().filter(|line| line.starts_with(CORE)).collect();
    assert!(on_core.is_empty(), "use spawn_blocking or rung_sched::blocking for {on_core:#?}");
}

// test: slice, exclusive, priority
#[test]
fn an_app_with_sixty_busy_processes_destabilises_nothing() {
    let mut cluster = Cluster::builder().nodes(3).alone().prioritized().start();
    cluster.create_database_on("postgres", "shop", 2);
    cluster.deploy_hello(&Hello::default());
    let incidents = |cluster: &Cluster| -> Vec<String> {
        let logs = cluster.running().into_iter().map(|node| fs::read_to_string(cluster.log(&node)));
        let logs: String = logs.map(Result::unwrap).collect();
        let marks =
            ["elected leader", r#""state":"down""#, "selected the primary for the next term"];
        logs.lines()
            .filter(|line| marks.iter().any(|it| line.contains(it)))
            .map(From::from)
            .collect()
    };
    let epoch = |cluster: &Cluster| cluster.shard("shop", &[]).map(|shard| shard.epoch);
    let before = (incidents(&cluster), epoch(&cluster));
    assert!(!before.0.is_empty(), "the first elections are logged");

    // The loops end with the app, also if this test fails and the nodes are killed.
    let command = "for i in $(seq 60); do while kill -0 $$; do :; done & done; exec ./hello";
    let spinner = cluster.hello(&Hello { name: "spin", command, instances: 1, ..Hello::default() });
    let load = cluster.load(4);
    cluster.deploy(&spinner).expect(0);
    let env = vec![("COLOR", "green".to_owned())];
    cluster.deploy_hello(&Hello { env, ..Hello::default() });
    load.go_on_for(300);
    load.stop().expect_no_failure("under overload");
    assert_eq!((incidents(&cluster), epoch(&cluster)), before);

    // Whatever the node was permitted to do, the app is below its core, and PostgreSQL has
    // inherited nothing from it.
    let instance = cluster.healthy("spin").remove(0);
    let (node, app) = (cluster.pid(&instance.node), instance.pid.expect("a process"));
    let normal = threads(node)[0].1;
    match node_cgroup(node) {
        Some(cgroup) => assert_ne!(node_cgroup(app), Some(cgroup)),
        None => assert!(threads(app)[0].1 > normal),
    }
    assert_eq!(threads(cluster.server_process(&instance.node))[0].1, normal);
    let may_raise = rustix::process::geteuid().is_root() && node_cgroup(node).is_some();
    if may_raise && normal == 0 {
        let raised = threads(node).into_iter().filter(|(_, nice)| *nice < 0);
        let raised: BTreeSet<String> = raised.map(|(name, _)| name).collect();
        let expected = [CORE, "log-writer", "rung-wal-0", "rung-wal-1", "rung-watchdog"];
        assert_eq!(raised, BTreeSet::from(expected.map(String::from)));
    }
    cluster.ctl(&["app", "rm", "spin"]).expect(0);
}
