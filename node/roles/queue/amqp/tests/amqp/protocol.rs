//! What is right and wrong on the wire, byte by byte.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use amq_protocol::frame::{AMQPFrame, WriteContext, gen_frame, parse_frame};
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, queue, tx};
use amq_protocol::types::{AMQPValue, FieldTable};

use crate::cluster::{Cluster, Node, PASSWORD, PATIENCE, until};

/// A client that says what the test wants it to.
pub struct Raw {
    socket: TcpStream,
    input: Vec<u8>,
}

impl Raw {
    fn open(node: &Node) -> Self {
        let socket = TcpStream::connect(node.server().address()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { socket, input: Vec::new() }
    }

    /// One that was let in, with channel 1 open.
    pub fn let_in(node: &Node) -> Self {
        let mut raw = Self::open(node);
        raw.log_in(PASSWORD, FieldTable::default());
        assert!(matches!(raw.connection(), connection::AMQPMethod::Tune(_)));
        raw.open_host("/");
        assert!(matches!(raw.connection(), connection::AMQPMethod::OpenOk(_)));
        raw.method(1, AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {})));
        assert!(matches!(
            raw.frame(),
            AMQPFrame::Method(1, AMQPClass::Channel(channel::AMQPMethod::OpenOk(_)))
        ));
        raw
    }

    fn log_in(&mut self, password: &str, client_properties: FieldTable) {
        self.write(b"AMQP\0\0\x09\x01");
        assert!(matches!(self.connection(), connection::AMQPMethod::Start(_)));
        let start = connection::StartOk {
            client_properties,
            mechanism: "PLAIN".into(),
            response: format!("\0app\0{password}").into(),
            locale: "en_US".into(),
        };
        self.method(0, AMQPClass::Connection(connection::AMQPMethod::StartOk(start)));
    }

    fn open_host(&mut self, virtual_host: &str) {
        let tune = connection::AMQPMethod::TuneOk(connection::TuneOk::default());
        self.method(0, AMQPClass::Connection(tune));
        let open = connection::Open { virtual_host: virtual_host.into() };
        self.method(0, AMQPClass::Connection(connection::AMQPMethod::Open(open)));
    }

    /// Consumes without ever reading what comes.
    pub fn consume(&mut self, queue: &str) {
        let consume = basic::Consume { queue: queue.into(), ..Default::default() };
        self.method(1, AMQPClass::Basic(basic::AMQPMethod::Consume(consume)));
    }

    fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    fn method(&mut self, channel: u16, method: AMQPClass) {
        let frame = AMQPFrame::Method(channel, method);
        let written = gen_frame(&frame)(WriteContext::from(Vec::new())).unwrap();
        self.write(&written.into_inner().0);
    }

    /// The next frame, or none if the connection was closed.
    fn try_frame(&mut self) -> Option<AMQPFrame> {
        loop {
            if let Ok((rest, frame)) = parse_frame(&self.input[..]) {
                self.input = rest.to_vec();
                return Some(frame);
            }
            let mut bytes = [0; 4096];
            match self.socket.read(&mut bytes) {
                Ok(0) => return None,
                Ok(count) => self.input.extend_from_slice(&bytes[..count]),
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn frame(&mut self) -> AMQPFrame {
        self.try_frame().expect("the connection was closed")
    }

    fn connection(&mut self) -> connection::AMQPMethod {
        match self.frame() {
            AMQPFrame::Method(0, AMQPClass::Connection(method)) => method,
            frame => panic!("{frame:?}"),
        }
    }

    #[track_caller]
    fn closes(&mut self, code: u16) -> String {
        match self.connection() {
            connection::AMQPMethod::Close(close) => {
                assert_eq!(close.reply_code, code, "{close:?}");
                let ok = connection::AMQPMethod::CloseOk(connection::CloseOk {});
                self.method(0, AMQPClass::Connection(ok));
                close.reply_text.as_str().to_owned()
            }
            method => panic!("{method:?}"),
        }
    }

    #[track_caller]
    fn closes_channel(&mut self, code: u16) {
        match self.frame() {
            AMQPFrame::Method(1, AMQPClass::Channel(channel::AMQPMethod::Close(close))) => {
                assert_eq!(close.reply_code, code, "{close:?}");
            }
            frame => panic!("{frame:?}"),
        }
    }
}

#[test]
fn another_protocol_is_answered_with_ours() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    for hello in [&b"AMQP\x03\x01\0\0"[..], b"GET / HTTP/1.1\r\n\r\n"] {
        let mut raw = Raw::open(node);
        raw.write(hello);
        let mut answer = Vec::new();
        raw.socket.read_to_end(&mut answer).unwrap_or_default();
        assert_eq!(answer, b"AMQP\0\0\x09\x01");
    }
}

#[test]
fn a_wrong_password_is_told_to_who_asks_for_it_and_others_are_cut_off() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let mut raw = Raw::open(node);
    raw.log_in("wrong", FieldTable::default());
    assert!(raw.try_frame().is_none());
    let mut capabilities = FieldTable::default();
    capabilities.insert("authentication_failure_close".into(), AMQPValue::Boolean(true));
    let mut properties = FieldTable::default();
    properties.insert("capabilities".into(), AMQPValue::FieldTable(capabilities));
    let mut raw = Raw::open(node);
    raw.log_in("wrong", properties);
    assert!(raw.closes(403).starts_with("ACCESS_REFUSED"));
    assert_eq!(node.server().counters().logins_failed, 2);
}

