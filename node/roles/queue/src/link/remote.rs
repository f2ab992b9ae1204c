//! A link between two nodes: the same two channels, and at each end two tasks that carry
//! what is in them over a stream.
//!
//! A frame is a length and a word. What is ready at once is written at once. When either end
//! breaks, both channels end.

use bytes::{Buf, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{BrokerEnd, Link, MAX_BODY, MAX_PROPERTIES};

/// The longest word: the largest message, and what surrounds it; or all the jobs that a
/// client can hold.
const MAX_WORD: usize = MAX_BODY + MAX_PROPERTIES + (4 << 20);
/// So many words are written at once, or so many bytes.
const TOGETHER: usize = 256;
const TOGETHER_BYTES: usize = 64 << 10;

/// A session's link over a stream to the node that leads, and the future that transfers its
/// messages. The caller runs that future, which outlives the link to flush the last messages.
pub fn connect(
    receive: impl AsyncRead + Unpin + Send + 'static,
    send: impl AsyncWrite + Unpin + Send + 'static,
) -> (Link, impl Future<Output = ()> + Send + 'static) {
    let (link, end) = Link::pair();
    (link, carry(receive, send, end.to_session, end.from_session))
}

/// The broker's end of a link that a session has opened from another node; see [`connect`].
pub(crate) fn accept(
    receive: impl AsyncRead + Unpin + Send + 'static,
    send: impl AsyncWrite + Unpin + Send + 'static,
) -> (BrokerEnd, impl Future<Output = ()> + Send + 'static) {
    let (link, end) = Link::pair();
    (end, carry(receive, send, link.to_broker, link.from_broker))
}

/// Carries words both ways until either way ends.
async fn carry<In: DeserializeOwned, Out: Serialize>(
    receive: impl AsyncRead + Unpin,
    send: impl AsyncWrite + Unpin,
    heard: mpsc::Sender<In>,
    said: mpsc::Receiver<Out>,
) {
    let ended = tokio::select! {
        ended = listen(receive, heard) => ended,
        ended = speak(send, said) => ended,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to the queue broker failed");
    }
}

async fn speak<Out: Serialize>(
    mut stream: impl AsyncWrite + Unpin,
    mut said: mpsc::Receiver<Out>,
) -> std::io::Result<()> {
    let mut frames = Vec::new();
    while let Some(first) = said.recv().await {
        write_frame(&mut frames, &first)?;
        for _ in 1..TOGETHER {
            let Ok(next) = said.try_recv() else { break };
            write_frame(&mut frames, &next)?;
            if frames.len() >= TOGETHER_BYTES {
                break;
            }
        }
        stream.write_all(&frames).await?;
        stream.flush().await?;
        frames.clear();
        frames.shrink_to(2 * TOGETHER_BYTES);
    }
    stream.shutdown().await
}

fn write_frame(frames: &mut Vec<u8>, word: &impl Serialize) -> std::io::Result<()> {
    let start = frames.len();
    frames.extend_from_slice(&[0; 4]);
    let mut to = rmp_serde::Serializer::new(&mut *frames).with_struct_map();
    word.serialize(&mut to).map_err(std::io::Error::other)?;
    let length = frames.len() - start - 4;
    let length = u32::try_from(length).ok().filter(|it| *it as usize <= MAX_WORD);
    let length = length
        .ok_or_else(|| std::io::Error::other("a frame is too large for a broker connection"))?;
    frames[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

async fn listen<In: DeserializeOwned>(
    mut stream: impl AsyncRead + Unpin,
    heard: mpsc::Sender<In>,
) -> std::io::Result<()> {
    let mut input = BytesMut::new();
    loop {
        while let Some(word) = take_frame(&mut input)? {
            if heard.send(word).await.is_err() {
                return Ok(());
            }
        }
        if stream.read_buf(&mut input).await? == 0 {
            return Ok(());
        }
    }
}

/// Takes a whole word off the front of the input.
fn take_frame<In: DeserializeOwned>(input: &mut BytesMut) -> std::io::Result<Option<In>> {
    let Some(head) = input.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_be_bytes(*head) as usize;
    if length > MAX_WORD {
        return Err(std::io::Error::other(format!(
            "a frame of {length} bytes is too large for a broker connection"
        )));
    }
    if input.len() < 4 + length {
        // What comes is read in one piece, without room for a word that nobody sends.
        input.reserve((4 + length - input.len()).min(TOGETHER_BYTES));
        return Ok(None);
    }
    input.advance(4);
    let word = input.split_to(length);
    rmp_serde::from_slice(&word).map(Some).map_err(std::io::Error::other)
}

/// What reads bytes of other nodes, for the fuzzer: none of them may make it panic, and what
/// is read is written and read again as the same bytes.
pub fn parse_link(bytes: &[u8]) {
    fn read_all<Word: DeserializeOwned + Serialize>(bytes: &[u8]) {
        let mut input = BytesMut::from(bytes);
        while let Ok(Some(word)) = take_frame::<Word>(&mut input) {
            let write = |word: &Word| {
                let mut written = Vec::new();
                write_frame(&mut written, word).map(|()| written)
            };
            // One that is nearly too long may become too long.
            let Ok(written) = write(&word) else { continue };
            let again = take_frame::<Word>(&mut BytesMut::from(&written[..]));
            let again = again.expect("it is well formed").expect("it is whole");
            assert_eq!(write(&again).expect("it was written before"), written);
        }
    }
    read_all::<super::ToBroker>(bytes);
    read_all::<super::FromBroker>(bytes);
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests await their own tasks")]
mod tests {
    use bytes::Bytes;

    use super::super::{FromBroker, Message, Publish, ToBroker};
    use super::*;

    fn publish(body: Vec<u8>) -> ToBroker {
        let message = Message { body: Bytes::from(body), ..Message::default() };
        ToBroker::Publish(Publish { number: 7, mandatory: true, repeated: false, message })
    }

    fn link() -> (Link, BrokerEnd) {
        let (ours, theirs) = tokio::io::duplex(4 << 10);
        let ((receive, send), (to, from)) = (tokio::io::split(ours), tokio::io::split(theirs));
        let ((link, outgoing), (end, incoming)) = (connect(receive, send), accept(to, from));
        tokio::spawn(outgoing);
        tokio::spawn(incoming);
        (link, end)
    }

    #[tokio::test]
    async fn words_arrive_in_their_order_and_large_ones_whole() {
        let (mut link, mut end) = link();
        let words = [publish(vec![1; 3]), publish(vec![2; MAX_BODY]), ToBroker::Deliver(false)];
        let sent = words.clone();
        tokio::spawn(async move {
            for word in sent {
                link.to_broker.send(word).await.unwrap();
            }
            // The link lives until the answer has come.
            assert_eq!(link.from_broker.recv().await, Some(FromBroker::Unblocked));
        });
        for word in words {
            assert!(end.from_session.recv().await == Some(word));
        }
        end.to_session.send(FromBroker::Unblocked).await.unwrap();
        assert_eq!(end.from_session.recv().await, None, "the session has gone");
    }

    #[test]
    fn frames_that_are_too_long_or_malformed_are_errors() {
        let mut long = BytesMut::from(&u32::MAX.to_be_bytes()[..]);
        assert!(take_frame::<ToBroker>(&mut long).is_err());
        let mut malformed = BytesMut::from(&[0, 0, 0, 1, 0xc1][..]);
        assert!(take_frame::<ToBroker>(&mut malformed).is_err());
        let mut part = BytesMut::from(&[0, 0, 0, 2, 1][..]);
        assert_eq!(take_frame::<ToBroker>(&mut part).unwrap(), None);
    }
}
