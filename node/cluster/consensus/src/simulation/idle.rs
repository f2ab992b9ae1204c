//! Sleeping groups: their cost, their leases and their failovers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_proto::{GroupId, NodeId, encoding};
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, GROUP, config};
use super::faulty_log::Bug;
use super::machine::{Command, Machine};
use super::overload::time_to_replace;
use super::run::block_on;
use super::suspicion::led;
use crate::config::GroupConfig;
use crate::group::Group;

const SECOND: Duration = Duration::from_secs(1);

fn sleepy() -> GroupConfig {
    GroupConfig { sleep_after: Some(SECOND / 2), ..config() }
}

async fn until_asleep(cluster: &Cluster) {
    let deadline = Instant::now() + 20 * SECOND;
    let groups = || cluster.running().into_iter().flat_map(|(_, life)| life.consensus.groups());
    while !groups().all(|group| group.is_asleep()) {
        assert!(Instant::now() < deadline, "the groups stay awake");
        sleep(SECOND / 10).await;
    }
    // openraft's own leases and timeouts expire.
    sleep(SECOND).await;
}

/// Returns three idle voters, the leader and its replica.
pub(super) async fn start(seed: u64, config: GroupConfig) -> (Arc<Cluster>, NodeId, Group) {
    let sleeps = config.sleep_after.is_some();
    let cluster = Cluster::new(seed, 3, Bug::None, config);
    cluster.set_adaptive(true);
    cluster.found(3).await.unwrap();
    sleep(SECOND).await;
    if sleeps {
        until_asleep(&cluster).await;
    }
    let (leader, _) = led(&cluster, seed).await;
    let group = cluster.life(leader).unwrap().group;
    (cluster, leader, group)
}

/// Adds a group with the same voters, and returns its replica on `leader`.
async fn add_group(cluster: &Cluster, id: u64, leader: NodeId) -> Group {
    for (_, life) in cluster.running() {
        let machine = Machine { state: Arc::default(), ledger: Arc::default(), own: None };
        life.consensus.open(GroupConfig { group: GroupId(id), ..sleepy() }, machine).await.unwrap();
    }
    let consensus = cluster.life(leader).unwrap().consensus;
    let group = consensus.group(GroupId(id)).unwrap();
    consensus.initialize(&group, &cluster.ids().into_iter().collect()).await.unwrap();
    until_asleep(cluster).await;
    group
}

pub(super) async fn write(group: &Group, id: u64) {
    let payload = Bytes::from(encoding::encode(&Command { key: 0, id }));
    group.propose(payload, SECOND).await.unwrap();
}

pub(super) fn followers(cluster: &Cluster, leader: NodeId) -> Vec<NodeId> {
    cluster.ids().into_iter().filter(|id| *id != leader).collect()
}

#[test]
fn sleeping_groups_share_one_heartbeat_and_run_no_timer() {
    block_on(0, async {
        let (cluster, leader, group) = start(0, sleepy()).await;
        for id in 10..14 {
            add_group(&cluster, id, leader).await;
        }
        let mut statuses: Vec<_> = cluster.running().iter().map(|it| it.1.group.status()).collect();
        statuses.iter_mut().for_each(|status| status.mark_unchanged());
        let before = cluster.links.calls();
        sleep(5 * SECOND).await;
        // 20 per second to each of two peers.
        assert!((190..=202).contains(&(cluster.links.calls() - before)));
        // Every tick of openraft would publish a status.
        assert!(statuses.iter().all(|status| !status.has_changed().unwrap()));
        assert!(group.status().borrow().millis_since_quorum().unwrap() < 100);
        for life in led(&cluster, 0).await.1 {
            assert!(life.group.silent_leader().unwrap().1 < SECOND / 10);
            life.group.read_barrier(SECOND).await.unwrap();
        }
        assert!(group.is_asleep(), "a read woke the group");
        write(&group, 1).await;
        until_asleep(&cluster).await;
        group.transfer_leader(followers(&cluster, leader)[0], SECOND / 2).await.unwrap();
    });
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    Exit,
    PowerLoss,
    Pause,
    InboundCut,
}

async fn failover(seed: u64, config: GroupConfig, fault: Fault) -> Duration {
    let (cluster, leader, _) = start(seed, config).await;
    let (_, others) = led(&cluster, seed).await;
    match fault {
        Fault::Exit | Fault::PowerLoss => cluster.crash(leader, fault == Fault::PowerLoss),
        Fault::Pause => cluster.links.pause(leader, 60 * SECOND),
        Fault::InboundCut => cluster.ids().into_iter().for_each(|id| cluster.links.cut(id, leader)),
    }
    let hint = async || {
        if fault == Fault::Exit {
            others[1].group.suspect_leader(leader, false).await;
            others[0].group.suspect_leader(leader, true).await;
        }
    };
    time_to_replace(&cluster, leader, hint).await
}

#[test]
fn a_sleeping_leader_is_replaced_as_fast_as_an_awake_one() {
    for fault in [Fault::Exit, Fault::PowerLoss, Fault::Pause, Fault::InboundCut] {
        let [awake, asleep] = [config, sleepy].map(|config| {
            let mut times = [0, 1, 2, 3, 4].map(|it| block_on(it, failover(it, config(), fault)));
            times.sort();
            times
        });
        println!("{fault:?}: awake {awake:?}, asleep {asleep:?}");
        assert!(asleep[2].abs_diff(awake[2]) <= SECOND / 10, "{fault:?}");
    }
}

