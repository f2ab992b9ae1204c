//! Checks the priorities of a node, its children and an app against the running kernel, with
//! whatever privileges and cgroups this machine provides.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use rung_sched::{Priority, blocking, core_runtime, enter_app_class};
use rustix::process::{getpriority_process, setpriority_process};

fn nice() -> i32 {
    getpriority_process(None).unwrap()
}

fn cgroups() -> String {
    fs::read_to_string("/proc/self/cgroup").unwrap()
}

fn app() {
    let (normal, node_cgroups) = (nice(), cgroups());
    assert!(normal >= 0, "the app inherited the priority of the core");
    rustix::process::setsid().unwrap();
    enter_app_class(std::os::unix::process::parent_id(), false);
    // In version 2 the web role moves the app.
    if node_cgroups.lines().any(|line| line.contains("rung-node-") && !line.starts_with("0::")) {
        assert!(cgroups().contains("rung-app-") && nice() == normal, "{}", cgroups());
    } else {
        assert_eq!(nice(), (normal + 3).min(19));
    }
}

fn main() {
    if env::var_os("RUNG_TEST_APP").is_some() {
        return app();
    }
    let (normal, original) = (nice(), cgroups());
    let may_raise = std::thread::spawn(|| setpriority_process(None, -10).is_ok()).join().unwrap();
    let core = if may_raise && (-10..=0).contains(&normal) { -10 } else { normal };
    let priority = Priority::acquire();
    println!("core threads at nice {core}; {priority:?}");
    let runtime = core_runtime(1).unwrap();
    let checks = runtime.spawn(async move {
        while rustix::thread::name().unwrap().as_c_str() != c"rung-core" {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(nice(), core);
        assert!(tokio::task::spawn_blocking(nice).await.unwrap() >= normal.max(0));
        let app = Command::new(env::current_exe().unwrap()).env("RUNG_TEST_APP", "1").status();
        assert!(app.unwrap().success());
        assert_eq!(blocking(nice), normal);
    });
    runtime.block_on(checks).unwrap();
    drop(runtime);
    drop(priority);
    assert_eq!(cgroups(), original);
}
