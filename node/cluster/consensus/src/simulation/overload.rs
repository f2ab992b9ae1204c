//! Adaptive elections: slow leaders stay, dead and deaf ones are replaced.

use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, config};
use super::faulty_log::Bug;
use super::run::block_on;
use super::suspicion::led;

const SEEDS: std::ops::Range<u64> = 0..2;

async fn start(seed: u64, is_adaptive: bool) -> Arc<Cluster> {
    let cluster = Cluster::new(seed, 3, Bug::None, config());
    cluster.set_adaptive(is_adaptive);
    cluster.found(3).await.expect("a new group");
    cluster
}

/// Stalls whichever node leads, for up to 1.2 s at a time. Returns the number of elections.
async fn stall_leaders(cluster: &Arc<Cluster>, seed: u64, rounds: u64) -> u64 {
    let term = || cluster.running().iter().map(|(_, life)| life.group.status().borrow().term).max();
    led(cluster, seed).await;
    let before = term();
    for round in 0..rounds {
        let stall = Duration::from_millis(300 + (seed + round) * 370 % 900);
        cluster.links.pause(led(cluster, seed).await.0, stall);
        sleep(stall + Duration::from_secs(1)).await;
    }
    term().unwrap() - before.unwrap()
}

pub(super) async fn time_to_replace(
    cluster: &Cluster,
    leader: NodeId,
    mut poll: impl AsyncFnMut(),
) -> Duration {
    let began = Instant::now();
    let is_replaced = || {
        let running = cluster.running();
        running.iter().any(|(id, life)| *id != leader && life.group.status().borrow().is_leader())
    };
    while !is_replaced() {
        assert!(began.elapsed() < Duration::from_secs(60), "the leader is never replaced");
        poll().await;
        sleep(Duration::from_millis(10)).await;
    }
    began.elapsed()
}

#[test]
fn repeated_stalls_stop_causing_elections() {
    for seed in SEEDS {
        block_on(seed, async {
            let fixed = stall_leaders(&start(seed, false).await, seed, 12).await;
            assert!(fixed >= 8, "seed {seed}: the stalls caused only {fixed} elections");
        });
        block_on(seed, async {
            let cluster = start(seed, true).await;
            let learning = stall_leaders(&cluster, seed, 6).await;
            let later = stall_leaders(&cluster, seed, 24).await;
            assert!(learning <= 5 && later == 0, "seed {seed}: {learning}, then {later}");
        });
    }
}

#[test]
fn a_leader_whose_process_exited_is_replaced_at_once_after_overload() {
    for seed in SEEDS {
        block_on(seed, async {
            let cluster = start(seed, true).await;
            stall_leaders(&cluster, seed, 8).await;
            let (leader, others) = led(&cluster, seed).await;
            cluster.crash(leader, false);
            let hint = async || {
                others[1].group.suspect_leader(leader, false).await;
                others[0].group.suspect_leader(leader, true).await;
            };
            let took = time_to_replace(&cluster, leader, hint).await;
            assert!(took < Duration::from_millis(300), "seed {seed}: {took:?}");
        });
    }
}

#[test]
fn a_leader_that_receives_nothing_is_replaced_after_overload() {
    for seed in SEEDS {
        block_on(seed, async {
            let cluster = start(seed, true).await;
            stall_leaders(&cluster, seed, 8).await;
            let (leader, _) = led(&cluster, seed).await;
            cluster.ids().into_iter().for_each(|id| cluster.links.cut(id, leader));
            let took = time_to_replace(&cluster, leader, async || {}).await;
            assert!(took < Duration::from_secs(5), "seed {seed}: {took:?}");
        });
    }
}
