//! The connection to a run, and the frames that arrive on it.

use rung_api::endpoints::AttachRun;
use rung_proto::run::{ATTACH_PROTOCOL, MAX_FRAME_BYTES, Output};
use rung_proto::{Code, Failure, InstanceId, encoding};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use crate::client::Client;

/// Connects to a run through the local node.
///
/// # Errors
/// The node's refusal; see [`may_retry`].
pub async fn connect(
    client: &Client,
    run: InstanceId,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<>, Failure> {
    client.upgrade(AttachRun::new(run), ATTACH_PROTOCOL).await
}

/// Whether a refusal may only mean that the run has no node yet, or is moving to another one.
pub fn may_retry(refusal: &Failure) -> bool {
    matches!(refusal.code, Code::Unreachable | Code::NotFound)
}

/// Reads the next frame. It is not cancel safe.
///
/// # Errors
/// [`Code::Unreachable`] when the connection ends, [`Code::Internal`] for a malformed frame.
pub async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Output, Failure> {
    let closed = |_| Failure::new(Code::Unreachable, "the connection to the run was closed");
    let malformed = || {
        Failure::new(Code::Internal, "cannot decode a frame from the node")
            .next("use the ctl version that matches the node")
    };
    let length = stream.read_u32().await.map_err(closed)? as usize;
    if length > MAX_FRAME_BYTES {
        return Err(malformed().because(format!("it is {length} bytes long")));
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.map_err(closed)?;
    encoding::decode(&body).map_err(|error| malformed().because(error))
}
