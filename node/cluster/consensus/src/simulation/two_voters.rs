//! Reads on the leader of two voters, which need no response from the other voter.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_proto::{NodeId, encoding};
use tokio::time::sleep;

use super::cluster::{Cluster, Life, config};
use super::faulty_log::Bug;
use super::machine::Command;
use super::run::block_on;

/// Longer than an election.
const TIMEOUT: Duration = Duration::from_secs(2);

async fn write(life: &Life, id: u64) -> bool {
    let payload = Bytes::from(encoding::encode(&Command { key: 0, id }));
    life.group.propose(payload, TIMEOUT).await.is_ok()
}

async fn read(life: &Life) -> Option<u64> {
    life.group.freshness_barrier(TIMEOUT).await.ok()?;
    Some(life.registers.lock().unwrap().last[&0].0)
}

/// Three nodes, of which the first `voters` vote, and their leader after it has written 1.
async fn start(seed: u64, voters: u64) -> (Arc<Cluster>, NodeId, Life) {
    let cluster = Cluster::new(seed, 3, Bug::None, config());
    cluster.found(voters).await.expect("the group is created");
    sleep(TIMEOUT).await;
    let (leader, life) = cluster.leader().expect("a leader");
    assert!(write(&life, 1).await, "seed {seed}");
    (cluster, leader, life)
}

/// A voter other than the leader.
fn follower(leader: NodeId) -> NodeId {
    NodeId(if leader.0 == 1 { 2 } else { 1 })
}

#[test]
fn the_last_leader_of_two_voters_reads_only_committed_writes_until_it_restarts() {
    block_on(0, async {
        let (cluster, leader, life) = start(0, 2).await;
        cluster.crash(follower(leader), true);
        assert!(!write(&life, 2).await);
        assert_eq!(read(&life).await, Some(1));
        assert!(life.group.read_barrier(TIMEOUT).await.is_err());
        assert!(life.group.transfer_leader(follower(leader), TIMEOUT).await.is_err());
        assert_eq!(read(&life).await, Some(1));

        cluster.crash(leader, true);
        cluster.start(leader).await;
        sleep(TIMEOUT).await;
        assert_eq!(read(&cluster.life(leader).unwrap()).await, None);
    });
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    Transfer,
    AddVoter,
    RemoveVoter,
}

/// Isolates the leader during a change. Returns whether it then serves reads, and whether another
/// node has become the leader.
async fn isolate_during(seed: u64, change: Change, delay: Duration) -> (bool, bool) {
    let voters = if change == Change::RemoveVoter { 3 } else { 2 };
    let (cluster, leader, life) = start(seed, voters).await;
    let mut target = BTreeSet::from([leader, follower(leader)]);
    if change == Change::AddVoter {
        life.group.add_learner(NodeId(3), TIMEOUT).await.unwrap();
        life.group.wait_until_caught_up(NodeId(3), TIMEOUT).await.unwrap();
        target.insert(NodeId(3));
    }
    let group = life.group.clone();
    tokio::spawn(async move {
        match change {
            Change::Transfer => group.transfer_leader(follower(leader), TIMEOUT).await,
            _ => group.change_voters(&target, TIMEOUT).await,
        }
    });
    sleep(delay).await;
    for other in cluster.ids() {
        cluster.links.cut(leader, other);
        cluster.links.cut(other, leader);
    }
    sleep(TIMEOUT).await;
    (read(&life).await.is_some(), cluster.leader().is_some_and(|(node, _)| node != leader))
}

#[test]
fn a_leader_that_is_isolated_during_a_change_never_reads_beside_a_successor() {
    for change in [Change::Transfer, Change::AddVoter, Change::RemoveVoter] {
        let outcomes = BTreeSet::from_iter(
            (0..30)
                .chain([500])
                .map(|ms| block_on(1, isolate_during(1, change, Duration::from_millis(ms)))),
        );
        assert!(!outcomes.contains(&(true, true)), "{change:?}");
        let spans_change = outcomes.contains(&(true, false)) && outcomes.contains(&(false, true));
        assert!(spans_change, "{change:?}: {outcomes:?}");
    }
}
