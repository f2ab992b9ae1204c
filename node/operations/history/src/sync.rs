//! The actor that pulls missing frames from one peer after another: after a join, a restart, a
//! partition, a lost push or a damaged file.

use std::time::Duration;

use rung_host::clock::now_ms;
use rung_proto::{Failure, NodeId};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_series::{SegmentSummary, Store};

use crate::{Recorder, peers};

/// The delay between rounds doubles from the first value to the second, so that a node that has
/// just started catches up quickly.
const MIN_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// Enough for a segment of the largest frames.
const MAX_PULLS: usize = 10;

struct Round;

pub fn spec(recorder: &Recorder) -> ChildSpec {
    let recorder = recorder.clone();
    ChildSpec::actor("history-sync", move |cx| {
        let timer = cx.timer(|| Round);
        timer.set(MIN_DELAY);
        SyncActor { recorder: recorder.clone(), timer, delay: MIN_DELAY, peer: recorder.host.id }
    })
}

struct SyncActor {
    recorder: Recorder,
    timer: Timer,
    delay: Duration,
    /// The peer of the last round. Each node starts with its successor, which spreads the load.
    peer: NodeId,
}

impl Actor for SyncActor {
    type Message = Round;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Round: Round, _: &Context<Round>) -> TaskResult {
        let peers = peers::reachable(&self.recorder.host).into_iter();
        if let Some(peer) = peers.min_by_key(|peer| (*peer <= self.peer, *peer)) {
            self.peer = peer;
            if let Err(failure) = self.round().await {
                tracing::debug!(%failure, "history was not synchronized");
            }
        }
        self.delay = MAX_DELAY.min(self.delay * 2);
        self.timer.set(self.delay);
        Ok(())
    }
}

impl SyncActor {
    #[tracing::instrument(level = "debug", skip_all, fields(peer = %self.peer))]
    async fn round(&self) -> Result<(), Failure> {
        let mut segments = peers::summary(&self.recorder.host, self.peer).await?;
        let retain_needed = move |store: &mut Store| {
            segments.retain(|segment| store.want(segment, now_ms()).is_some());
            segments
        };
        for segment in self.recorder.with_store(retain_needed).await? {
            self.pull(segment).await?;
        }
        Ok(())
    }

    async fn pull(&self, segment: SegmentSummary) -> Result<(), Failure> {
        for _ in 0..MAX_PULLS {
            let want = self.recorder.with_store(move |store| store.want(&segment, now_ms()));
            let Some(want) = want.await? else { break };
            let frames = peers::pull(&self.recorder.host, self.peer, want).await?;
            if self.recorder.insert(frames).await? == 0 {
                break;
            }
        }
        Ok(())
    }
}
