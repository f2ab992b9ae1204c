//! Starts Raft and the background tasks of one group.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use openraft::storage::RaftLogStorage;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::{Consensus, Slot, open_error};
use crate::config::GroupConfig;
use crate::contacts::Contacts;
use crate::election_timer::SharedTimer;
use crate::error::OpenError;
use crate::group::{Group, GroupInner};
use crate::log::GroupLog;
use crate::message::Ballot;
use crate::peer::Peers;
use crate::quorum_loss::yield_without_quorum;
use crate::raft_types::Types;
use crate::replica::{InUse, Replica, Unused};
use crate::report::{keep_beating, status_of, watch_group};
use crate::returning::{Return, Returning};
use crate::sleep::Sleep;
use crate::snapshot_store::SnapshotStore;
use crate::state_machine::StateMachine;
use crate::turns::Turns;

/// How long the protocol may take to report for the first time.
const FIRST_REPORT: Duration = Duration::from_secs(10);

impl Consensus {
    /// Neither generic nor `async`: each crate that calls such a function compiles it again, and
    /// with it all of Raft.
    pub(super) fn open_group(
        &self,
        config: GroupConfig,
        state_machine: Box<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<Group, OpenError>> {
        Box::pin(self.open_with(config, state_machine, |log| log))
    }

    /// `wrap` exists so that a test can put a faulty log in the place of ours.
    pub(crate) async fn open_with<L: RaftLogStorage<Types>>(
        &self,
        config: GroupConfig,
        state_machine: Box<dyn StateMachine>,
        wrap: impl FnOnce(GroupLog) -> L,
    ) -> Result<Group, OpenError> {
        let id = config.group;
        let reversions = self.0.reversions.load(Ordering::SeqCst);
        let adaptive = self.0.adaptive.get().copied();
        let mut raft_config =
            config.to_raft().map_err(|what| OpenError::Config { group: id, what })?;
        if adaptive.is_some() {
            // `yield_without_quorum` pauses the heartbeats instead.
            raft_config.quorum_loss_probe_interval = None;
        }
        let mut claim = self.0.claim(id).ok_or(OpenError::AlreadyOpen(id))?;
        let shared = &self.0.config;
        let failed = |error: io::Error| open_error(id, &error);
        let log =
            GroupLog::open(shared.wal.clone(), id, config.append_bytes).await.map_err(failed)?;
        let store =
            SnapshotStore::open(Arc::clone(&shared.disk), self.dir(id), id).map_err(failed)?;
        let snapshot_due = Arc::new(Notify::new());
        let in_use = InUse::default();
        let machine_in_use = Arc::downgrade(&in_use.machine);
        let landing = state_machine.landing();
        let unused = (Unused::of(&in_use.machine), Unused::of(&in_use.files));
        let replica = Replica::new(
            state_machine,
            log.clone(),
            store.clone(),
            config.snapshot_bytes,
            Arc::clone(&snapshot_due),
            Arc::clone(&self.0.writers),
            in_use,
        )
        .map_err(failed)?;
        let runs = replica.runs();
        let leases = self.0.leases.get().cloned();
        let last_ballot = log.ballot();
        let contacts = Arc::new(Contacts::new(leases.clone(), config.election_max()));
        let peers = Peers {
            commit_delay: config.commit_delay,
            batches_commits: config.batches_commits,
            contacts: Arc::clone(&contacts),
            traffic: Arc::default(),
            network: Arc::clone(&shared.network),
            generation: Arc::clone(&self.0.generation),
            group: id,
            window: config.append_window,
            append_deadline: 4 * config.election_max(),
            is_muted: Arc::default(),
            is_verified_by: self.0.is_verified_by.get().cloned(),
        };
        let raft = Raft::new(
            shared.node.0,
            Arc::new(raft_config),
            peers.clone(),
            wrap(log.clone()),
            replica,
        );
        let raft = raft.await.map_err(|fatal| match log.damage() {
            Some(what) => OpenError::Damaged { group: id, what },
            None => OpenError::Failed { group: id, what: fatal.to_string() },
        })?;
        runs.store(true, Ordering::Release);
        let failed = |what: String| OpenError::Failed { group: id, what };
        // The first report follows this answer closely.
        let membership =
            raft.with_raft_state(|state| state.membership_state.effective().membership().clone());
        let membership = membership.await.map_err(|error| failed(error.to_string()))?;
        // Before it was closed, this replica may have made a promise or, as the leader, given a grant.
        let may_have_promised = |it: &Ballot| {
            if it.node == shared.node {
                log.was_dropped() || membership.voter_ids().any(|voter| voter != shared.node.0)
            } else {
                it.granted || log.was_dropped()
            }
        };
        if let Some((ballot, leases)) = last_ballot.filter(may_have_promised).zip(leases) {
            log.promise().extend(ballot.term, tokio::time::Instant::now() + leases.max);
        }
        let returning = Returning::new(log.was_dropped());
        let may_campaign = !returning.is_true();
        let reports = |metrics: &RaftMetrics<Types>| {
            *metrics.membership_config.membership() == membership || metrics.running_state.is_err()
        };
        let reported = raft.wait(Some(FIRST_REPORT)).metrics(reports, "the first report").await;
        let now = status_of(&reported.map_err(|error| failed(error.to_string()))?, &contacts);
        let (leadership_sender, leadership) = watch::channel(now.leadership());
        let (sender, status) = watch::channel(now);
        let (sender, sleep) = (Arc::new(sender), Sleep::default());
        let status_sender = Arc::downgrade(&sender);
        let returns = Return::new(log.clone(), returning.clone());
        tokio::spawn(keep_beating(
            raft.clone(),
            leadership.clone(),
            sleep.clone(),
            config.heartbeat,
        ));
        let timer = adaptive.map(|()| SharedTimer::new(config.election));
        let turns = Turns::new(shared.node, &config, returning.clone(), timer.clone());
        tokio::spawn(turns.run(raft.clone(), status.clone(), sleep.clone()));
        if timer.is_some() {
            let (peers, sleep, lease) = (peers.clone(), sleep.clone(), config.election_max());
            let (raft, status, leadership) = (raft.clone(), status.clone(), leadership.clone());
            tokio::spawn(yield_without_quorum(raft, status, leadership, peers, sleep, lease));
        }
        // The other tasks of a stopped group must wake to exit.
        let (stopped, tasks) = (
            watch_group(raft.clone(), returns, sender, leadership_sender, snapshot_due, contacts),
            sleep.clone(),
        );
        tokio::spawn(stopped.map(move |()| tasks.revoke_lease()));
        if may_campaign && membership.voter_ids().eq([shared.node.0]) {
            // Nobody else could lead, so there is nothing to wait for.
            raft.trigger().elect(false).await.map_err(|error| failed(error.to_string()))?;
        }
        let group = Group(Arc::new(GroupInner {
            node: shared.node,
            waiting: Semaphore::new(config.max_waiting),
            waiting_bytes: Semaphore::new(config.max_waiting_bytes),
            config,
            metrics: raft.metrics(),
            leadership,
            raft,
            peers,
            log,
            store,
            status,
            status_sender,
            sleep,
            returning,
            holder: Mutex::default(),
            divergence: Mutex::default(),
            stale_term: std::sync::atomic::AtomicU64::default(),
            heard: Mutex::default(),
            copy_rate: Default::default(),
            timer,
            landing,
            machine_in_use,
            machine_unused: unused.0,
            files_unused: unused.1,
        }));
        claim.taken = true;
        self.0.groups().insert(id, Slot::Open(group.clone()));
        if self.0.reversions.load(Ordering::SeqCst) != reversions {
            group.abstain_until_current();
        }
        Ok(group)
    }
}
