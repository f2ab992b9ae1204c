use proptest::prelude::*;
use tokio::io::DuplexStream;

use super::*;

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// Both ends of a link, which the test polls.
struct Pair([(Driver, DuplexStream); 2]);

impl Pair {
    fn new(capacity: usize) -> Self {
        let (left, right) = tokio::io::duplex(capacity);
        Self([left, right].map(|stream| (Driver::default(), stream)))
    }

    /// Moves at most the stream's capacity in each direction. Returns the accepted channel.
    fn step(&mut self) -> Option<Channel> {
        let mut accepted = None;
        for (driver, stream) in &mut self.0 {
            driver.receive(&mut cx(), stream, |_, channel| accepted = Some(channel)).unwrap();
            driver.send(&mut cx(), stream).unwrap();
        }
        accepted
    }

    fn open(&mut self) -> [Channel; 2] {
        [self.0[0].0.link.open(b"").unwrap(), self.step().unwrap()]
    }
}

fn write(channel: &mut Channel, bytes: &[u8]) -> usize {
    match channel.poll_write(&cx(), bytes) {
        Poll::Ready(written) => written.unwrap(),
        Poll::Pending => 0,
    }
}

fn read(channel: &mut Channel) -> Vec<u8> {
    let mut buffer = BytesMut::new();
    while matches!(channel.poll_read(&cx(), &mut buffer), Poll::Ready(1..)) {}
    buffer.to_vec()
}

#[test]
fn an_unread_channel_stops_at_its_window_and_delays_no_other() {
    let mut pair = Pair::new(2 * MAX_PAYLOAD);
    let (mut large, mut small) = (pair.open(), pair.open());
    let value = vec![7; 2 * WINDOW];
    assert_eq!(write(&mut large[0], &value), WINDOW);
    for _ in 0..2 {
        write(&mut small[0], b"PING");
        pair.step();
        assert_eq!(read(&mut small[1]), b"PING");
        (0..WINDOW / MAX_PAYLOAD).for_each(|_| drop(pair.step()));
        assert_eq!(write(&mut large[0], &value), 0);
    }
    assert_eq!(read(&mut large[1]).len(), WINDOW);
    pair.step();
    pair.step();
    assert_eq!(write(&mut large[0], &value), WINDOW);
}

#[test]
fn a_channel_closes_alone_and_a_link_closes_all() {
    let mut pair = Pair::new(BATCH);
    let ([first, mut first_peer], [mut second, _second_peer]) = (pair.open(), pair.open());
    let is_closed = |it: &mut Channel| it.poll_read(&cx(), &mut BytesMut::new()) == Poll::Ready(0);
    write(&mut first_peer, b"crosses the close");
    drop(first);
    pair.step();
    pair.step();
    assert!(is_closed(&mut first_peer) && !is_closed(&mut second));
    drop(pair);
    assert!(is_closed(&mut second) && second.link.open(b"").is_none());
    assert!(matches!(second.poll_write(&cx(), b"x"), Poll::Ready(Err(_))));
}

#[test]
fn protocol_violations_close_the_link() {
    let payload = vec![0; MAX_PAYLOAD + 1];
    let overrun = vec![Frame::Data(&payload[1..]); WINDOW / MAX_PAYLOAD + 1];
    let single = [Frame::Open(b""), Frame::Credit(1), Frame::Data(&payload)].map(|it| vec![it]);
    for frames in single.into_iter().chain([overrun]) {
        let (mut bytes, mut channels) = (BytesMut::new(), Vec::new());
        Frame::Open(b"").encode(1, &mut bytes);
        frames.iter().for_each(|frame| frame.encode(1, &mut bytes));
        parse_any_link(&bytes);
        let result =
            Driver::default().receive(&mut cx(), &mut &bytes[..], |_, it| channels.push(it));
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_channel_delivers_its_bytes_in_order(
        capacity in 1000..2 * BATCH,
        steps in prop::collection::vec((0..6_usize, 0..20_u32, 0..6_usize), 0..60),
    ) {
        let mut pair = Pair::new(capacity);
        let mut ends: Vec<Channel> = (0..3).flat_map(|_| pair.open()).collect();
        let (mut sent, mut received) = (vec![Vec::new(); 6], vec![Vec::new(); 6]);
        let pattern = (0..251).collect::<Vec<u8>>().repeat(WINDOW / 250);
        for (offset, (writer, size, reader)) in steps.into_iter().enumerate() {
            let bytes = &pattern[offset..][..(1 << size) - 1];
            let written = write(&mut ends[writer], bytes);
            sent[writer].extend_from_slice(&bytes[..written]);
            pair.step();
            received[reader ^ 1].extend(read(&mut ends[reader]));
        }
        (0..4 * WINDOW / capacity).for_each(|_| drop(pair.step()));
        for (reader, end) in ends.iter_mut().enumerate() {
            received[reader ^ 1].extend(read(end));
        }
        prop_assert!(sent == received);
    }
}
