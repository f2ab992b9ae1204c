//! Batches the status updates that a standby sends to its primary.
//!
//! A standby reports each piece of WAL three times: when it is written, flushed and replayed. A
//! commit waits only for the flush, but every report costs a packet and wakes the WAL sender. The
//! other two are therefore held until the next flush. Nothing is dropped or reordered.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

/// Also the most that this adds to a commit with `remote_write` or `remote_apply`.
const MAX_DELAY: Duration = Duration::from_millis(5);
const MAX_MESSAGE_BYTES: usize = 1 << 20;
const MAX_HELD_BYTES: usize = 4 << 10;
/// `CopyData` with a status update. It continues with the written, flushed and replayed positions,
/// the time, and whether a response is requested.
const STATUS_PREFIX: &[u8] = b"d\0\0\0\x26r";
const STATUS_BYTES: usize = 39;

/// Copies the start of a standby's output until `allowed` resolves, without the positions in its
/// status updates. The primary then keeps the connection, but counts it toward no commit.
///
/// `input` has already been read.
pub async fn withhold(
    mut input: BytesMut,
    mut standby: impl AsyncRead + Unpin,
    mut primary: impl AsyncWrite + Unpin,
    allowed: impl Future<Output = ()>,
) -> io::Result<()> {
    tokio::pin!(allowed);
    // The startup message has no type byte before its length.
    let (mut type_bytes, mut last_status) = (0, Vec::new());
    loop {
        let length = input.get(type_bytes..).and_then(<[u8]>::first_chunk);
        let length = length.map(|it| type_bytes + u32::from_be_bytes(*it) as usize);
        if let Some(length) = length.filter(|it| *it <= input.len()) {
            let mut message = input.split_to(length);
            if message.starts_with(STATUS_PREFIX) {
                last_status = message.to_vec();
                message[STATUS_PREFIX.len()..][..24].fill(0);
            }
            primary.write_all(&message).await?;
            primary.flush().await?;
            type_bytes = 1;
            continue;
        }
        tokio::select! {
            biased;
            () = &mut allowed => break,
            read = standby.read_buf(&mut input) => if read? == 0 || input.len() > MAX_MESSAGE_BYTES {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
    primary.write_all(&[&last_status, &input[..]].concat()).await?;
    primary.flush().await
}

/// Copies a standby's output to its primary until the standby closes it.
pub async fn forward(
    mut standby: impl AsyncRead + Unpin,
    mut primary: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut held, mut flushed) = (Vec::with_capacity(2 * MAX_HELD_BYTES), [0; 8]);
    let mut deadline = None;
    loop {
        let start = held.len();
        let read = match deadline {
            None => Some(standby.read_buf(&mut held).await?),
            Some(at) => timeout_at(at, standby.read_buf(&mut held)).await.ok().transpose()?,
        };
        if can_wait(&held[start..], &mut flushed) && held.len() < MAX_HELD_BYTES {
            deadline.get_or_insert_with(|| Instant::now() + MAX_DELAY);
            continue;
        }
        primary.write_all(&held).await?;
        if read == Some(0) {
            return primary.shutdown().await;
        }
        primary.flush().await?;
        held.clear();
        deadline = None;
    }
}

/// Whether `bytes` are only status updates without a new flush position. Message boundaries are
/// not tracked: other bytes that look the same are merely delayed.
fn can_wait(bytes: &[u8], flushed: &mut [u8; 8]) -> bool {
    let mut can_wait = !bytes.is_empty();
    for message in bytes.chunks(STATUS_BYTES) {
        let fields = message.strip_prefix(STATUS_PREFIX).map(<[u8]>::as_chunks);
        let Some((&[_, flush, _, _], &[wants_response])) = fields else { return false };
        can_wait &= std::mem::replace(flushed, flush) == flush && wants_response == 0;
    }
    can_wait
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use tokio::io::duplex;

    use super::*;

    fn status(written: u64, flushed: u64, wants_response: u8) -> Vec<u8> {
        let numbers = [written, flushed, 0, 0].map(u64::to_be_bytes);
        [STATUS_PREFIX, numbers.as_flattened(), &[wants_response]].concat()
    }

    #[test]
    fn only_updates_that_release_no_commit_can_wait() {
        let mut flushed = [0; 8];
        for (bytes, expected) in [
            (status(5, 5, 0), false),
            (status(9, 5, 0), true),
            ([status(9, 5, 0), status(9, 9, 0), status(12, 9, 0)].concat(), false),
            ([status(12, 9, 0), status(13, 9, 0)].concat(), true),
            (status(13, 9, 1), false),
            (status(13, 9, 0)[..38].to_vec(), false),
            ([&status(13, 9, 0)[..], b"X\0\0\0\x04"].concat(), false),
            (Vec::new(), false),
        ] {
            assert_eq!(can_wait(&bytes, &mut flushed), expected, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn a_held_update_is_sent_although_nothing_follows() {
        let ((mut standby, near), (far, mut primary)) = (duplex(64), duplex(64));
        let mut forwarding = Box::pin(forward(near, far));
        standby.write_all(&status(5, 0, 0)).await.unwrap();
        let mut received = [0; STATUS_BYTES];
        tokio::select! {
            ended = &mut forwarding => panic!("{ended:?}"),
            read = primary.read_exact(&mut received) => read.unwrap(),
        };
        assert_eq!(received[..], status(5, 0, 0));
        drop(standby);
        assert!(matches!(forwarding.now_or_never(), Some(Ok(()))));
    }

    proptest! {
        #[test]
        fn no_position_reaches_the_primary_before_that_is_allowed(split in 0..90_usize) {
            let login = b"\0\0\0\x08\0\x03\0\0Q\0\0\0\x06;\0";
            let sent = [&login[..], &status(5, 5, 0), &status(9, 7, 1), b"d\0"].concat();
            let ((allow, allowed), (_open, idle)) = (tokio::sync::oneshot::channel(), duplex(1));
            let mut received = Vec::new();
            let (first, rest) = (sent[..split].into(), sent[split..].chain(idle));
            let mut relay = Box::pin(withhold(first, rest, &mut received, allowed.map(drop)));
            prop_assert!((&mut relay).now_or_never().is_none());
            allow.send(()).unwrap();
            relay.now_or_never().unwrap()?;
            let statuses = [status(0, 0, 0), status(0, 0, 1), status(9, 7, 1)].concat();
            prop_assert_eq!(received, [&login[..], &statuses, b"d\0"].concat());
        }

        #[test]
        fn all_bytes_arrive_in_order(pieces in prop::collection::vec(prop_oneof![
            4 => (0..3_u64, 0..2_u64).prop_map(|(written, flushed)| status(written, flushed, 0)),
            1 => prop::collection::vec(any::<u8>(), 0..50),
        ], 0..20)) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
            let mut standby: Box<dyn AsyncRead + Unpin> = Box::new(tokio::io::empty());
            for piece in &pieces {
                standby = Box::new(standby.chain(&piece[..]));
            }
            let mut received = Vec::new();
            runtime.block_on(forward(standby, &mut received))?;
            prop_assert_eq!(received, pieces.concat());
        }
    }
}
