//! Crashes of the actors that own processes.

use std::time::Duration;

use rung_api::soft::InstanceState;

use crate::bench::{Bench, eventually, get, policy, session};

#[tokio::test]
async fn a_crashed_actor_leaves_no_process_and_its_instance_serves_again() {
    let bench = Bench::start(policy()).await;
    let spec = bench.spec(1, &[("FORK", "1")]);
    bench.reconcile(&[&spec]);
    for actor in ["instance:app.1", "instances"] {
        let pid = bench.healthy(1).await.0.pid.unwrap();
        bench.actors.crash(actor).unwrap();
        bench
            .until("restarted", |all| all.iter().any(|it| it.pid.is_some_and(|it| it != pid)))
            .await;
        assert_eq!(session(pid), 0, "{actor}");
        let (_, address) = bench.healthy(1).await;
        assert_eq!(get(address, "/").await.unwrap().0, 200, "{actor}");
    }
    bench.role.stop(Duration::from_secs(30)).await;
    assert_eq!(std::fs::read_dir(bench.root.join("web/run")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_crash_during_a_launch_kills_the_test_command() {
    let bench = Bench::start(policy()).await;
    let spec = bench.spec_with(1, &[], "test = \"echo $$; sleep 1000 & sleep 1000\"");
    bench.reconcile(&[&spec]);
    let pids = || -> Vec<u32> {
        let lines = bench.role.logs("app").map(|log| log.tail(10, None)).unwrap_or_default();
        lines.iter().filter_map(|line| line.text.parse().ok()).collect()
    };
    eventually("tested", || pids().len() == 1).await;
    assert!(session(pids()[0]) > 0);
    bench.actors.crash("instance:app.1").unwrap();
    eventually("tested again", || pids().len() == 2).await;
    assert_eq!(session(pids()[0]), 0);
    bench.role.stop(Duration::ZERO).await;
    bench.until("stopped", Vec::is_empty).await;
    assert_eq!(session(pids()[1]), 0);
}

#[tokio::test]
async fn a_crash_during_a_drain_starts_no_new_process() {
    let bench = Bench::start(policy()).await;
    bench.reconcile(&[&bench.spec(1, &[])]);
    let pid = bench.healthy(1).await.0.pid.unwrap();
    let _balancer = bench.let_go.clone().acquire_owned().await.unwrap();
    bench.reconcile(&[]);
    bench.until("draining", |all| all[0].state == InstanceState::Draining).await;
    bench.actors.crash("instance:app.1").unwrap();
    bench.until("forgotten", Vec::is_empty).await;
    assert_eq!((session(pid), bench.role.metrics().starts), (0, 1));
}
