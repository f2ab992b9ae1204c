//! The actor that pulls missing frames from one peer after another: after a join, a restart, a
//! partition, a lost push or a damaged file. On a node that is not a holder, it fetches a holder's
//! report instead.

use std::time::{Duration, Instant};

use rung_host::machine::clock::now_ms;
use rung_proto::{Failure, NodeId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_series::{SETTLE_MS, SegmentSummary, Store, until_next_sample};

use crate::placement::Holders;
use crate::{Recorder, peers};

/// The delay between rounds doubles from the first value to the second, so that a node that has
/// just started catches up quickly.
const MIN_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Enough for a segment of the largest frames.
const MAX_PULLS: usize = 64;
/// How long after a sample the holders have computed their reports.
const REPORT_DELAY_MS: u64 = SETTLE_MS + 500;

struct Round;

pub fn spec(recorder: &Recorder) -> ChildSpec {
    let recorder = recorder.clone();
    ChildSpec::actor("history-sync", move |cx| {
        let timer = cx.timer(|| Round);
        timer.set(MIN_DELAY);
        SyncActor {
            recorder: recorder.clone(),
            timer,
            delay: MIN_DELAY,
            next_pull: Instant::now(),
            previous: [recorder.host.id; 2],
        }
    })
}

struct SyncActor {
    recorder: Recorder,
    timer: Timer,
    delay: Duration,
    next_pull: Instant,
    /// The holder and the other peer of the last round. Each node starts with its successor, which
    /// spreads the load.
    previous: [NodeId; 2],
}

impl Actor for SyncActor {
    type Message = Round;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Round: Round, _: &Context<Round>) -> TaskResult {
        let host = &self.recorder.host;
        self.recorder.holder_report.send_replace(peers::report(host).await);
        self.timer.set(until_next_sample(now_ms().saturating_sub(REPORT_DELAY_MS)));
        let holders = Holders::now(host);
        if !holders.contains(host.id) {
            (self.delay, self.next_pull) = (MIN_DELAY, Instant::now());
            return Ok(());
        }
        if self.next_pull <= Instant::now() {
            self.pull_from_next_peers(&holders).await;
            self.delay = MAX_DELAY.min(self.delay * 2);
            self.next_pull = Instant::now() + self.delay;
        }
        self.timer.set_at_most(self.next_pull.saturating_duration_since(Instant::now()));
        Ok(())
    }
}

impl SyncActor {
    /// A peer that is not a holder has the frames that it could not push during a partition.
    async fn pull_from_next_peers(&mut self, holders: &Holders) {
        let peers = peers::reachable(&self.recorder.host).into_iter();
        let (full, others): (Vec<_>, Vec<_>) = peers.partition(|peer| holders.contains(*peer));
        for (slot, peers) in [full, others].into_iter().enumerate() {
            let next = peers.into_iter().min_by_key(|peer| (*peer <= self.previous[slot], *peer));
            let Some(peer) = next else { continue };
            self.previous[slot] = peer;
            if let Err(failure) = self.round(peer).await {
                tracing::debug!(%failure, "history was not synchronized");
            }
        }
    }

    #[tracing::instrument(level = "debug", skip_all, fields(%peer))]
    async fn round(&self, peer: NodeId) -> Result<(), Failure> {
        let mut segments = peers::summary(&self.recorder.host, peer).await?;
        let retain_needed = move |store: &mut Store| {
            segments.retain(|segment| store.want(segment, now_ms()).is_some());
            segments
        };
        for segment in self.recorder.with_store(retain_needed).await? {
            self.pull(peer, segment).await?;
        }
        Ok(())
    }

    async fn pull(&self, peer: NodeId, segment: SegmentSummary) -> Result<(), Failure> {
        for _ in 0..MAX_PULLS {
            let want = self.recorder.with_store(move |store| store.want(&segment, now_ms()));
            let Some(want) = want.await? else { break };
            let frames = peers::pull(&self.recorder.host, peer, want).await?;
            if self.recorder.insert(frames).await? == 0 {
                break;
            }
        }
        Ok(())
    }
}
