//! Read grants: a holder reads without messages, and never misses an acknowledged write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rung_proto::NodeId;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::faulty_log::Bug;
use super::idle::{followers, write};
use super::leases::{messages, store};
use super::run::block_on;
use crate::group::Group;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);
/// How long a grant lasts with the heartbeat of [`store`].
const GRANT: Duration = Duration::from_millis(300);

struct Scene {
    cluster: Arc<Cluster>,
    leader: NodeId,
    holder: NodeId,
    others: Vec<NodeId>,
    term: u64,
}

impl Scene {
    /// The holder is the fastest follower, and has no grant yet.
    async fn new(seed: u64, nodes: u64, voters: u64) -> Self {
        let cluster = Cluster::new(seed, nodes, Bug::None, store());
        cluster.set_adaptive(true);
        cluster.found(voters).await.unwrap();
        sleep(3 * SECOND).await;
        let (leader, life) = cluster.leader().unwrap();
        for id in voters + 1..=nodes {
            life.group.add_learner(NodeId(id), SECOND).await.unwrap();
        }
        for id in 1..=20 {
            write(&life.group, id).await;
        }
        sleep(SECOND).await;
        let mut others = followers(&cluster, leader);
        let state = life.group.0.peers.contacts.state();
        others.sort_by_key(|id| (id.0 > voters, state.peers[id].replication.append_time));
        drop(state);
        let term = life.group.status().borrow().term;
        Self { cluster, leader, holder: others.remove(0), others, term }
    }

    fn group(&self, id: NodeId) -> Group {
        self.cluster.life(id).unwrap().group
    }

    async fn read_often(&self, id: NodeId) {
        for _ in 0..4 {
            self.group(id).leased_barrier(SECOND).await.unwrap();
        }
    }

    async fn acquire_grant(&self) {
        self.read_often(self.holder).await;
        assert!(self.group(self.holder).is_current());
    }

    fn separate(&self, one: &[NodeId], other: &[NodeId]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cluster.links.cut(a, b);
            self.cluster.links.cut(b, a);
        }
    }

    fn isolate_holder(&self) {
        self.separate(&[self.holder], &followers(&self.cluster, self.holder));
    }

    /// The others suspect the leader, while the holder renews its grant if it can.
    async fn assert_grant_ends_before_a_successor_commits(&self) {
        let (deadline, holder) = (Instant::now() + 20 * SECOND, self.group(self.holder));
        let has_successor = |(_, life): &(NodeId, super::cluster::Life)| {
            life.group.status().borrow().committed.is_some_and(|it| it.term > self.term)
        };
        while !self.cluster.running().iter().any(has_successor) {
            assert!(Instant::now() < deadline, "no successor");
            for id in &self.others {
                self.group(*id).suspect_leader(self.leader, *id == self.others[0]).await;
            }
            let _ = holder.leased_barrier(10 * STEP).await;
            sleep(STEP).await;
        }
        assert!(!holder.is_current());
    }
}

fn for_seeds<F: Future<Output = ()>>(test: impl Fn(u64) -> F) {
    (0..4).for_each(|seed| block_on(seed, test(seed)));
}

#[test]
fn a_holder_reads_without_messages_until_the_next_write() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        scene.acquire_grant().await;
        let before = messages(&scene.cluster);
        scene.read_often(scene.holder).await;
        assert_eq!(messages(&scene.cluster), before);
        let (leader, holder) = (scene.group(scene.leader), scene.group(scene.holder));
        write(&leader, 21).await;
        assert!(!holder.is_current());
        assert_eq!(holder.leased_barrier(SECOND).await.ok(), leader.status().borrow().last);
    });
}

#[test]
fn a_follower_that_was_slow_gets_a_grant_when_writes_have_stopped() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        for id in 21..=25 {
            let until = Instant::now() + 100 * STEP;
            scene.cluster.links.buffer_responses(scene.holder, scene.leader, until);
            write(&scene.group(scene.leader), id).await;
            sleep(110 * STEP).await;
        }
        scene.read_often(scene.holder).await;
        assert!(!scene.group(scene.holder).is_current());
        sleep(10 * SECOND).await;
        scene.acquire_grant().await;
    });
}

#[test]
fn a_lost_holder_stalls_one_write_until_its_grant_has_expired() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        scene.acquire_grant().await;
        scene.isolate_holder();
        let began = Instant::now();
        write(&scene.group(scene.leader), 21).await;
        assert!(!scene.group(scene.holder).is_current());
        write(&scene.group(scene.leader), 22).await;
        assert!(began.elapsed() < GRANT * 3 / 2, "{:?}", began.elapsed());
    });
}

#[test]
fn a_delayed_grant_counts_from_its_request() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        scene.acquire_grant().await;
        sleep(GRANT).await;
        let holder = scene.group(scene.holder);
        scene.cluster.links.buffer_responses(
            scene.leader,
            scene.holder,
            Instant::now() + 2 * GRANT,
        );
        let (read, ()) = tokio::join!(holder.leased_barrier(SECOND), async {
            sleep(20 * STEP).await;
            scene.isolate_holder();
            write(&scene.group(scene.leader), 21).await;
        });
        assert!(read.is_ok() && !holder.is_current());
    });
}

#[test]
fn a_leader_that_restarts_during_a_grant_votes_only_after_it() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        // The promise of the third voter expires.
        scene.separate(&[scene.leader], &scene.others);
        sleep(2 * GRANT).await;
        scene.acquire_grant().await;
        scene.cluster.links.mend();
        scene.isolate_holder();
        scene.cluster.crash(scene.leader, false);
        scene.cluster.start(scene.leader).await;
        scene.assert_grant_ends_before_a_successor_commits().await;
    });
}

#[test]
fn with_five_voters_a_grant_ends_with_the_lease_of_the_leader() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 5, 5).await;
        scene.acquire_grant().await;
        scene.separate(&[scene.leader, scene.holder], &scene.others);
        scene.assert_grant_ends_before_a_successor_commits().await;
    });
}

#[test]
fn a_transfer_waits_for_the_grant_of_an_unreachable_holder() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        scene.acquire_grant().await;
        scene.isolate_holder();
        scene.group(scene.leader).transfer_leader(scene.others[0], 2 * SECOND).await.unwrap();
        assert!(!scene.group(scene.holder).is_current());
    });
}

#[test]
fn a_change_of_voters_ends_a_grant() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 3, 3).await;
        scene.acquire_grant().await;
        let leader = scene.group(scene.leader);
        leader.change_voters(&BTreeSet::from([scene.leader]), SECOND).await.unwrap();
        write(&leader, 21).await;
        assert!(!scene.group(scene.holder).is_current());
    });
}

#[test]
fn a_learner_gets_no_grant() {
    for_seeds(|seed| async move {
        let scene = Scene::new(seed, 4, 3).await;
        scene.read_often(NodeId(4)).await;
        assert!(!scene.group(NodeId(4)).is_current());
    });
}
