//! The streams that carry blobs between nodes.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_proto::NodeId;
use rung_transport::{MeshStream, Traffic};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::format::{Blob, FrameBuffer};
use super::writer::BlobWriter;
use crate::protocol::Transfer;
use crate::state::BucketState;

/// How long a stream waits for a slow client at its other end. The mesh detects dead nodes.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(600);

const OK: u8 = 0;
const ABSENT: u8 = 1;
const DISK_FULL: u8 = 2;
const FAILED: u8 = 3;

/// Whether the error proves that a node has no intact frame, rather than that it is unreachable.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData)
}

pub(crate) async fn within<T>(
    timeout: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}

pub(crate) async fn read_status(stream: &mut MeshStream) -> io::Result<()> {
    match stream.read_u8().await? {
        OK => Ok(()),
        ABSENT => Err(io::Error::new(ErrorKind::NotFound, "the blob is missing or damaged")),
        DISK_FULL => Err(ErrorKind::StorageFull.into()),
        _ => Err(io::Error::other("the transfer failed; see that node's log")),
    }
}

/// Receives a frame without verifying it. `idle` limits each pause.
pub(crate) async fn read_frame(
    stream: &mut MeshStream,
    len: usize,
    idle: Duration,
) -> io::Result<Bytes> {
    let (mut frame, mut filled) = (FrameBuffer::new(len), 0);
    while filled < len {
        match within(idle, stream.read(&mut frame.as_mut()[filled..])).await? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            count => filled += count,
        }
    }
    Ok(Bytes::from_owner(frame))
}

/// Responds on behalf of a bucket that this node does not know.
pub(crate) async fn refuse(mut stream: MeshStream) {
    // The peer may have closed the stream.
    let _ = within(CLIENT_TIMEOUT, stream.write_u8(ABSENT)).await;
}

impl BucketState {
    pub async fn open_stream(&self, to: NodeId, transfer: Transfer) -> io::Result<MeshStream> {
        let (config, header) = (&self.node.config, self.envelope(transfer));
        let (traffic, timeout) = (Traffic::bulk(&self.app), config.limits.peer_timeout);
        let opened = config.mesh.open(traffic, to, config.stream_kind, header, timeout);
        opened.await.map_err(io::Error::other)
    }

    pub async fn serve_transfer(self: &Arc<Self>, transfer: Transfer, mut stream: MeshStream) {
        let result = match transfer {
            Transfer::Store(blob) => self.receive(blob, &mut stream).await,
            Transfer::Read { blob, first, end } => {
                self.transmit(blob, first..end, &mut stream).await
            }
        };
        let status = match (&result, transfer) {
            (Ok(()), Transfer::Store(_)) => OK,
            (Ok(()), Transfer::Read { .. }) => return,
            (Err(error), Transfer::Read { .. }) if is_absent(error) => ABSENT,
            (Err(error), _) => match error.kind() {
                ErrorKind::StorageFull => DISK_FULL,
                // The peer has aborted the transfer, and may be in the middle of a frame.
                ErrorKind::UnexpectedEof
                | ErrorKind::TimedOut
                | ErrorKind::ConnectionReset
                | ErrorKind::NotConnected => return,
                _ => {
                    tracing::warn!(%error, "the transfer of a blob failed");
                    FAILED
                }
            },
        };
        // The peer may have closed the stream.
        let _ = within(CLIENT_TIMEOUT, stream.write_u8(status)).await;
    }

    async fn receive(&self, blob: Blob, stream: &mut MeshStream) -> io::Result<()> {
        let mut writer = BlobWriter::new(&self.store, blob);
        for index in 0..blob.frames() {
            let frame = read_frame(stream, blob.frame_len(index), CLIENT_TIMEOUT).await?;
            let write = move || {
                blob.verify(index, &frame)?;
                writer.write(&frame).map(|()| writer)
            };
            writer = self.node.blocking(write).await?;
        }
        // Dropping a stream before its end would make the peer's last write fail.
        drop(writer);
        within(CLIENT_TIMEOUT, stream.read(&mut [0])).await.map(drop)
    }

    async fn transmit(
        &self,
        blob: Blob,
        frames: std::ops::Range<u64>,
        stream: &mut MeshStream,
    ) -> io::Result<()> {
        let mut file = None;
        for index in frames.start..frames.end.min(blob.frames()) {
            let (opened, frame) = self.read_local(blob, index, file).await?;
            file = Some(opened);
            let send = async {
                stream.write_u8(OK).await?;
                Ok(stream.send.write_chunk(frame).await?)
            };
            within(CLIENT_TIMEOUT, send).await?;
        }
        Ok(())
    }
}