#[test]
fn a_group_that_its_leader_closes_or_restarts_elects_another() {
    block_on(0, async {
        let (cluster, leader, _) = start(0, sleepy()).await;
        let other = add_group(&cluster, 10, leader).await;
        cluster.life(leader).unwrap().consensus.close(GROUP).await;
        assert!(time_to_replace(&cluster, leader, async || {}).await < SECOND);
        assert!(other.is_asleep() && other.status().borrow().is_leader());
    });
    block_on(1, async {
        let (cluster, leader, _) = start(1, sleepy()).await;
        cluster.crash(leader, false);
        cluster.start(leader).await;
        sleep(SECOND).await;
        write(&cluster.leader().unwrap().1.group, 1).await;
    });
}

#[test]
fn one_follower_neither_wakes_nor_deposes_a_sleeping_leader() {
    block_on(0, async {
        let (cluster, leader, group) = start(0, sleepy()).await;
        let (follower, term) = (followers(&cluster, leader)[0], group.status().borrow().term);
        cluster.life(follower).unwrap().group.suspect_leader(leader, true).await;
        cluster.links.cut(leader, follower);
        sleep(3 * SECOND).await;
        assert!(group.is_asleep());
        cluster.links.mend();
        // The follower restarts without the commit index, and then without an entry.
        for id in [None, Some(1)] {
            cluster.crash(follower, true);
            if let Some(id) = id {
                write(&group, id).await;
            }
            until_asleep(&cluster).await;
            cluster.start(follower).await;
            until_asleep(&cluster).await;
            let status = cluster.life(follower).unwrap().group.status().borrow().clone();
            assert_eq!((status.term, status.applied), (term, group.status().borrow().applied));
        }
    });
}

#[test]
fn a_leader_whose_transfer_was_lost_does_not_sleep() {
    block_on(0, async {
        let config = GroupConfig { sleep_after: Some(Duration::ZERO), ..config() };
        let (cluster, leader, group) = start(0, config).await;
        let target = followers(&cluster, leader)[0];
        cluster.links.cut(leader, target);
        group.transfer_leader(target, SECOND / 20).await.unwrap_err();
        cluster.links.mend();
        assert!(time_to_replace(&cluster, leader, async || {}).await < 2 * SECOND);
    });
}

#[test]
fn a_transfer_to_an_abstaining_replica_ends_without_the_third_voter() {
    for seed in 0..12 {
        block_on(seed, async {
            let (cluster, leader, group) = start(seed, sleepy()).await;
            let others = followers(&cluster, leader);
            cluster.crash(others[1], true);
            write(&group, 1).await;
            cluster.links.cut(others[0], leader);
            let target = cluster.life(others[0]).unwrap().group;
            target.abstain_until_current();
            group.transfer_leader(others[0], SECOND / 20).await.unwrap_err();
            cluster.links.mend();
            let elapsed = time_to_replace(&cluster, leader, async || {}).await;
            assert!(elapsed < 10 * SECOND, "seed {seed}: {elapsed:?}");
            target.read_barrier(SECOND).await.unwrap();
        });
    }
}

/// The responses are delayed, so the old leader keeps sending heartbeats after the election.
#[test]
fn shared_heartbeats_do_not_confirm_a_deposed_leader() {
    for seed in 0..4 {
        block_on(seed, async {
            let config = GroupConfig { election: (3 * SECOND / 2, 2 * SECOND), ..sleepy() };
            let (cluster, leader, group) = start(seed, config).await;
            let (_, others) = led(&cluster, seed).await;
            let resumed = Instant::now() + SECOND;
            for follower in followers(&cluster, leader) {
                cluster.links.buffer_responses(follower, leader, resumed);
            }
            sleep(SECOND / 5).await;
            cluster.ids().into_iter().for_each(|id| cluster.links.cut(id, leader));
            let hint = async || {
                others[1].group.suspect_leader(leader, false).await;
                others[0].group.suspect_leader(leader, true).await;
            };
            time_to_replace(&cluster, leader, hint).await;
            let elected = Instant::now();
            assert!(elected < resumed, "seed {seed}");
            let last = group.status().borrow().applied.unwrap();
            assert!(!others.iter().any(|life| life.group.follow_asleep(elected, leader, last)));
            assert!(group.read_barrier(SECOND).await.is_err(), "seed {seed}");
            let acknowledged = group.status().borrow().quorum_acknowledged.unwrap();
            assert!((resumed - SECOND..elected).contains(&acknowledged), "seed {seed}");
        });
    }
}

#[test]
fn nodes_that_closed_the_group_do_not_renew_its_lease() {
    block_on(0, async {
        let (cluster, leader, group) = start(0, sleepy()).await;
        for life in led(&cluster, 0).await.1 {
            life.consensus.close(GROUP).await;
        }
        sleep(SECOND).await;
        assert!(group.status().borrow().millis_since_quorum() >= Some(1000), "node {leader}");
        let refused = group.propose(Bytes::new(), SECOND).await;
        assert!(matches!(refused, Err(crate::ProposeError::NoQuorum { .. })), "{refused:?}");
    });
}
