//! A blocking AMQP client that records everything the server sends.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use amq_protocol::frame::{AMQPFrame, WriteContext, gen_frame};
use amq_protocol::protocol::basic::{AMQPProperties, gen_properties, parse_properties};
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, parse_class};
use amq_protocol::types::AMQPValue;

use crate::cluster::{PASSWORD, PATIENCE};
use crate::requests::{fence, table};

/// Stands for [`BINARY`] in properties, because the protocol crate accepts only UTF-8.
pub const BINARY_PLACEHOLDER: &str = "<binary>";
const BINARY: &[u8] = b"\xff\xfe\0\x80\xc3\x28\0\xff";
const MAX_PAYLOAD: usize = (128 << 10) - 8;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct Content {
    pub properties: AMQPProperties,
    pub body: String,
}

/// One thing that a client sends.
#[derive(Clone, Debug)]
pub enum Request {
    /// A method with a response.
    Call(AMQPClass),
    /// A method without one.
    Send(AMQPClass),
    Publish(basic::Publish, Box<Content>),
}

/// The response to a method, or the reply code with which the server closed the channel.
pub type Response = Result<(AMQPClass, Option<Content>), u16>;

/// What a channel has received since it was opened, apart from responses.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Received {
    pub deliveries: Vec<(basic::Deliver, Content)>,
    pub returns: Vec<(basic::Return, Content)>,
    pub cancellations: usize,
    /// In confirm mode, for each publish, whether it was accepted.
    pub confirms: Option<Vec<Option<bool>>>,
}

pub struct Client {
    socket: BufReader<TcpStream>,
    /// Requests are sent together when a response is awaited.
    output: Vec<u8>,
    pub channels: BTreeMap<u16, Received>,
    /// The text of the last channel error.
    pub last_error: String,
}

impl Client {
    /// Logs in and opens the channels from 1 to `channels`.
    pub fn connect(address: SocketAddr, channels: u16) -> Self {
        use connection::AMQPMethod as Method;
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        let (socket, output) = (BufReader::new(socket), b"AMQP\0\0\x09\x01".to_vec());
        let mut client = Self { socket, output, channels: BTreeMap::new(), last_error: "".into() };
        client.response(0).unwrap();
        let capabilities = table(&[("consumer_cancel_notify", AMQPValue::Boolean(true))]);
        let start = connection::StartOk {
            client_properties: table(&[("capabilities", AMQPValue::FieldTable(capabilities))]),
            mechanism: "PLAIN".into(),
            response: format!("\0app\0{PASSWORD}").into(),
            locale: "en_US".into(),
        };
        client.call(0, AMQPClass::Connection(Method::StartOk(start))).unwrap();
        let tune = connection::TuneOk { channel_max: 100, frame_max: 128 << 10, heartbeat: 0 };
        client.send(0, AMQPClass::Connection(Method::TuneOk(tune)));
        let open = connection::Open { virtual_host: "/".into() };
        client.call(0, AMQPClass::Connection(Method::Open(open))).unwrap();
        (1..=channels).for_each(|channel| client.open_channel(channel));
        client
    }

    pub fn close(mut self) {
        let close = connection::Close { reply_code: 200, ..Default::default() };
        self.call(0, AMQPClass::Connection(connection::AMQPMethod::Close(close))).unwrap();
    }

    pub fn reopen_channel(&mut self, number: u16) {
        let close = channel::Close { reply_code: 200, ..Default::default() };
        self.call(number, AMQPClass::Channel(channel::AMQPMethod::Close(close))).unwrap();
        self.open_channel(number);
    }

