//! Processes that do jobs and take no requests.

use std::time::Duration;

use bench::{Bench, eventually, policy, session};
use rung_api::soft::{InstanceState, InstanceStatus};
use rung_proto::InstanceId;
use rung_web::{InstanceSpec, Policy, UserPolicy};

use crate::bench;
use crate::surroundings::may_mount;

fn worker(bench: &Bench, command: &str) -> InstanceSpec {
    let section = format!("[worker.pool]\ncommand = {command:?}");
    InstanceSpec { process: Some("pool".to_owned()), ..bench.spec_with(1, &[], &section) }
}

/// Waits until it is healthy and has printed that it is ready.
async fn ready(bench: &Bench) -> InstanceStatus {
    let healthy = |all: &Vec<InstanceStatus>| {
        all.first().is_some_and(|status| status.state == InstanceState::Healthy)
    };
    let status = bench.until("healthy", healthy).await.remove(0);
    eventually("ready", || printed(bench).contains(&"ready".to_owned())).await;
    status
}

fn printed(bench: &Bench) -> Vec<String> {
    let lines = bench.role.logs("app").map(|log| log.tail(100, None)).unwrap_or_default();
    lines.into_iter().map(|line| line.text).collect()
}

#[tokio::test]
async fn a_worker_has_no_port_and_gets_sigterm_once_deliveries_have_stopped() {
    let bench = Bench::start(policy()).await;
    bench.reconcile(&[&worker(&bench, "python3 worker.py")]);
    let status = ready(&bench).await;
    assert_eq!((status.port, status.process.as_deref()), (None, Some("pool")));
    assert_eq!(bench.role.local_address(InstanceId(1)), None);
    assert!(printed(&bench).contains(&"port None".to_owned()), "{:?}", printed(&bench));
    assert_eq!(bench.role.metrics().instances_healthy, 1);

    let deliveries = bench.let_go.clone().acquire_owned().await.unwrap();
    bench.reconcile(&[]);
    bench.until("draining", |all| all[0].state == InstanceState::Draining).await;
    assert_eq!(session(status.pid.unwrap()), 2);
    drop(deliveries);
    bench.until("forgotten", Vec::is_empty).await;
    assert_eq!(session(status.pid.unwrap()), 0);
}

#[tokio::test]
async fn a_worker_ends_its_own_processes_when_they_are_done() {
    for command in ["exec python3 worker.py", "cd . && python3 worker.py; exit 3"] {
        let bench = Bench::start(policy()).await;
        bench.reconcile(&[&worker(&bench, command)]);
        ready(&bench).await;
        bench.role.stop(Duration::from_secs(30)).await;
        let printed = printed(&bench);
        for line in ["the job is done", "the worker has finished"] {
            assert!(printed.contains(&line.to_owned()), "{command}: {printed:?}");
        }
    }
}

#[tokio::test]
async fn a_retiring_worker_outlives_its_drain_timeout_until_it_is_drained() {
    const TIMEOUT: Duration = Duration::from_millis(100);
    let bench = Bench::start(Policy { term_grace: TIMEOUT, ..policy() }).await;
    // It ticks for as long as it survives SIGTERM.
    let command = "python3 -uc 'import signal, time; \
                   signal.pthread_sigmask(signal.SIG_BLOCK, [15]); print(\"ready\"); \
                   signal.sigwait([15]); [(time.sleep(0.1), print(n)) for n in range(9000)]'";
    let mut spec = worker(&bench, command);
    spec.manifest.workers.get_mut("pool").unwrap().drain_timeout_ms = 100;
    bench.reconcile(&[&spec]);
    let status = ready(&bench).await;
    bench.reconcile(&[&InstanceSpec { drain: true, retiring: true, ..spec.clone() }]);
    eventually("ten timeouts have passed", || printed(&bench).contains(&"10".to_owned())).await;
    bench.reconcile(&[&InstanceSpec { drain: true, ..spec }]);
    bench.until("stopped", |all| all[0].state == InstanceState::Stopped).await;
    assert_eq!(session(status.pid.unwrap()), 0);
}

#[tokio::test]
async fn each_worker_has_a_host_name_that_resolves_where_the_node_may_mount() {
    let machine = || rustix::system::uname().nodename().to_string_lossy().into_owned();
    let before = machine();
    let bench = Bench::start(policy()).await;
    let is_private = bench.user != UserPolicy::Same && may_mount();
    let resolve = if is_private { "socket.gethostbyname(name); " } else { "" };
    let command = format!(
        "python3 -uc 'import socket, time; name = socket.gethostname(); {resolve}\
         print(\"host\", name); time.sleep(900)'"
    );
    let one = worker(&bench, &command);
    bench.reconcile(&[&one, &InstanceSpec { id: InstanceId(2), ..one.clone() }]);
    bench.until("started", |all| all.len() == 2).await;
    let names = || -> Vec<String> {
        let lines = printed(&bench);
        lines.iter().filter_map(|line| Some(line.strip_prefix("host ")?.to_owned())).collect()
    };
    eventually("both have printed their names", || names().len() == 2).await;
    let mut names = names();
    names.sort();
    assert_eq!(names, if is_private { ["app-pool-1", "app-pool-2"] } else { [&*before; 2] });
    assert_eq!(machine(), before);
    bench.role.stop(Duration::from_secs(30)).await;
}
