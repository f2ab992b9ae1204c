//! A deposed leader receives responses that its followers sent before the election.

use std::time::Duration;

use bytes::Bytes;
use rung_proto::encoding;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cluster::{Cluster, Life, config};
use super::faulty_log::Bug;
use super::machine::Command;
use super::run::block_on;
use super::suspicion::led;
use crate::config::GroupConfig;

const SEEDS: std::ops::Range<u64> = 0..8;
/// Longer than a round trip with the slowest simulated disk.
const ROUND_TRIP: Duration = Duration::from_millis(200);

#[derive(PartialEq, Eq, Debug)]
struct Outcome {
    served_read: bool,
    renewed_lease: bool,
}

async fn write(life: &Life, id: u64) -> bool {
    let payload = Bytes::from(encoding::encode(&Command { key: 0, id }));
    life.group.propose(payload, ROUND_TRIP).await.is_ok()
}

/// The first late response commits an entry, which creates a commit-only request for the other
/// follower. That follower's late response must not count as a response to this request.
async fn read_on_deposed_leader(seed: u64) -> Outcome {
    // Append requests time out after 8 s, which leaves time for the election.
    let election = (Duration::from_secs(1), Duration::from_secs(2));
    let cluster = Cluster::new(seed, 3, Bug::None, GroupConfig { election, ..config() });
    cluster.found(3).await.expect("the group is created");
    sleep(election.1).await;
    let (leader, others) = led(&cluster, seed).await;
    let deposed = cluster.life(leader).expect("the leader runs");
    assert!(write(&deposed, 1).await, "seed {seed}");
    sleep(ROUND_TRIP).await;

    let followers: Vec<_> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let resumed = Instant::now() + Duration::from_secs(7);
    cluster.links.buffer_responses(followers[0], leader, resumed);
    cluster.links.buffer_responses(followers[1], leader, resumed + ROUND_TRIP);
    assert!(!write(&deposed, 2).await, "seed {seed}");
    for follower in followers {
        cluster.links.cut(leader, follower);
        cluster.links.cut(follower, leader);
    }
    let isolated = Instant::now();

    others[1].group.suspect_leader(leader, false).await;
    others[0].group.suspect_leader(leader, true).await;
    let failover = async {
        while !write(&others[0], 3).await && !write(&others[1], 4).await {
            sleep(ROUND_TRIP).await;
        }
    };
    timeout_at(resumed - ROUND_TRIP, failover).await.expect("a new leader commits a write");

    sleep_until(resumed - ROUND_TRIP).await;
    let read = deposed.group.read_barrier(ROUND_TRIP * 3).await;
    sleep(ROUND_TRIP).await;
    assert_eq!(deposed.registers.lock().unwrap().last[&0].0, 2, "seed {seed}");
    let acknowledged = deposed.group.status().borrow().quorum_acknowledged;
    Outcome { served_read: read.is_ok(), renewed_lease: acknowledged > Some(isolated) }
}

#[test]
fn late_responses_do_not_confirm_a_deposed_leader() {
    for seed in SEEDS {
        let outcome = block_on(seed, read_on_deposed_leader(seed));
        assert_eq!(outcome, Outcome { served_read: false, renewed_lease: false }, "seed {seed}");
    }
}
