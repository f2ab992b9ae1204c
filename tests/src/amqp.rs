//! A minimal AMQP 0-9-1 client for benchmarks. It buffers frames until it must wait for the
//! server, so it uses far less CPU time than the broker that it measures.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_MAX: usize = 128 << 10;
const CHANNEL: u16 = 1;
const METHOD_FRAME: u8 = 1;
const HEADER_FRAME: u8 = 2;
const BODY_FRAME: u8 = 3;

/// A class and a method of that class.
type Method = [u8; 4];
const CONNECTION_START: Method = [0, 10, 0, 10];
const CONNECTION_START_OK: Method = [0, 10, 0, 11];
const CONNECTION_TUNE_OK: Method = [0, 10, 0, 31];
const CONNECTION_OPEN: Method = [0, 10, 0, 40];
const CONNECTION_CLOSE: Method = [0, 10, 0, 50];
const CHANNEL_OPEN: Method = [0, 20, 0, 10];
const QUEUE_DECLARE: Method = [0, 50, 0, 10];
const BASIC_QOS: Method = [0, 60, 0, 10];
const BASIC_CONSUME: Method = [0, 60, 0, 20];
const BASIC_PUBLISH: Method = [0, 60, 0, 40];
const BASIC_DELIVER: Method = [0, 60, 0, 60];
const BASIC_ACK: Method = [0, 60, 0, 80];
const CONFIRM_SELECT: Method = [0, 85, 0, 10];

/// A connection with one channel in confirm mode, for one durable queue.
#[derive(Debug)]
pub struct Amqp {
    stream: TcpStream,
    /// The queue's name as a short string.
    queue: Vec<u8>,
    output: Vec<u8>,
    input: Vec<u8>,
    consumed: usize,
}

fn short(string: &str) -> Vec<u8> {
    [&[string.len() as u8], string.as_bytes()].concat()
}

fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn write_frame(output: &mut Vec<u8>, kind: u8, channel: u16, parts: &[&[u8]]) {
    let size: usize = parts.iter().map(|part| part.len()).sum();
    output.push(kind);
    output.extend_from_slice(&channel.to_be_bytes());
    output.extend_from_slice(&(size as u32).to_be_bytes());
    parts.iter().for_each(|part| output.extend_from_slice(part));
    output.push(0xce);
}

fn delivery_tag(arguments: &[u8]) -> io::Result<u64> {
    let tag = arguments.first_chunk().ok_or_else(|| io::Error::other("no delivery tag"))?;
    Ok(u64::from_be_bytes(*tag))
}

impl Amqp {
    /// Connects to `amqp://USER:PASSWORD@HOST:PORT/VHOST` and declares a quorum queue.
    ///
    /// # Errors
    /// When the server is unreachable or refuses.
    pub async fn open(url: &str, queue: &str) -> io::Result<Self> {
        let uri: lapin::uri::AMQPUri = url.parse().map_err(io::Error::other)?;
        let (authority, login) = (&uri.authority, &uri.authority.userinfo);
        let stream = TcpStream::connect((authority.host.as_str(), authority.port)).await?;
        stream.set_nodelay(true)?;
        let (queue, output) = (short(queue), b"AMQP\0\0\x09\x01".to_vec());
        let mut client = Self { stream, queue, output, input: Vec::new(), consumed: 0 };
        client.expect(CONNECTION_START).await?;
        let response = long(format!("\0{}\0{}", login.username, login.password).as_bytes());
        let start = [long(&[]), short("PLAIN"), response, short("en_US")].concat();
        write_frame(&mut client.output, METHOD_FRAME, 0, &[&CONNECTION_START_OK, &start]);
        client.next_frame(METHOD_FRAME).await?;
        let tune = [&CHANNEL.to_be_bytes()[..], &(FRAME_MAX as u32).to_be_bytes(), &[0, 0]];
        write_frame(&mut client.output, METHOD_FRAME, 0, &[&CONNECTION_TUNE_OK, &tune.concat()]);
        client.call(0, CONNECTION_OPEN, &[&short(&uri.vhost), &[0, 0]]).await?;
        client.call(CHANNEL, CHANNEL_OPEN, &[&[0]]).await?;
        let table = long(&[short("x-queue-type"), b"S".to_vec(), long(b"quorum")].concat());
        let (queue, durable) = (client.queue.clone(), [2]);
        client.call(CHANNEL, QUEUE_DECLARE, &[&[0, 0], &queue, &durable, &table]).await?;
        client.call(CHANNEL, CONFIRM_SELECT, &[&[0]]).await?;
        Ok(client)
    }

