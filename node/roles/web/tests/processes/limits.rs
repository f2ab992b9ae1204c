//! Resource limits and usage, with the kernel's cgroups.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_proto::run::{RunKind, RunOutcome, RunPhase, RunStatus, Usage};

use rung_web::RunSpec;

use crate::bench::{Bench, eventually, get, policy, privileged};

async fn offender(bench: &Bench, limits: &str) -> (InstanceStatus, SocketAddr) {
    bench.reconcile(&[&bench.spec_of(1, "python3 offender.py", &[], limits)]);
    bench.healthy(1).await
}

async fn warning(bench: &Bench, text: &str) -> InstanceStatus {
    let has_warning = |status: &InstanceStatus| {
        let problem = status.problem.as_deref().unwrap_or_default();
        rung_web::limit_warnings(problem).any(|(warning, _)| warning.contains(text))
    };
    let status = bench.until(text, |all| has_warning(&all[0])).await.remove(0);
    let log = bench.role.logs("app").unwrap();
    let is_logged = || log.tail(100, None).iter().any(|line| line.text.contains(text));
    eventually("the warning is in the log", is_logged).await;
    status
}

async fn usage(bench: &Bench, what: &str, condition: impl Fn(Usage) -> bool) -> Usage {
    bench.until(what, |all| all[0].usage.is_some_and(&condition)).await[0].usage.unwrap()
}

/// The cgroups that the role has recorded for instance 1.
fn cgroups(bench: &Bench) -> Vec<PathBuf> {
    let record = std::fs::read(bench.root.join("web/sessions.json")).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    let family = &record["sessions"]["1"];
    let all = family["v1_groups"].as_array().into_iter().flatten().chain([&family["group"]]);
    all.filter_map(|dir| dir.as_str().map(PathBuf::from)).collect()
}

#[tokio::test]
async fn an_out_of_memory_kill_is_named_with_the_limit() {
    let Some(bench) = privileged().await else { return };
    let (first, address) = offender(&bench, "memory = \"48MB\"").await;
    let groups = cgroups(&bench);
    get(address, "/leak/50").await.unwrap();
    let killed = "out of memory: the kernel killed a process (limit: memory = \"48MB\")";
    warning(&bench, killed).await;
    bench.until("restarted", |all| all[0].restarts == 1).await;
    let (second, _) = bench.healthy(1).await;
    assert_ne!(first.pid, second.pid);
    assert_eq!(second.problem.as_deref(), Some(killed));
    assert!(!groups.is_empty() && groups.iter().all(|dir| !dir.exists()), "{groups:?}");
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn an_out_of_memory_kill_of_a_child_is_named_too() {
    let Some(bench) = privileged().await else { return };
    let (_, address) = offender(&bench, "memory = \"48MB\"").await;
    get(address, "/leak-child/50").await.unwrap();
    let status = warning(&bench, "out of memory").await;
    assert_eq!((status.state, status.restarts), (InstanceState::Healthy, 0));
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn a_run_whose_child_is_killed_ends_as_out_of_memory() {
    let Some(bench) = privileged().await else { return };
    let release = r#"[release]
        command = "python3 -c 'bytearray(b\"x\") * (200 << 20)' || exit 1"
        memory = "48MB""#;
    let mut spec = bench.spec_with(1, &[], release);
    spec.run =
        Some(RunSpec { kind: RunKind::Release, is_started: true, build: Default::default() });
    bench.reconcile(&[&spec]);
    let mut runs = bench.role.runs();
    let has_ended =
        |all: &Vec<RunStatus>| all.iter().any(|it| matches!(it.phase, RunPhase::Ended(_)));
    let ended = tokio::time::timeout(Duration::from_secs(60), runs.wait_for(has_ended)).await;
    let phase = ended.unwrap().unwrap()[0].phase.clone();
    let RunPhase::Ended(result) = phase else { panic!("{phase:?}") };
    assert_eq!(result.outcome, RunOutcome::OutOfMemory, "{result:?}");
    assert!(result.detail.contains("memory = \"48MB\""), "{result:?}");
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn a_fork_bomb_stays_within_its_limit_and_the_next_node_removes_its_cgroups() {
    let Some(bench) = privileged().await else { return };
    let (_, address) = offender(&bench, "processes = 12\ncpu = 0.5\nmemory = \"1GB\"").await;
    get(address, "/fork/50").await.unwrap();
    warning(&bench, "(limit: processes = 12)").await;
    assert_eq!(usage(&bench, "at the limit", |usage| usage.processes >= 12).await.processes, 12);
    let groups = cgroups(&bench);
    assert!(!groups.is_empty() && groups.iter().all(|dir| dir.exists()), "{groups:?}");
    let _next = bench.restart().await;
    assert!(groups.iter().all(|dir| !dir.exists()), "{groups:?}");
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn spinning_processes_are_throttled() {
    let Some(bench) = privileged().await else { return };
    let (_, address) = offender(&bench, "cpu = 0.1").await;
    get(address, "/spin/50").await.unwrap();
    usage(&bench, "spinning", |usage| usage.processes == 5 && usage.millicpus >= 50).await;
    let mut status = bench.role.status();
    let exceeds = |all: &Vec<InstanceStatus>| all[0].usage.unwrap().millicpus > 300;
    let exceeded = tokio::time::timeout(Duration::from_secs(2), status.wait_for(exceeds)).await;
    assert!(exceeded.map(|all| all.unwrap().clone()).is_err());
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn an_instance_without_limits_reports_its_usage_and_gets_no_more_cgroups() {
    let bench = Bench::start(policy()).await;
    let (_, address) = offender(&bench, "").await;
    let idle = usage(&bench, "idle", |usage| usage.processes == 1 && usage.millicpus < 50).await;
    assert!((1 << 20..64 << 20).contains(&idle.memory_bytes), "{idle:?}");
    assert!(cgroups(&bench).len() <= 1);
    get(address, "/leak-child/50").await.unwrap();
    usage(&bench, "leaking", |usage| usage.memory_bytes > 64 << 20 && usage.processes == 3).await;
    bench.role.stop(Duration::from_secs(30)).await;
}
