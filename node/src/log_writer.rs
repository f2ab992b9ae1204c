//! Writes the node's log from a thread of its own, so that a hung disk blocks no event loop.

use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// A caller waits for its line, so that the last one before an exit is written.
const TIMEOUT: Duration = Duration::from_millis(200);
/// Further lines are dropped during a stall.
const MAX_QUEUED_LINES: usize = 4096;

/// The sender is dropped once the line is written.
type Line = (Vec<u8>, SyncSender<()>);

static IS_STALLED: AtomicBool = AtomicBool::new(false);

static QUEUE: LazyLock<io::Result<SyncSender<Line>>> = LazyLock::new(|| {
    let (sender, lines) = sync_channel::<Line>(MAX_QUEUED_LINES);
    std::thread::Builder::new().name("log-writer".to_owned()).spawn(move || {
        // The core runtime waits for this thread.
        rung_sched::raise_thread();
        for (line, _written) in lines {
            // There is nowhere to report a failure.
            let _ = io::stderr().write_all(&line);
            IS_STALLED.store(false, Ordering::Relaxed);
        }
    })?;
    Ok(sender)
});

pub struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Ok(queue) = &*QUEUE else { return io::stderr().write(line) };
        let (written, wait) = sync_channel(0);
        if queue.try_send((line.to_vec(), written)).is_ok()
            && !IS_STALLED.load(Ordering::Relaxed)
            && wait.recv_timeout(TIMEOUT) == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
        {
            IS_STALLED.store(true, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
