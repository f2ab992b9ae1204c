//! Sends one blob to all members at the pace of the majority.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rung_bucket::BucketError;
use rung_proto::NodeId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument;

use super::format::Blob;
use super::transfer::read_status;
use super::upload::{Batch, consume};
use super::writer::BlobWriter;
use crate::protocol::{Members, Transfer};
use crate::state::BucketState;

/// The batches that may wait for one member.
const QUEUE: usize = 2;
/// A member outside the majority may delay an upload by this, plus a quarter of its duration.
/// Then it is dropped, and fetches the blob later.
const LAG_ALLOWANCE: Duration = Duration::from_millis(250);
/// How long the majority may take to accept a batch, or to sync the file.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

struct Sink {
    node: NodeId,
    queue: mpsc::Sender<Batch>,
}

pub(crate) struct FanOut {
    state: Arc<BucketState>,
    members: Members,
    sinks: Vec<Sink>,
    transfers: JoinSet<(NodeId, io::Result<()>)>,
    started: Instant,
    /// The time spent waiting for members outside the majority.
    delayed: Duration,
}

impl FanOut {
    pub fn start(state: &Arc<BucketState>, blob: Blob, members: Members) -> Self {
        let (mut sinks, mut transfers) = (Vec::new(), JoinSet::new());
        let is_up = |node: &NodeId| *node == state.me() || state.is_up(*node);
        let skips_down = members.is_majority(members.all().filter(is_up));
        for node in members.all().filter(|node| !skips_down || is_up(node)) {
            let (queue, batches) = mpsc::channel(QUEUE);
            let bucket = Arc::clone(state);
            let transfer = async move {
                if node == bucket.me() {
                    (node, write_local(&bucket, blob, batches).await)
                } else {
                    (node, write_peer(&bucket, node, blob, batches).await)
                }
            };
            transfers.spawn_on(transfer.in_current_span(), &state.node.config.runtime);
            sinks.push(Sink { node, queue });
        }
        let (state, started) = (Arc::clone(state), Instant::now());
        Self { state, members, sinks, transfers, started, delayed: Duration::ZERO }
    }

    pub async fn send(&mut self, batch: &Batch) -> Result<(), BucketError> {
        let mut pending: FuturesUnordered<_> = (self.sinks.drain(..))
            .map(|sink| async move { sink.queue.send(Arc::clone(batch)).await.ok().map(|()| sink) })
            .collect();
        let stalled = Instant::now() + STALL_TIMEOUT;
        while !self.members.is_majority(self.sinks.iter().map(|sink| sink.node)) {
            match timeout_at(stalled, pending.next()).await {
                Ok(Some(sink)) => self.sinks.extend(sink),
                Ok(None) => return Err(self.abort().await),
                Err(_) => return Err(failure(&[])),
            }
        }
        let now = Instant::now();
        let allowed = (LAG_ALLOWANCE + (now - self.started) / 4).saturating_sub(self.delayed);
        while let Ok(Some(sink)) = timeout_at(now + allowed, pending.next()).await {
            self.sinks.extend(sink);
        }
        self.delayed += now.elapsed();
        Ok(())
    }

    /// Collects the errors of the transfers that have failed.
    async fn abort(&mut self) -> BucketError {
        self.sinks.clear();
        let (mut errors, until) = (Vec::new(), Instant::now() + LAG_ALLOWANCE);
        while let Ok(Some(Ok((node, result)))) = timeout_at(until, self.transfers.join_next()).await
        {
            errors.extend(result.err().map(|error| (node, error)));
        }
        failure(&errors)
    }

    /// Waits until a majority has synced the blob, and returns the nodes that have.
    pub async fn finish(mut self) -> Result<BTreeSet<NodeId>, BucketError> {
        self.sinks.clear();
        let (mut holders, mut errors) = (BTreeSet::new(), Vec::new());
        let stalled = Instant::now() + STALL_TIMEOUT;
        while !self.members.is_majority(holders.iter().copied()) {
            match timeout_at(stalled, self.transfers.join_next()).await {
                Ok(Some(Ok((node, Ok(()))))) => drop(holders.insert(node)),
                Ok(Some(Ok((node, Err(error))))) => errors.push((node, error)),
                _ => return Err(failure(&errors)),
            }
        }
        let (node, mut transfers) = (&self.state.node, self.transfers);
        if !transfers.is_empty()
            && let Ok(permit) = Arc::clone(&node.stragglers).try_acquire_owned()
        {
            node.config.runtime.spawn(async move {
                let all = async { while transfers.join_next().await.is_some() {} };
                // Repair takes over from a transfer that is too slow.
                let _ = timeout(STRAGGLER_TIMEOUT, all).await;
                drop(permit);
            });
        }
        Ok(holders)
    }
}

fn failure(errors: &[(NodeId, io::Error)]) -> BucketError {
    if errors.iter().any(|(_, error)| error.kind() == ErrorKind::StorageFull) {
        return BucketError::DiskFull;
    }
    let why = errors
        .first()
        .map_or("timed out".to_owned(), |(node, error)| format!("node {node}: {error}"));
    BucketError::Unavailable(format!("a majority of its replicas did not store the data ({why})"))
}

async fn write_local(
    state: &BucketState,
    blob: Blob,
    batches: mpsc::Receiver<Batch>,
) -> io::Result<()> {
    let writer = BlobWriter::new(&state.store, blob);
    let write = |writer: &mut BlobWriter, batch: &Batch| {
        batch.data.iter().chain(&batch.hash).try_for_each(|bytes| writer.write(bytes))
    };
    let writer = consume(&state.node, batches, writer, write).await?;
    if writer.is_finished() { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

async fn write_peer(
    state: &BucketState,
    node: NodeId,
    blob: Blob,
    mut batches: mpsc::Receiver<Batch>,
) -> io::Result<()> {
    let until = Instant::now() + state.limits().peer_timeout;
    let mut stream = loop {
        match state.open_stream(node, Transfer::Store(blob)).await {
            Err(_) if Instant::now() < until => sleep(RECONNECT_DELAY).await,
            opened => break opened?,
        }
    };
    while let Some(batch) = batches.recv().await {
        let mut chunks: Vec<Bytes> = batch.data.iter().chain(&batch.hash).cloned().collect();
        if stream.send.write_all_chunks(&mut chunks).await.is_err() {
            // The peer's status has the reason.
            break;
        }
    }
    drop(batches);
    // This fails only if the stream is closed already.
    let _ = stream.send.finish();
    read_status(&mut stream).await
}
