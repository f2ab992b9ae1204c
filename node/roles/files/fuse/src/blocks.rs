//! A small cache of the blocks that are being read, with one block of read-ahead.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use fuser::Errno;
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rung_bucket::Content;
use tokio::runtime::Handle;
use tracing::Instrument;

use crate::volume::{Result, errno};

/// The unit in which a bucket verifies checksums.
const BLOCK_BYTES: u64 = 1 << 20;
const MAX_BLOCKS: usize = 32;

type Fetch = Shared<BoxFuture<'static, Result<Bytes>>>;

struct Block {
    /// Identifies one version of an open file.
    key: u64,
    index: u64,
    bytes: Fetch,
}

pub(crate) struct BlockCache {
    /// The least recently used block is first.
    blocks: Mutex<VecDeque<Block>>,
    runtime: Handle,
}

impl BlockCache {
    pub fn new(runtime: Handle) -> Self {
        Self { blocks: Mutex::default(), runtime }
    }

    /// Reads a range that is not empty and lies within the file's `size`.
    pub async fn read(
        &self,
        key: u64,
        content: &Arc<dyn Content>,
        size: u64,
        range: Range<u64>,
    ) -> Result<Bytes> {
        let (first, last) = (range.start / BLOCK_BYTES, (range.end - 1) / BLOCK_BYTES);
        let is_sequential = first > 0 && self.advance(key, first);
        if is_sequential && (last + 1) * BLOCK_BYTES < size {
            drop(self.block(key, content, size, last + 1));
        }
        let mut bytes = BytesMut::with_capacity((range.end - range.start) as usize);
        for index in first..=last {
            let block = self.block(key, content, size, index).await;
            let block = block.inspect_err(|_| self.remove(key))?;
            let start = index * BLOCK_BYTES;
            let end = (range.end - start).min(BLOCK_BYTES) as usize;
            bytes.extend_from_slice(&block[range.start.saturating_sub(start) as usize..end]);
        }
        Ok(bytes.freeze())
    }

    /// Drops the block that a sequential reader has left behind. Returns whether the block before
    /// `index` was read.
    fn advance(&self, key: u64, index: u64) -> bool {
        let mut blocks = self.blocks.lock();
        blocks.retain(|block| block.key != key || block.index + 2 != index);
        blocks.iter().any(|block| block.key == key && block.index + 1 == index)
    }

    fn block(&self, key: u64, content: &Arc<dyn Content>, size: u64, index: u64) -> Fetch {
        let mut blocks = self.blocks.lock();
        let cached = blocks.iter().position(|block| (block.key, block.index) == (key, index));
        let block = cached.and_then(|position| blocks.remove(position)).unwrap_or_else(|| {
            let range = index * BLOCK_BYTES..((index + 1) * BLOCK_BYTES).min(size);
            #[allow(clippy::disallowed_methods, reason = "a data plane; the bucket has deadlines")]
            let task = self.runtime.spawn(fetch(Arc::clone(content), range).in_current_span());
            let bytes = task.map(|fetched| fetched.unwrap_or(Err(Errno::EIO))).boxed().shared();
            Block { key, index, bytes }
        });
        let bytes = block.bytes.clone();
        blocks.push_back(block);
        if blocks.len() > MAX_BLOCKS {
            blocks.pop_front();
        }
        bytes
    }

    pub fn remove(&self, key: u64) {
        self.blocks.lock().retain(|block| block.key != key);
    }
}

/// Reads exactly `range` into memory.
pub(crate) async fn fetch(content: Arc<dyn Content>, range: Range<u64>) -> Result<Bytes> {
    let length = (range.end - range.start) as usize;
    let (mut chunks, mut bytes) = (content.read(range), BytesMut::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(errno)?;
        if bytes.is_empty() && chunk.len() == length {
            return Ok(chunk);
        }
        bytes.extend_from_slice(&chunk);
    }
    if bytes.len() == length { Ok(bytes.freeze()) } else { Err(Errno::EIO) }
}
