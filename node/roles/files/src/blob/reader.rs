//! Reads verified frames from the nearest node that has them.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use rung_bucket::{Body, BucketError, Content};
use rung_proto::NodeId;
use rung_transport::MeshStream;
use rustix::io::Errno;
use tokio::time::{Instant, sleep};

use super::format::{Blob, CHUNK_BYTES, frame_data};
use super::transfer::{is_absent, read_frame, read_status, within};
use super::writer::BlobWriter;
use crate::meta::Extents;
use crate::protocol::Transfer;
use crate::state::{BucketState, members};

const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("blob {} is missing or damaged on every reachable node", .0.id)]
    Lost(Blob),
    #[error("blob {} cannot be read now: {}", .0.id, .1)]
    Unreachable(Blob, String),
    #[error("a blob cannot be stored: {0}")]
    Disk(#[from] io::Error),
}

impl From<FetchError> for BucketError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Lost(_) => Self::Damaged(error.to_string()),
            FetchError::Disk(error) if error.kind() == ErrorKind::StorageFull => Self::DiskFull,
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

enum Source {
    Local(File),
    Peer(NodeId, MeshStream),
}

/// Reads a range of frames. Each frame may come from another node, so a blob is readable as long
/// as every frame is intact somewhere.
struct BlobReader {
    state: Arc<BucketState>,
    blob: Blob,
    frames: Range<u64>,
    source: Option<Source>,
}

impl BlobReader {
    /// Tries the current source, and then every node once.
    async fn next_frame(&mut self) -> Result<Bytes, FetchError> {
        let mut failed = None;
        if let Some(source) = self.source.take() {
            let (node, source) = match source {
                Source::Local(_) => (self.state.me(), source),
                Source::Peer(node, _) => (node, source),
            };
            match self.read_from(node, Some(source)).await {
                Ok(frame) => return Ok(frame),
                Err(_) => failed = Some(node),
            }
        } else if let Ok(frame) = self.read_from(self.state.me(), None).await {
            return Ok(frame);
        }
        let mut nodes = self.state.sources();
        nodes.sort_by_key(|node| Some(*node) == failed);
        let (mut absent, mut unreachable) = (BTreeSet::new(), None);
        for node in nodes {
            match self.read_from(node, None).await {
                Ok(frame) => return Ok(frame),
                Err(error) if is_absent(&error) => drop(absent.insert(node)),
                Err(error) => unreachable = Some(format!("node {node}: {error}")),
            }
        }
        // An isolated node must not conclude that the blob is lost.
        match unreachable {
            None if self.state.includes_majority(&absent) => Err(FetchError::Lost(self.blob)),
            why => {
                let why = why.unwrap_or_else(|| "most replicas are down".to_owned());
                Err(FetchError::Unreachable(self.blob, why))
            }
        }
    }

    async fn read_from(&mut self, node: NodeId, source: Option<Source>) -> io::Result<Bytes> {
        let (state, blob, index) = (&self.state, self.blob, self.frames.start);
        let (source, frame) = match source {
            Some(Source::Peer(_, stream)) => self.read_peer(node, stream).await?,
            None if node != state.me() => {
                let transfer = Transfer::Read { blob, first: index, end: self.frames.end };
                self.read_peer(node, state.open_stream(node, transfer).await?).await?
            }
            local => {
                let file = if let Some(Source::Local(file)) = local { Some(file) } else { None };
                let (file, frame) = state.read_local(blob, index, file).await?;
                (Source::Local(file), frame)
            }
        };
        self.source = Some(source);
        self.frames.start += 1;
        Ok(frame)
    }

    async fn read_peer(&self, node: NodeId, mut stream: MeshStream) -> io::Result<(Source, Bytes)> {
        let (blob, index) = (self.blob, self.frames.start);
        let timeout = self.state.limits().peer_timeout;
        within(timeout, read_status(&mut stream)).await?;
        let frame = read_frame(&mut stream, blob.frame_len(index), timeout).await?;
        let verify = move || blob.verify(index, &frame).map(|()| frame);
        Ok((Source::Peer(node, stream), self.state.node.blocking(verify).await?))
    }

    /// Retries while a node that may have the frame is unreachable.
    async fn wait_for_frame(&mut self) -> Result<Bytes, BucketError> {
        let until = Instant::now() + self.state.limits().request_timeout;
        loop {
            match self.next_frame().await {
                Err(FetchError::Unreachable(..)) if Instant::now() < until => {
                    sleep(RETRY_DELAY).await
                }
                result => return Ok(result?),
            }
        }
    }
}

