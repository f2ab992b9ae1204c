//! Searches over the mesh. The header of the stream is the [`LogSearch`]. Each frame of the
//! response is a length and a [`LogRecord`]; an empty frame ends the past lines.

use std::time::Duration;

use bytes::Bytes;
use rung_api::{LogRecord, LogSearch};
use rung_host::Host;
use rung_host::cluster::protocol::STREAM_LOG_SEARCH;
use rung_proto::{NodeId, encoding};
use rung_transport::MeshStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{CHANNEL, Item, Search, Sink, Stopped, local};
use crate::node::Node;

const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_FRAME_BYTES: u32 = 1 << 20;
const CODE_FAILED: u32 = 1;

/// Passes on the response of a peer until it ends.
pub(super) async fn read(
    host: &Host,
    peer: NodeId,
    wanted: &LogSearch,
    sink: &Sink,
) -> Result<(), Stopped> {
    let header = Bytes::from(encoding::encode(wanted));
    let opened = host.mesh.open_stream(peer, STREAM_LOG_SEARCH, header, OPEN_TIMEOUT).await;
    let Ok(mut stream) = opened else { return Ok(()) };
    while let Some(item) = read_item(&mut stream).await {
        sink.send(item).await?;
    }
    Ok(())
}

async fn read_item(stream: &mut MeshStream) -> Option<Item> {
    let length = stream.read_u32().await.ok().filter(|length| *length <= MAX_FRAME_BYTES)?;
    if length == 0 {
        return Some(Item::PastEnds);
    }
    let mut frame = vec![0; length as usize];
    stream.read_exact(&mut frame).await.ok()?;
    encoding::decode::<LogRecord>(&frame).ok().map(Item::Record)
}

/// Searches this node's logs for a peer.
pub(crate) async fn serve(node: Node, header: Bytes, mut stream: MeshStream) {
    // A condition from a newer version fails to decode, so it is never ignored.
    let Ok(wanted) = encoding::decode(&header) else { return stream.abort(CODE_FAILED) };
    let Ok(search) = Search::compile(&node, wanted).await else { return stream.abort(CODE_FAILED) };
    let (items, mut source) = mpsc::channel(CHANNEL);
    let sink = Sink { node: node.host.name().to_owned(), items };
    let _reader = rung_runtime::spawn(async move { local::read(&node, &search, &sink).await });
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            count = source.recv_many(&mut batch, CHANNEL) => if count == 0 { break },
            _ = stream.send.stopped() => return,
        }
        let frames = encode_frames(batch.drain(..));
        let written = async {
            stream.write_all(&frames).await?;
            stream.flush().await
        };
        if !matches!(timeout(WRITE_TIMEOUT, written).await, Ok(Ok(()))) {
            return stream.abort(CODE_FAILED);
        }
    }
    // An error means that the peer has already closed the stream.
    let _ = timeout(WRITE_TIMEOUT, stream.shutdown()).await;
}

fn encode_frames(items: impl Iterator<Item = Item>) -> Vec<u8> {
    let mut frames = Vec::new();
    for item in items {
        let frame = match item {
            Item::Record(record) => encoding::encode(&record),
            Item::PastEnds => Vec::new(),
        };
        frames.extend(u32::try_from(frame.len()).unwrap_or(u32::MAX).to_be_bytes());
        frames.extend_from_slice(&frame);
    }
    frames
}
