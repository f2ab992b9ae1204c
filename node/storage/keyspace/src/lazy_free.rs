//! Frees large values on another thread, so that deleting one does not stall other commands.

use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

/// A smaller value has at most a few thousand allocations, and is freed at once.
const MIN_BYTES: usize = 256 << 10;
const MAX_QUEUED: usize = 128;

static QUEUE: LazyLock<Option<SyncSender<Box<dyn Send>>>> = LazyLock::new(|| {
    let (sender, values) = sync_channel::<Box<dyn Send>>(MAX_QUEUED);
    let thread = std::thread::Builder::new().name("lazy-free".to_owned());
    thread.spawn(move || values.into_iter().for_each(drop)).ok().map(|_| sender)
});

/// Drops a value that takes about `bytes`. If the queue is full, the calling thread does it.
pub(crate) fn lazy_free(value: Box<dyn Send>, bytes: usize) {
    if bytes >= MIN_BYTES
        && let Some(queue) = &*QUEUE
    {
        drop(queue.try_send(value));
    }
}
