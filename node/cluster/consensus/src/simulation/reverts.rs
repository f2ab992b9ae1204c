//! A voter forgets several elections unnoticed, and the only other witness of them returns later.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_proto::{NodeId, encoding};
use tokio::time::sleep;

use super::cluster::{Cluster, config};
use super::faulty_log::Bug;
use super::machine::Command;
use super::run::block_on;

/// Longer than an election.
const TIMEOUT: Duration = Duration::from_secs(3);
const RETURNING: NodeId = NodeId(1);
const ABSENT: NodeId = NodeId(2);
const REVERTED: NodeId = NodeId(3);

async fn write(cluster: &Cluster, nodes: [NodeId; 2], id: u64) {
    sleep(TIMEOUT).await;
    let mut groups = nodes.into_iter().map(|node| cluster.life(node).unwrap().group);
    let leader = groups.find(|it| it.status().borrow().is_leader()).expect("a leader");
    let payload = Bytes::from(encoding::encode(&Command { key: 0, id }));
    leader.propose(payload, TIMEOUT).await.unwrap();
}

fn isolate(cluster: &Cluster, node: NodeId) {
    for other in cluster.ids().into_iter().filter(|it| *it != node) {
        cluster.links.cut(node, other);
        cluster.links.cut(other, node);
    }
}

/// Two voters write 1 to 20 over several terms, and `RETURNING` leads the last.
async fn history_without_one_voter(seed: u64) -> Arc<Cluster> {
    let cluster = Cluster::new(seed, 3, Bug::None, config());
    cluster.set_adaptive(seed.is_multiple_of(2));
    cluster.found(3).await.expect("the group is created");
    sleep(TIMEOUT).await;
    cluster.crash(ABSENT, true);
    sleep(TIMEOUT).await;
    for to in [REVERTED, RETURNING].repeat(4) {
        let (leader, life) = cluster.leader().expect("a leader");
        if leader != to {
            life.group.transfer_leader(to, TIMEOUT).await.unwrap();
        }
        sleep(TIMEOUT).await;
    }
    for id in 1..=20 {
        write(&cluster, [RETURNING, REVERTED], id).await;
    }
    cluster
}

async fn assert_reads(cluster: &Cluster, node: NodeId, id: u64, seed: u64) {
    let life = cluster.life(node).unwrap();
    assert_eq!(life.group.divergence(), None, "seed {seed}");
    life.group.read_barrier(TIMEOUT).await.unwrap();
    assert_eq!(life.registers.lock().unwrap().last[&0].0, id, "seed {seed}");
}

#[test]
fn a_lost_history_with_a_higher_term_yields_to_the_live_one() {
    for seed in 0..16 {
        block_on(seed, async {
            let cluster = history_without_one_voter(seed).await;
            isolate(&cluster, RETURNING);
            // Otherwise it returns as a leader.
            if seed % 4 < 2 {
                cluster.crash(RETURNING, true);
            }
            cluster.crash(REVERTED, true);
            cluster.erase(REVERTED);
            cluster.start(REVERTED).await;
            cluster.start(ABSENT).await;
            write(&cluster, [ABSENT, REVERTED], 100).await;
            cluster.links.mend();
            cluster.start(RETURNING).await;
            sleep(TIMEOUT).await;
            assert_reads(&cluster, ABSENT, 100, seed).await;
            assert_reads(&cluster, REVERTED, 100, seed).await;
            assert!(cluster.life(RETURNING).unwrap().group.divergence().is_some(), "seed {seed}");
        });
    }
}

#[test]
fn without_a_revert_a_stale_leader_follows_its_successor() {
    for seed in 0..8 {
        block_on(seed, async {
            let cluster = history_without_one_voter(seed).await;
            isolate(&cluster, RETURNING);
            cluster.start(ABSENT).await;
            write(&cluster, [ABSENT, REVERTED], 100).await;
            cluster.links.mend();
            sleep(TIMEOUT).await;
            for node in cluster.ids() {
                assert_reads(&cluster, node, 100, seed).await;
            }
        });
    }
}
