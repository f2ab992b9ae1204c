//! Writes the output of frames to a client, and records how far it has come.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rung_resp::{Checkpoint, Labels};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::link::{Frame, Frames, Outcome};
use crate::pending::Pending;
use crate::primary::SLOW_CLIENT_TIMEOUT;

/// What the client has received of the session on one link.
#[derive(Default)]
pub struct Received {
    pub output: u64,
    /// The last checkpoint, and the output before it.
    pub checkpoint: Option<(Checkpoint, u64)>,
    pub labels: Labels,
    /// The last blocked request that must be sent again in another form, with its offsets.
    pub pinned: Option<(Range<u64>, Vec<u8>)>,
    /// Whether it has ended with [`Outcome::Moved`].
    pub has_moved: bool,
}

impl Received {
    pub fn resume_point(&self) -> Option<Checkpoint> {
        self.checkpoint.filter(|(_, output)| *output == self.output).map(|(it, _)| it)
    }

    /// The requests after a checkpoint, as the next primary must run them.
    pub fn unanswered(&mut self, pending: Pending, checkpoint: Checkpoint) -> Option<Vec<u8>> {
        let mut requests = pending.into_requests(checkpoint.input)?;
        if let Some((range, pinned)) = self.pinned.take()
            && range.start == checkpoint.input
        {
            let length = usize::try_from(range.end.checked_sub(range.start)?).ok()?;
            requests = [&pinned, requests.get(length..)?].concat();
        }
        Some(requests)
    }
}

pub struct Delivery<'a, W> {
    client: W,
    pending: &'a Mutex<Pending>,
    sequence: &'a AtomicU64,
    received: &'a mut Received,
    /// The outcome of the last frame that was delivered completely.
    pub last: Option<Outcome>,
    /// Whether a write to the client has failed.
    pub has_failed: bool,
}

impl<'a, W: AsyncWrite + Unpin> Delivery<'a, W> {
    pub fn new(
        client: W,
        pending: &'a Mutex<Pending>,
        sequence: &'a AtomicU64,
        received: &'a mut Received,
    ) -> Self {
        Self { client, pending, sequence, received, last: None, has_failed: false }
    }

    /// Counts each partial write, because a failover may cancel the rest.
    async fn write(&mut self, mut output: &[u8]) -> io::Result<()> {
        while !output.is_empty() {
            match self.client.write_buf(&mut output).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                length => self.received.output += length as u64,
            }
        }
        Ok(())
    }
}

impl<W: AsyncWrite + Unpin + Send> Frames for Delivery<'_, W> {
    async fn send(&mut self, frame: Frame<'_>) -> io::Result<()> {
        let Frame { output, outcome, sequence, labels } = frame;
        self.sequence.store(sequence, Ordering::Relaxed);
        if let Outcome::Pinned { start, end } = outcome {
            self.received.pinned = Some((start..end, output.to_vec()));
        } else {
            let written = timeout(SLOW_CLIENT_TIMEOUT, self.write(output)).await;
            written.map_err(io::Error::from).flatten().inspect_err(|_| self.has_failed = true)?;
        }
        if let Some(labels) = labels {
            self.received.labels = labels;
        }
        if let Outcome::Checkpoint(checkpoint) | Outcome::Moved(checkpoint) = outcome {
            self.received.has_moved = matches!(outcome, Outcome::Moved(_));
            self.received.checkpoint = Some((checkpoint, self.received.output));
            self.pending.lock().answered(checkpoint.input);
        }
        self.last = Some(outcome);
        Ok(())
    }
}