    /// Buffers a persistent message.
    pub fn publish(&mut self, body: &[u8]) {
        let method: [&[u8]; 4] = [&BASIC_PUBLISH, &[0, 0, 0], &self.queue, &[0]];
        write_frame(&mut self.output, METHOD_FRAME, CHANNEL, &method);
        let (size, persistent) = ((body.len() as u64).to_be_bytes(), [0x10, 0, 2]);
        write_frame(&mut self.output, HEADER_FRAME, CHANNEL, &[&[0, 60, 0, 0], &size, &persistent]);
        for piece in body.chunks(FRAME_MAX - 8) {
            write_frame(&mut self.output, BODY_FRAME, CHANNEL, &[piece]);
        }
    }

    /// Returns the number of the next confirmed message. One queue confirms in order.
    ///
    /// # Errors
    /// When the connection is lost or a message is refused.
    pub async fn confirmed(&mut self) -> io::Result<u64> {
        delivery_tag(self.expect(BASIC_ACK).await?)
    }

    /// # Errors
    /// When the connection is lost or the server refuses.
    pub async fn consume(&mut self, prefetch: u16) -> io::Result<()> {
        self.call(CHANNEL, BASIC_QOS, &[&[0; 4], &prefetch.to_be_bytes(), &[0]]).await?;
        let queue = self.queue.clone();
        self.call(CHANNEL, BASIC_CONSUME, &[&[0, 0], &queue, &short("c"), &[0], &long(&[])]).await
    }

    /// Waits for a delivery, and buffers an acknowledgement for it alone.
    ///
    /// # Errors
    /// When the connection is lost.
    pub async fn take(&mut self) -> io::Result<()> {
        let arguments = self.expect(BASIC_DELIVER).await?;
        let tag = delivery_tag(arguments.strip_prefix(b"\x01c").unwrap_or_default())?;
        let ack: [&[u8]; 3] = [&BASIC_ACK, &tag.to_be_bytes(), &[0]];
        write_frame(&mut self.output, METHOD_FRAME, CHANNEL, &ack);
        Ok(())
    }

    /// The first frame of the last delivery's body, which must not be empty.
    ///
    /// # Errors
    /// When the connection is lost.
    pub async fn body(&mut self) -> io::Result<&[u8]> {
        self.next_frame(BODY_FRAME).await
    }

    /// # Errors
    /// When the connection is lost.
    pub async fn close(mut self) -> io::Result<()> {
        self.call(0, CONNECTION_CLOSE, &[&[0, 200, 0, 0, 0, 0, 0]]).await
    }

    /// The number of a response is that of its request plus one.
    async fn call(&mut self, channel: u16, method: Method, arguments: &[&[u8]]) -> io::Result<()> {
        write_frame(&mut self.output, METHOD_FRAME, channel, &[&method, &arguments.concat()]);
        self.expect((u32::from_be_bytes(method) + 1).to_be_bytes()).await.map(drop)
    }

    /// Returns the arguments of the next method.
    async fn expect(&mut self, method: Method) -> io::Result<&[u8]> {
        let payload = self.next_frame(METHOD_FRAME).await?;
        payload.strip_prefix(&method).ok_or_else(|| {
            io::Error::other(format!("expected {method:?}, received {}", payload.escape_ascii()))
        })
    }

    /// Skips frames of other kinds.
    async fn next_frame(&mut self, wanted: u8) -> io::Result<&[u8]> {
        loop {
            let start = self.consumed + 7;
            if let Some(&[kind, _, _, size @ ..]) = self.input[self.consumed..].first_chunk::<7>()
                && let end = start + u32::from_be_bytes(size) as usize
                && end < self.input.len()
            {
                self.consumed = end + 1;
                if kind == wanted {
                    return Ok(&self.input[start..end]);
                }
            } else {
                timeout(TIMEOUT, self.exchange()).await??;
            }
        }
    }

    async fn exchange(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        self.input.drain(..std::mem::take(&mut self.consumed));
        self.input.reserve(2 * FRAME_MAX);
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}