impl BucketState {
    /// The nodes that are up, best first. The last ones have no replica, but a former member
    /// keeps its files until the voters have them.
    fn sources(&self) -> Vec<NodeId> {
        let (me, config) = (self.me(), &self.node.config);
        let replicas = self.place(|place| place.copies.clone()).unwrap_or_default();
        let mut nodes = config.directory.borrow().nodes.clone();
        nodes.retain(|node| *node != me);
        nodes.sort_by_key(|node| {
            let replica = replicas.iter().find(|replica| replica.node == *node);
            let rank = replica.map(|replica| (!replica.serves, replica.dc != config.dc));
            // Different nodes prefer different replicas.
            (rank.is_none(), rank, node.0 ^ me.0)
        });
        nodes.push(me);
        nodes
    }

    fn includes_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        match self.shard() {
            Some(shard) => members(&shard).is_majority(nodes.iter().copied()),
            None => {
                self.place(|place| place.primary).flatten().is_some_and(|it| nodes.contains(&it))
            }
        }
    }

    /// Reads a frame of the local file. Damage is reported for repair, as `InvalidData`.
    pub async fn read_local(
        &self,
        blob: Blob,
        index: u64,
        file: Option<File>,
    ) -> io::Result<(File, Bytes)> {
        let is_member = file.is_some() || self.shard().is_some();
        self.with_store(move |store| {
            let read = file.map_or_else(|| File::open(store.path(blob.id)), Ok);
            let read =
                read.and_then(|file| blob.read_frame(&file, index).map(|frame| (file, frame)));
            read.map_err(|error| {
                let is_damage =
                    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
                        || Errno::from_io_error(&error) == Some(Errno::IO);
                if is_damage || is_member && error.kind() == ErrorKind::NotFound {
                    store.suspect(blob, &error);
                }
                if is_damage { io::Error::new(ErrorKind::InvalidData, error) } else { error }
            })
        })
        .await
    }

    /// Copies a blob to this node, unless it is here. Returns whether it was copied.
    pub async fn fetch(self: &Arc<Self>, blob: Blob) -> Result<bool, FetchError> {
        if self.with_store(move |store| Ok(store.has(blob))).await? {
            return Ok(false);
        }
        let mut reader =
            BlobReader { state: Arc::clone(self), blob, frames: 0..blob.frames(), source: None };
        let mut writer = BlobWriter::new(&self.store, blob);
        // A full disk is detected before any bytes are transferred.
        writer = self.node.blocking(move || writer.open().map(|()| writer)).await?;
        while !reader.frames.is_empty() {
            let frame = reader.next_frame().await?;
            writer = self.node.blocking(move || writer.write(&frame).map(|()| writer)).await?;
        }
        Ok(true)
    }

    fn read_blob(self: Arc<Self>, blob: Blob, range: Range<u64>) -> Body<'static> {
        let frames = range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES);
        let reader = BlobReader { state: self, blob, frames, source: None };
        let Range { start, end } = range;
        let chunks = stream::try_unfold(reader, move |mut reader| async move {
            if reader.frames.is_empty() {
                return Ok(None);
            }
            let offset = reader.frames.start * CHUNK_BYTES;
            let data = frame_data(&reader.wait_for_frame().await?);
            let part = overlap(&(start..end), offset, data.len() as u64);
            Ok(Some((data.slice(part.start as usize..part.end as usize), reader)))
        });
        chunks.boxed()
    }
}

/// The part of `range` within `size` bytes at `offset`, relative to `offset`.
fn overlap(range: &Range<u64>, offset: u64, size: u64) -> Range<u64> {
    range.start.saturating_sub(offset).min(size)..range.end.saturating_sub(offset).min(size)
}

pub(crate) struct ObjectContent {
    pub state: Arc<BucketState>,
    pub extents: Extents,
}

impl Content for ObjectContent {
    fn read(&self, range: Range<u64>) -> Body<'static> {
        if range.start > range.end || range.end > self.extents.size() {
            let error = BucketError::InvalidArgument("the range is outside the object".to_owned());
            return stream::iter([Err(error)]).boxed();
        }
        let (mut parts, mut offset) = (Vec::new(), 0);
        for blob in &self.extents.blobs {
            let part = overlap(&range, offset, blob.size);
            if !part.is_empty() {
                parts.push((*blob, part));
            }
            offset += blob.size;
        }
        let part = overlap(&range, offset, self.extents.inline.len() as u64);
        let inline = self.extents.inline.slice(part.start as usize..part.end as usize);
        let inline = stream::iter((!inline.is_empty()).then_some(Ok(inline)));
        if parts.is_empty() {
            return inline.boxed();
        }
        let state = Arc::clone(&self.state);
        let blobs = stream::iter(parts)
            .flat_map(move |(blob, part)| Arc::clone(&state).read_blob(blob, part));
        // Nothing may follow an error, or the reader would receive bytes at a wrong offset.
        let until_error = stream::try_unfold(blobs.chain(inline), |mut body| async move {
            Ok(body.try_next().await?.map(|bytes| (bytes, body)))
        });
        until_error.boxed()
    }
}
