//! Stages a body. Receiving, MD5 and each member's writes run concurrently, and share the
//! caller's buffers.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use md5::{Digest, Md5};
use rung_bucket::{Body, BucketError, MAX_PART_BYTES, Staged};
use rung_proto::encoding;
use tokio::sync::mpsc;

use super::fan_out::FanOut;
use super::format::{Blob, BlobId, CHUNK_BYTES};
use crate::meta::MAX_INLINE_BYTES;
use crate::protocol::{Mutation, NewContent, Response, expect_response};
use crate::state::{BucketState, Node};

/// Divides a frame.
const BATCH_BYTES: u64 = 256 << 10;
/// Smaller pieces are copied together, because each one costs a system call and pins a buffer.
const MIN_PIECE_BYTES: usize = 16 << 10;
const MD5_QUEUE: usize = 2;

pub(crate) type Batch = Arc<Pieces>;

pub(crate) struct Pieces {
    pub data: Vec<Bytes>,
    /// Set at the end of a frame.
    pub hash: Option<Bytes>,
}

/// Feeds batches to `step` on a blocking thread. The thread is released whenever the queue is
/// empty, so a slow client does not occupy one.
pub(crate) async fn consume<S: Send + 'static>(
    node: &Node,
    mut batches: mpsc::Receiver<Batch>,
    mut state: S,
    step: fn(&mut S, &Batch) -> io::Result<()>,
) -> io::Result<S> {
    while let Some(first) = batches.recv().await {
        let drain = move || {
            let mut next = Some(first);
            while let Some(batch) = next {
                step(&mut state, &batch)?;
                next = batches.try_recv().ok();
            }
            Ok((batches, state))
        };
        (batches, state) = node.blocking(drain).await?;
    }
    Ok(state)
}

struct Input<'a> {
    body: Body<'a>,
    rest: Bytes,
}

impl Input<'_> {
    async fn take(&mut self, mut count: usize) -> Result<Vec<Bytes>, BucketError> {
        let (mut pieces, mut small) = (Vec::new(), BytesMut::new());
        while count > 0 {
            if self.rest.is_empty() {
                let short = || BucketError::Body("it is shorter than declared".to_owned());
                self.rest = self.body.try_next().await?.ok_or_else(short)?;
            }
            let piece = self.rest.split_to(count.min(self.rest.len()));
            count -= piece.len();
            if piece.len() < MIN_PIECE_BYTES {
                small.extend_from_slice(&piece);
            } else {
                pieces.extend((!small.is_empty()).then(|| small.split().freeze()));
                pieces.push(piece);
            }
        }
        pieces.extend((!small.is_empty()).then(|| small.freeze()));
        Ok(pieces)
    }

    async fn finish(mut self) -> Result<(), BucketError> {
        while self.rest.is_empty() {
            let Some(more) = self.body.try_next().await? else { return Ok(()) };
            self.rest = more;
        }
        Err(BucketError::Body("it is longer than declared".to_owned()))
    }
}

/// Owns the row of a staged blob, as the handle of a [`Staged`]. If it is dropped before a commit
/// has used the blob, the row is deleted, which returns its share of the quota.
struct Reservation {
    state: Arc<BucketState>,
    id: BlobId,
    content: Vec<u8>,
}

impl AsRef<[u8]> for Reservation {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.state.staged.lock().remove(&self.id) {
            let (state, id) = (Arc::clone(&self.state), self.id);
            // If this fails, the row expires.
            let release = async move { drop(state.mutate(Mutation::Release(id)).await) };
            self.state.node.config.runtime.spawn(release);
        }
    }
}

impl BucketState {
    pub async fn stage(self: &Arc<Self>, size: u64, body: Body<'_>) -> Result<Staged, BucketError> {
        self.stage_with(size, body, Mutation::Reserve).await
    }

    /// `reserve` selects the quota that applies.
    pub async fn stage_with(
        self: &Arc<Self>,
        size: u64,
        body: Body<'_>,
        reserve: fn(Blob) -> Mutation,
    ) -> Result<Staged, BucketError> {
        if size > MAX_PART_BYTES {
            return Err(BucketError::TooLarge);
        }
        if size > MAX_INLINE_BYTES {
            return Box::pin(self.stage_blob(size, body, reserve)).await;
        }
        let mut input = Input { body, rest: Bytes::new() };
        // The body is below `MIN_PIECE_BYTES`, so it is one piece.
        let inline = input.take(size as usize).await?.pop().unwrap_or_default();
        input.finish().await?;
        let md5 = Md5::digest(&inline).into();
        let handle = encoding::encode(&NewContent { blobs: Vec::new(), inline }).into();
        Ok(Staged { size, md5, handle })
    }

    pub async fn stage_blob(
        self: &Arc<Self>,
        size: u64,
        body: Body<'_>,
        reserve: fn(Blob) -> Mutation,
    ) -> Result<Staged, BucketError> {
        let blob = Blob { id: BlobId::random(), size };
        let input = Input { body, rest: Bytes::new() };
        self.staged.lock().insert(blob.id);
        let mut reservation =
            Reservation { state: Arc::clone(self), id: blob.id, content: Vec::new() };
        let reserved = self.mutate(reserve(blob)).await.map_err(|refusal| {
            match BucketError::from(refusal) {
                // A row is not visible to clients.
                BucketError::OutcomeUnknown => {
                    BucketError::Unavailable("its primary does not respond".to_owned())
                }
                error => {
                    self.staged.lock().remove(&blob.id);
                    error
                }
            }
        })?;
        let members = expect_response!(reserved, Response::Reserved(members) => members)?;
        let mut fan_out = FanOut::start(self, blob, members);
        let (to_md5, batches) = mpsc::channel(MD5_QUEUE);
        let md5 = async {
            let update = |md5: &mut Md5, batch: &Batch| {
                batch.data.iter().for_each(|piece| md5.update(piece));
                Ok(())
            };
            let md5 = consume(&self.node, batches, Md5::new(), update).await;
            md5.map_err(|error| BucketError::Unavailable(error.to_string()))
        };
        let store = async move {
            distribute(blob, input, &mut fan_out, to_md5).await?;
            fan_out.finish().await
        };
        let (holders, md5) = tokio::try_join!(store, md5)?;
        let content = NewContent { blobs: vec![(blob, holders)], inline: Bytes::new() };
        reservation.content = encoding::encode(&content);
        let handle = Bytes::from_owner(reservation);
        Ok(Staged { size: blob.size, md5: md5.finalize().into(), handle })
    }
}

async fn distribute(
    blob: Blob,
    mut input: Input<'_>,
    fan_out: &mut FanOut,
    to_md5: mpsc::Sender<Batch>,
) -> Result<(), BucketError> {
    let mut hasher = Box::new(blake3::Hasher::new());
    for offset in (0..blob.size).step_by(BATCH_BYTES as usize) {
        let end = blob.size.min(offset + BATCH_BYTES);
        let data = input.take((end - offset) as usize).await?;
        // A batch takes about 0.1 ms while it is in the CPU's cache, less than a change of thread.
        for piece in &data {
            hasher.update(piece);
        }
        let ends_frame = end == blob.size || end.is_multiple_of(CHUNK_BYTES);
        let hash = ends_frame.then(|| blob.seal(offset / CHUNK_BYTES, &mut hasher));
        let hash = hash.map(|hash| Bytes::copy_from_slice(hash.as_bytes()));
        let batch = Arc::new(Pieces { data, hash });
        // If the MD5 stage has failed, it reports the error.
        let _ = to_md5.send(Arc::clone(&batch)).await;
        fan_out.send(&batch).await?;
    }
    input.finish().await
}