    fn open_channel(&mut self, number: u16) {
        self.call(number, AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {}))).unwrap();
        self.channels.insert(number, Received::default());
    }

    /// Sends the requests and returns the last response. A channel that the server closes is
    /// opened again.
    pub fn run(&mut self, channel: u16, requests: impl IntoIterator<Item = Request>) -> Response {
        let mut last = None;
        for request in requests {
            last = None;
            match request {
                Request::Call(method) => last = Some(self.call(channel, method)?),
                Request::Send(method) => self.send(channel, method),
                Request::Publish(method, content) => self.publish(channel, method, &content),
            }
        }
        last.map_or_else(|| self.run(channel, [fence()]), Ok)
    }

    fn call(&mut self, channel: u16, method: AMQPClass) -> Response {
        self.send(channel, method);
        self.response(channel)
    }

    fn send(&mut self, channel: u16, method: AMQPClass) {
        let frame = AMQPFrame::Method(channel, method);
        let written = gen_frame(&frame)(WriteContext::from(Vec::new())).unwrap();
        self.output.extend(written.into_inner().0);
    }

    fn publish(&mut self, channel: u16, method: basic::Publish, content: &Content) {
        self.send(channel, AMQPClass::Basic(basic::AMQPMethod::Publish(method)));
        let mut properties = gen_properties(&content.properties)(Vec::new().into()).unwrap().write;
        replace(&mut properties, BINARY_PLACEHOLDER.as_bytes(), BINARY);
        let size = (content.body.len() as u64).to_be_bytes();
        let header = [&[0, 60, 0, 0], &size[..], &properties].concat();
        let bodies = content.body.as_bytes().chunks(MAX_PAYLOAD).map(|chunk| (3, chunk));
        for (kind, payload) in [(2, &header[..])].into_iter().chain(bodies) {
            let size = (payload.len() as u32).to_be_bytes();
            self.output
                .extend([&[kind], &channel.to_be_bytes()[..], &size, payload, &[0xce]].concat());
        }
        self.received(channel).confirms.iter_mut().for_each(|confirms| confirms.push(None));
    }

    pub fn received(&mut self, channel: u16) -> &mut Received {
        self.channels.entry(channel).or_default()
    }

    /// Waits until a channel has received `count` deliveries, and returns their bodies.
    pub fn await_deliveries(&mut self, channel: u16, count: usize) -> Vec<String> {
        while self.received(channel).deliveries.len() < count {
            assert_eq!(self.read_method(), None);
        }
        self.received(channel).deliveries.iter().map(|(_, it)| it.body.clone()).collect()
    }

    fn response(&mut self, channel: u16) -> Response {
        loop {
            if let Some((from, response)) = self.read_method() {
                assert_eq!(from, channel, "unexpected {response:?}");
                return response;
            }
        }
    }

    /// Reads one method. Returns it unless it is recorded in [`Received`].
    fn read_method(&mut self) -> Option<(u16, Response)> {
        use basic::AMQPMethod as Basic;
        let (number, payload) = self.read_frame();
        let method = parse_class(&payload[..]).unwrap().1;
        let mut content = None;
        match method.clone() {
            AMQPClass::Basic(Basic::Deliver(deliver)) => {
                let content = self.read_content();
                self.received(number).deliveries.push((deliver, content));
                return None;
            }
            AMQPClass::Basic(Basic::Return(returned)) => {
                let content = self.read_content();
                self.received(number).returns.push((returned, content));
                return None;
            }
            AMQPClass::Basic(Basic::Cancel(_)) => {
                self.received(number).cancellations += 1;
                return None;
            }
            AMQPClass::Basic(
                Basic::Ack(basic::Ack { delivery_tag, multiple })
                | Basic::Nack(basic::Nack { delivery_tag, multiple, .. }),
            ) => {
                let accepted = matches!(method, AMQPClass::Basic(Basic::Ack(_)));
                let confirms = self.received(number).confirms.as_mut().unwrap();
                let last = delivery_tag as usize - 1;
                for confirm in &mut confirms[if multiple { 0 } else { last }..=last] {
                    confirm.get_or_insert(accepted);
                }
                return None;
            }
            AMQPClass::Basic(Basic::GetOk(_)) => content = Some(self.read_content()),
            AMQPClass::Confirm(_) => drop(self.received(number).confirms.get_or_insert_default()),
            AMQPClass::Channel(channel::AMQPMethod::Close(close)) => {
                let ok = channel::AMQPMethod::CloseOk(channel::CloseOk {});
                self.send(number, AMQPClass::Channel(ok));
                self.open_channel(number);
                self.last_error = close.reply_text.into();
                return Some((number, Err(close.reply_code)));
            }
            AMQPClass::Connection(connection::AMQPMethod::Close(close)) => panic!("{close:?}"),
            _ => {}
        }
        Some((number, Ok((method, content))))
    }

    fn read_content(&mut self) -> Content {
        let (_, mut header) = self.read_frame();
        let size = u64::from_be_bytes(header[4..12].try_into().unwrap()) as usize;
        replace(&mut header, BINARY, BINARY_PLACEHOLDER.as_bytes());
        let properties = parse_properties(&header[12..]).unwrap().1;
        let mut body = Vec::new();
        while body.len() < size {
            body.extend(self.read_frame().1);
        }
        Content { properties, body: String::from_utf8(body).unwrap() }
    }

    fn read_frame(&mut self) -> (u16, Vec<u8>) {
        self.socket.get_mut().write_all(&std::mem::take(&mut self.output)).unwrap();
        let mut head = [0; 7];
        self.socket.read_exact(&mut head).expect("the server sends a frame");
        let [_, high, low, size @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes(size) as usize + 1];
        self.socket.read_exact(&mut payload).unwrap();
        assert_eq!(payload.pop(), Some(0xce));
        (u16::from_be_bytes([high, low]), payload)
    }
}

fn replace(bytes: &mut [u8], from: &[u8], to: &[u8]) {
    while let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
        bytes[at..at + from.len()].copy_from_slice(to);
    }
}
