//! Late followers: what they save, and that neither commits nor elections wait for them.

use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::idle::{followers, start, write};
use super::leases::store;
use super::run::block_on;
use crate::group::Group;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

fn last(cluster: &Cluster, id: NodeId) -> u64 {
    cluster.life(id).unwrap().group.0.log.last_index()
}

/// Returns the leader's replica, the leader, and the prompt and the late follower, which lacks an
/// acknowledged write.
async fn with_late_follower(seed: u64) -> (Arc<Cluster>, Group, [NodeId; 3]) {
    let (cluster, leader, group) = start(seed, store()).await;
    for (_, life) in cluster.running() {
        life.group.allow_late_followers(cluster.ids().into_iter().collect());
    }
    let mut others = followers(&cluster, leader);
    for id in 1..=100 {
        write(&group, id).await;
        others.sort_by_key(|id| last(&cluster, *id));
        if id > 10 && last(&cluster, others[0]) + 2 < last(&cluster, leader) {
            return (cluster, group, [leader, others[1], others[0]]);
        }
    }
    panic!("seed {seed}: no follower is late");
}

#[test]
fn a_late_follower_gets_many_entries_in_one_message() {
    block_on(0, async {
        let (cluster, group, [leader, _, late]) = with_late_follower(0).await;
        let sent = || group.message_counts().find(|it| it.0 == "entries").unwrap().1 / 2;
        let before = sent();
        for id in 101..=200 {
            write(&group, id).await;
        }
        assert!(sent() - before < 120, "{} messages", sent() - before);
        sleep(110 * STEP).await;
        assert_eq!(last(&cluster, late), last(&cluster, leader));
    });
}

#[test]
fn a_stopped_prompt_follower_delays_one_commit_briefly() {
    block_on(0, async {
        let (cluster, group, [_, prompt, _]) = with_late_follower(0).await;
        cluster.links.pause(prompt, 10 * SECOND);
        for id in 101..=120 {
            let began = Instant::now();
            write(&group, id).await;
            assert!(
                began.elapsed() < if id == 101 { 30 } else { 10 } * STEP,
                "{id}: {:?}",
                began.elapsed()
            );
        }
    });
}

#[test]
fn a_read_and_a_transfer_do_not_wait_for_the_batch() {
    for reads in [true, false] {
        block_on(0, async {
            let (cluster, group, [_, _, late]) = with_late_follower(0).await;
            if reads {
                let index = cluster.life(late).unwrap().group.leased_barrier(15 * STEP).await;
                assert_eq!(index.ok(), group.status().borrow().last);
            } else {
                group.transfer_leader(late, 40 * STEP).await.unwrap();
            }
        });
    }
}

#[test]
fn the_prompt_follower_campaigns_when_the_late_one_would() {
    block_on(0, async {
        let (cluster, _, [leader, prompt, late]) = with_late_follower(0).await;
        cluster.crash(leader, true);
        // Well before an election timeout.
        let deadline = Instant::now() + SECOND / 2;
        while cluster.leader().is_none_or(|(id, _)| id != prompt) {
            assert!(Instant::now() < deadline, "no successor");
            for id in [prompt, late] {
                cluster.life(id).unwrap().group.suspect_leader(leader, id == late).await;
            }
            sleep(25 * STEP).await;
        }
    });
}
