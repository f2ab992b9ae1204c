//! Lets followers replace a leader that can send but not receive.
//!
//! Such a leader pauses its heartbeats periodically. openraft would start the first pause as
//! soon as the lease lapses, but under overload that happens to healthy leaders, and they refuse
//! writes until heartbeats resume. Here the first pause waits for the allowance too.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::peer::Peers;
use crate::raft_types::Types;
use crate::replica::Replica;
use crate::report::until_leader;
use crate::sleep::Sleep;
use crate::status::{GroupStatus, Leadership};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Heartbeats,
    Pause,
    /// Followers with extended timeouts have outlasted a pause, and are told not to extend them.
    PauseAndRelease,
}

/// What a leader does that has not heard from a quorum for `silence`.
fn phase(silence: Duration, lease: Duration, allowance: Duration) -> Phase {
    let Some(overdue) = silence.checked_sub(lease + allowance) else { return Phase::Heartbeats };
    // A pause must outlast the followers' lease and election timeout.
    match overdue.as_nanos() / (lease * 2).as_nanos().max(1) {
        0 => Phase::Pause,
        period if period % 2 == 1 => Phase::Heartbeats,
        _ => Phase::PauseAndRelease,
    }
}

/// Pauses and resumes this leader's heartbeats until the group stops.
pub(crate) async fn yield_without_quorum(
    raft: Raft<Types, Replica>,
    status: watch::Receiver<GroupStatus>,
    mut leadership: watch::Receiver<Leadership>,
    peers: Peers,
    group_sleep: Sleep,
    lease: Duration,
) {
    let (mut term, mut contact, mut previous) = (None, Instant::now(), Phase::Heartbeats);
    loop {
        if !status.borrow().is_leader() {
            peers.is_muted.store(false, Ordering::Relaxed);
        }
        if !until_leader(&mut leadership).await {
            return;
        }
        let now = status.borrow().clone();
        if term.replace(now.term) != Some(now.term) || now.voters.iter().eq(&now.leader) {
            contact = Instant::now();
        }
        contact = now.quorum_acknowledged.map_or(contact, |at| at.max(contact));
        let current = phase(contact.elapsed(), lease, rung_sched::allowance());
        peers.is_muted.store(current != Phase::Heartbeats, Ordering::Relaxed);
        if current == Phase::PauseAndRelease && previous != current {
            let vote = raft.metrics().borrow_watched().vote;
            let followers = now.voters.iter().filter(|voter| Some(**voter) != now.leader);
            join_all(followers.map(|node| peers.release(*node, (&vote).into(), lease))).await;
        }
        previous = current;
        // With a quorum, nothing is due before the lease lapses.
        rung_sched::sleep_until((contact + lease).max(Instant::now() + lease / 16)).await;
        if current == Phase::Heartbeats {
            group_sleep.until_awake().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::{Heartbeats, Pause, PauseAndRelease};
    use super::*;

    #[test]
    fn pauses_alternate_with_heartbeats_and_start_later_under_overload() {
        let ms = Duration::from_millis;
        let phases = |allowance| {
            [349, 350, 1050, 1750, 2450, 3150].map(|it| phase(ms(it), ms(350), ms(allowance)))
        };
        let calm = [Heartbeats, Pause, Heartbeats, PauseAndRelease, Heartbeats, PauseAndRelease];
        assert_eq!(phases(0), calm);
        assert_eq!(
            phases(2000),
            [Heartbeats, Heartbeats, Heartbeats, Heartbeats, Pause, Heartbeats]
        );
    }
}
