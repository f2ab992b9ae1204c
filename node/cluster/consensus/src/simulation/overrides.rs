//! Behavior in which this crate overrides openraft's.

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use rung_proto::NodeId;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, config};
use super::faulty_log::Bug;
use super::run::block_on;
use super::suspicion::led;
use crate::group::Group;
use crate::message::{Answer, Ballot, Request};
use crate::raft_types::{RaftEntry, log_id};
use crate::status::Position;

const SEED: u64 = 0;

/// Three voters whose logs are equal, their leader's ballot, and the followers.
async fn settled() -> (Arc<Cluster>, Ballot, [Group; 2]) {
    let cluster = Cluster::new(SEED, 3, Bug::None, config());
    cluster.found(3).await.expect("a new group");
    sleep(Duration::from_secs(2)).await;
    let (_, followers) = led(&cluster, SEED).await;
    let followers = [0, 1].map(|it| followers[it].group.clone());
    (cluster, followers[0].0.log.ballot().unwrap(), followers)
}

async fn grants(voter: &Group, candidate: NodeId, request: Request) -> bool {
    match voter.answer(candidate, request, Vec::new(), None).await {
        Ok(Answer::Vote { granted, .. }) => granted,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lost_heartbeat_causes_no_election() {
    block_on(SEED, async {
        let (cluster, leader, followers) = settled().await;
        followers.iter().for_each(|it| cluster.links.cut(leader.node, it.0.node));
        sleep(config().heartbeat * 3 / 2).await;
        cluster.links.mend();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(followers[0].0.log.ballot(), Some(leader));
    });
}

#[test]
fn a_transfer_overrides_only_the_lease_of_an_earlier_term() {
    block_on(SEED, async {
        let (_cluster, leader, [voter, candidate]) = settled().await;
        let (node, last) = (candidate.0.node, candidate.0.log.last());
        let vote = |term, transfer| {
            let ballot = Ballot { term, node, granted: false };
            grants(&voter, node, Request::Vote { ballot, last, transfer })
        };
        assert!(!vote(leader.term + 1, false).await);
        assert!(!vote(leader.term, true).await);
        assert!(vote(leader.term + 1, true).await);
    });
}

#[test]
fn a_restarted_follower_votes_before_it_has_heard_a_leader() {
    block_on(SEED, async {
        let (cluster, leader, [voter, candidate]) = settled().await;
        let (node, last) = (candidate.0.node, candidate.0.log.last());
        let ballot = Ballot { term: leader.term + 1, node, granted: false };
        let pre_vote = |ballot, last| Request::PreVote { ballot, last, transfer: false };
        assert!(!grants(&voter, node, pre_vote(ballot, last)).await);
        cluster.ids().into_iter().for_each(|id| cluster.crash(id, false));
        cluster.start(voter.0.node).await;
        let voter = cluster.life(voter.0.node).unwrap().group;
        assert!(!grants(&voter, node, pre_vote(ballot, None)).await);
        assert!(
            !grants(&voter, node, pre_vote(Ballot { term: leader.term, ..ballot }, last)).await
        );
        assert!(grants(&voter, node, pre_vote(ballot, last)).await);
        let began = Instant::now();
        assert!(grants(&voter, node, Request::Vote { ballot, last, transfer: false }).await);
        assert!(began.elapsed() > Duration::from_millis(400), "it must wait out its promise");
    });
}

#[test]
fn a_heartbeat_is_confirmed_only_after_earlier_entries_are_synced() {
    block_on(SEED, async {
        let (_cluster, ballot, [follower, _]) = settled().await;
        let previous = follower.0.log.last();
        let next = Position { term: ballot.term, index: previous.unwrap().index + 1 };
        let append = async |entries: Vec<RaftEntry>| {
            let count = u32::try_from(entries.len()).unwrap();
            let request = Request::Append { ballot, previous, commit: None, entries: count };
            let answer = follower.answer(ballot.node, request, entries, None).await;
            assert_eq!(answer.unwrap(), Answer::Appended);
            Instant::now()
        };
        let heartbeat = async {
            // The entry reaches the log's queue, but the virtual clock does not advance.
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            append(Vec::new()).await
        };
        let entry = RaftEntry { log_id: log_id(next), payload: EntryPayload::Blank };
        let (synced, confirmed) = tokio::join!(append(vec![entry]), heartbeat);
        assert!(confirmed >= synced);
    });
}
