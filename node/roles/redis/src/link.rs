//! The protocol between the node of a client and the primary. After a [`Header`], the relay sends
//! the client's bytes, and the primary sends [`ACCEPTED`] and then frames.

use std::io;

use rung_resp::{Checkpoint, Labels};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::primary::SLOW_CLIENT_TIMEOUT;

/// The primary's first byte on a link. Until then, the relay sends nothing and may try elsewhere.
pub const ACCEPTED: u8 = 1;
/// The most output in one frame.
pub const MAX_OUTPUT_BYTES: usize = 256 << 10;
/// Longer labels do not survive a failover.
const MAX_FRAME_BYTES: usize = MAX_OUTPUT_BYTES + (64 << 10);

#[derive(Serialize, Deserialize)]
pub struct Header {
    pub app: String,
    pub purpose: Purpose,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Carries the bytes of a client. A session that is resumed needs no login.
    Session {
        connection: u64,
        address: String,
        resume: Option<(Checkpoint, Labels)>,
        /// The connection that ended with [`Outcome::Moved`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        subscriber: Option<u64>,
    },
    /// Stops a session, and returns its committed output.
    Recover(Unanswered),
}

/// Where the requests of a broken session start that have no complete reply.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Unanswered {
    /// Random, and new for each link.
    pub connection: u64,
    /// The requests up to the last checkpoint, and the output that the client has received.
    pub input: u64,
    pub output: u64,
    /// A commit that preceded all of these requests.
    pub sent_after: u64,
}

/// The state of a session after the output of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// It cannot be resumed here.
    Continues,
    Checkpoint(Checkpoint),
    /// The client's connection must be closed.
    Closed,
    /// Ends a recovery that has found no write after the relay's last checkpoint.
    NothingCommitted,
    /// A subscriber has received all of its output, and continues on the next primary.
    Moved(Checkpoint),
    /// The frame has no output, but a request that replaces these bytes if they are sent again.
    Pinned {
        start: u64,
        end: u64,
    },
}

impl Outcome {
    pub fn ends_session(self) -> bool {
        matches!(self, Self::Closed | Self::Moved(_))
    }
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub struct Frame<'a> {
    #[serde(with = "serde_bytes")]
    pub output: &'a [u8],
    pub outcome: Outcome,
    /// The primary's last commit.
    pub sequence: u64,
    /// Present when they have changed.
    pub labels: Option<Labels>,
}

impl<'a> Frame<'a> {
    /// Replaces the contents of `out` with a big-endian `u32` length and MessagePack.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.clear();
        out.shrink_to(2 * self.output.len().max(1 << 10));
        out.extend([0; 4]);
        rmp_serde::encode::write(out, &self).expect("a vector takes any frame");
        let length = out.len() - 4;
        if length > MAX_FRAME_BYTES && self.labels.is_some() {
            return Self { labels: None, ..self }.encode(out);
        }
        out[..4].copy_from_slice(&(length as u32).to_be_bytes());
    }

    /// Removes the first frame from `input`, if it is complete.
    pub fn decode(input: &mut &'a [u8]) -> io::Result<Option<Self>> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame is too long"));
        }
        let Some((frame, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *input = rest;
        rmp_serde::from_slice(frame).map(Some).map_err(io::Error::other)
    }
}

/// The receiver of a primary's frames: a link to another node, or the relay of a local client.
pub trait Frames: Send {
    fn send(&mut self, frame: Frame<'_>) -> impl Future<Output = io::Result<()>> + Send;
}

/// Encodes frames for another node.
pub struct Encoder<W> {
    link: W,
    encoded: Vec<u8>,
}

impl<W> Encoder<W> {
    pub fn new(link: W) -> Self {
        Self { link, encoded: Vec::new() }
    }
}

impl<W: AsyncWrite + Unpin + Send> Frames for Encoder<W> {
    async fn send(&mut self, frame: Frame<'_>) -> io::Result<()> {
        frame.encode(&mut self.encoded);
        timeout(SLOW_CLIENT_TIMEOUT, self.link.write_all(&self.encoded)).await?
    }
}

/// Decodes any bytes as a header and as frames, for fuzzing.
///
/// # Panics
/// When a frame changes in a round trip.
pub fn parse_any(mut bytes: &[u8]) {
    let _ = rung_proto::encoding::decode::<Header>(bytes);
    while let Ok(Some(frame)) = Frame::decode(&mut bytes) {
        let mut encoded = Vec::new();
        Frame { labels: frame.labels.clone(), ..frame }.encode(&mut encoded);
        assert_eq!(Frame::decode(&mut &encoded[..]).ok(), Some(Some(frame)));
    }
}