#[test]
fn frames_out_of_place_close_the_connection_with_the_right_code() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let closes = |code: u16, bytes: &[u8]| {
        let mut raw = Raw::let_in(node);
        raw.write(bytes);
        raw.closes(code);
        assert!(raw.try_frame().is_none());
    };
    // Larger than agreed; only its head is ever sent.
    closes(501, &[3, 0, 1, 0xff, 0, 0, 0]);
    // Of a type that is none, and without its end.
    closes(501, &[9, 0, 1, 0, 0, 0, 0, 0xce]);
    closes(501, &[8, 0, 0, 0, 0, 0, 0, 0]);
    // A method that there is not, and one that is cut off.
    closes(502, &[1, 0, 1, 0, 0, 0, 4, 0, 99, 0, 1, 0xce]);
    closes(502, &[1, 0, 1, 0, 0, 0, 5, 0, 50, 0, 10, 0, 0xce]);
    // A body without a message, and a message on a channel that is not open.
    closes(505, &[3, 0, 1, 0, 0, 0, 1, 0, 0xce]);
    closes(504, &[3, 0, 2, 0, 0, 0, 1, 0, 0xce]);
    let mut raw = Raw::let_in(node);
    raw.method(1, AMQPClass::Tx(tx::AMQPMethod::CommitOk(tx::CommitOk {})));
    raw.closes(503);
    let mut raw = Raw::let_in(node);
    let publish = basic::Publish { immediate: true, ..Default::default() };
    raw.method(1, AMQPClass::Basic(basic::AMQPMethod::Publish(publish)));
    raw.closes(540);
}

#[test]
fn tables_that_nest_too_deep_do_not_end_the_process() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let mut raw = Raw::let_in(node);
    let mut array = Vec::new();
    for _ in 0..20_000 {
        let length = array.len() as u32;
        array = [b"A", &length.to_be_bytes()[..], &array].concat();
    }
    let table = [b"\x01k", &array[..]].concat();
    let size = (table.len() as u32).to_be_bytes();
    let payload = [&[0, 50, 0, 10, 0, 0, 1, b'q', 0][..], &size, &table].concat();
    let size = (payload.len() as u32).to_be_bytes();
    raw.write(&[&[1, 0, 1][..], &size, &payload, &[0xce]].concat());
    raw.closes(502);
}

#[test]
fn what_a_channel_does_wrong_closes_it_and_leaves_the_others() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let mut raw = Raw::let_in(node);
    let ack = basic::Ack { delivery_tag: 7, multiple: false };
    raw.method(1, AMQPClass::Basic(basic::AMQPMethod::Ack(ack.clone())));
    raw.closes_channel(406);
    // What comes before the client knows is passed over.
    raw.method(1, AMQPClass::Basic(basic::AMQPMethod::Ack(ack)));
    raw.method(1, AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})));
    raw.method(1, AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {})));
    assert!(matches!(raw.frame(), AMQPFrame::Method(1, AMQPClass::Channel(_))));
    let declare = queue::Declare { queue: "amq.mine".into(), ..Default::default() };
    raw.method(1, AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
    raw.closes_channel(403);
}

#[test]
fn a_message_that_is_too_large_is_refused_before_it_comes() {
    let cluster = Cluster::start(1, 1, |limits| limits.message = 1000);
    let node = &cluster.nodes[0];
    let mut raw = Raw::let_in(node);
    let publish = basic::Publish { routing_key: "q".into(), ..Default::default() };
    raw.method(1, AMQPClass::Basic(basic::AMQPMethod::Publish(publish)));
    raw.write(&[2, 0, 1, 0, 0, 0, 14, 0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 3, 233, 0, 0, 0xce]);
    raw.closes_channel(406);
}

#[test]
fn a_client_without_a_sign_of_life_is_let_go_and_gets_signs_itself() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let mut raw = Raw::open(node);
    raw.log_in(PASSWORD, FieldTable::default());
    raw.connection();
    let begun = std::time::Instant::now();
    let tune = connection::TuneOk { channel_max: 0, frame_max: 0, heartbeat: 1 };
    raw.method(0, AMQPClass::Connection(connection::AMQPMethod::TuneOk(tune)));
    let open = connection::Open { virtual_host: "app".into() };
    raw.method(0, AMQPClass::Connection(connection::AMQPMethod::Open(open)));
    raw.connection();
    let mut signs = 0;
    while let Some(frame) = raw.try_frame() {
        assert_eq!(frame, AMQPFrame::Heartbeat);
        signs += 1;
    }
    assert!(signs >= 2, "{signs} signs of life");
    assert!(begun.elapsed() >= Duration::from_secs(2), "{:?}", begun.elapsed());
}

#[test]
fn those_who_dawdle_and_those_who_are_too_many_are_turned_away() {
    let cluster = Cluster::start(1, 1, |limits| {
        limits.login = Duration::from_millis(500);
        limits.connections = 1;
    });
    let node = &cluster.nodes[0];
    assert!(Raw::open(node).try_frame().is_none());
    let _first = Raw::let_in(node);
    let mut second = Raw::open(node);
    second.log_in(PASSWORD, FieldTable::default());
    second.connection();
    second.open_host("app");
    second.closes(530);
    // The virtual host of another app.
    drop(_first);
    until("the first has gone", || node.server().connections() == 0);
    let mut other = Raw::open(node);
    other.log_in(PASSWORD, FieldTable::default());
    other.connection();
    other.open_host("other");
    assert!(other.closes(530).contains("other"));
}
