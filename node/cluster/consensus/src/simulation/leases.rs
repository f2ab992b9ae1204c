//! Read leases: no successor commits while the old leader still reads under its lease.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, config};
use super::idle::{followers, start, write};
use super::run::block_on;
use crate::config::GroupConfig;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

pub(super) fn store() -> GroupConfig {
    let heartbeat = Duration::from_millis(250);
    let (sleep_after, commit_delay) = (Some(heartbeat), Some(Duration::from_millis(40)));
    GroupConfig { heartbeat, election: (SECOND, 2 * SECOND), sleep_after, commit_delay, ..config() }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    /// A firewall makes the followers believe that the leader has exited.
    Reject,
    RejectAndRestart,
    /// The old leader never learns the result.
    Transfer,
}

async fn replace_leader(seed: u64, event: Event) {
    let (cluster, leader, group) = start(seed, store()).await;
    write(&group, 1).await;
    group.read_barrier(SECOND).await.unwrap();
    assert!(group.is_current(), "seed {seed}");
    let (others, term) = (followers(&cluster, leader), group.status().borrow().term);
    for id in &others {
        cluster.links.cut(*id, leader);
        if event != Event::Transfer {
            cluster.links.cut(leader, *id);
        }
        if event == Event::RejectAndRestart {
            cluster.crash(*id, false);
            cluster.start(*id).await;
        }
    }
    if event == Event::Transfer {
        group.transfer_leader(others[0], STEP).await.unwrap_err();
    } else {
        for (id, campaigns) in others.iter().zip([false, true]) {
            cluster.life(*id).unwrap().group.suspect_leader(leader, campaigns).await;
        }
    }
    let deadline = Instant::now() + 20 * SECOND;
    let has_successor = |id| {
        let committed = cluster.life(id).unwrap().group.status().borrow().committed;
        committed.is_some_and(|it| it.term > term)
    };
    while !others.iter().copied().any(has_successor) {
        assert!(Instant::now() < deadline, "seed {seed}: no successor after {event:?}");
        sleep(STEP).await;
    }
    assert!(group.leased_barrier(STEP).await.is_err(), "seed {seed}: stale after {event:?}");
}

#[test]
fn a_lease_ends_before_a_successor_commits() {
    for event in [Event::Reject, Event::RejectAndRestart, Event::Transfer] {
        (0..6).for_each(|seed| block_on(seed, replace_leader(seed, event)));
    }
}

pub(super) fn messages(cluster: &Cluster) -> u64 {
    let lives = cluster.running();
    lives.iter().flat_map(|(_, life)| life.group.message_counts()).map(|(_, count)| count).sum()
}

#[test]
fn an_idle_group_reads_and_commits_without_a_wakeup_round() {
    block_on(0, async {
        let (cluster, leader, group) = start(0, store()).await;
        let follower = cluster.life(followers(&cluster, leader)[0]).unwrap().group;
        let cost = async |operation: futures_util::future::LocalBoxFuture<'_, ()>| {
            sleep(10 * SECOND).await;
            let before = messages(&cluster);
            operation.await;
            sleep(SECOND).await;
            messages(&cluster) - before
        };
        let read = async |group: &crate::Group| assert!(group.leased_barrier(SECOND).await.is_ok());
        assert_eq!(cost(Box::pin(read(&group))).await, 0);
        assert_eq!(cost(Box::pin(read(&follower))).await, 2);
        assert_eq!(cost(Box::pin(write(&group, 1))).await, 6);
        let strict = async { assert!(group.freshness_barrier(SECOND).await.is_ok()) };
        assert_eq!(cost(Box::pin(strict)).await, 4);
        assert!(group.is_asleep());
    });
}

#[test]
fn followers_apply_bounded_batches_and_still_read_current_data() {
    block_on(0, async {
        let commit_delay = Some(store().heartbeat);
        let config = GroupConfig { batches_commits: true, commit_delay, ..store() };
        let (cluster, leader, group) = start(0, config).await;
        let follower = cluster.life(followers(&cluster, leader)[0]).unwrap().group;
        let applied = |group: &crate::Group| group.status().borrow().applied.unwrap().index;
        sleep(10 * SECOND).await;
        let mut positions = Vec::new();
        for number in 1..=36 {
            write(&group, number).await;
            positions.push(applied(&follower));
            assert!(applied(&group) - applied(&follower) <= 10, "{positions:?}");
        }
        positions.dedup();
        assert!(positions.len() <= 8, "{positions:?}");
        sleep(STEP).await;
        assert_eq!(follower.leased_barrier(20 * STEP).await.unwrap(), applied(&group));
        write(&group, 37).await;
        sleep(store().heartbeat + 20 * STEP).await;
        assert_eq!(applied(&follower), applied(&group));
    });
}
