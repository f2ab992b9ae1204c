//! A pipelined connection.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::reply::{Parser, Reply};
use crate::{Cause, Error, Url, Verification};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time in which no byte moves.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 64 << 10;

/// Encoded commands.
#[derive(Default)]
pub struct Pipeline {
    bytes: BytesMut,
    commands: usize,
}

impl Pipeline {
    pub fn push(&mut self, words: &[&[u8]]) {
        let mut line = |kind: &[u8], content: &[u8]| {
            for part in [kind, content, b"\r\n"] {
                self.bytes.extend_from_slice(part);
            }
        };
        line(b"*", itoa::Buffer::new().format(words.len()).as_bytes());
        for word in words {
            line(b"$", itoa::Buffer::new().format(word.len()).as_bytes());
            line(b"", word);
        }
        self.commands += 1;
    }
}

pub struct ServerInfo {
    /// The number of keys in each database that has any.
    pub keys: BTreeMap<u32, u64>,
    pub is_cluster: bool,
    evicted_keys: u64,
}

pub struct Connection {
    name: String,
    reader: Box<dyn AsyncRead + Unpin>,
    writer: Box<dyn AsyncWrite + Unpin>,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
}

impl Connection {
    /// Errors identify the server by `name`.
    pub fn new(name: &str, stream: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (reader, writer) = (Box::new(reader), Box::new(writer));
        let (parser, input, output) = Default::default();
        Self { name: name.to_owned(), reader, writer, parser, input, output }
    }

    pub async fn open(name: &str, url: &Url, tls: Verification<'_>) -> Result<Self, Error> {
        let connect = Box::pin(async {
            let stream = TcpStream::connect((url.host.as_str(), url.port)).await?;
            stream.set_nodelay(true)?;
            if !url.is_tls {
                return Ok(Self::new(name, stream));
            }
            Ok(Self::new(name, tls.handshake(&url.host, stream).await?))
        });
        let result = timeout(CONNECT_TIMEOUT, connect).await;
        let result = result.unwrap_or_else(|it| Err(Cause::Network(it.into())));
        result.map_err(|cause| Error { server: name.to_owned(), cause })
    }

    pub async fn log_in(&mut self, url: &Url) -> Result<ServerInfo, Error> {
        match (&*url.user, &*url.password) {
            ([], []) => {}
            // As in redis-cli, a single word before the @ is the password.
            ([], password) | (password, []) => _ = self.call(&[b"AUTH", password]).await?,
            (user, password) => _ = self.call(&[b"AUTH", user, password]).await?,
        }
        self.info().await
    }

    /// Fails if the server has evicted keys since it reported `before`. Its policy frees memory
    /// for each write, so no command of the copy fails.
    pub async fn check_evictions(&mut self, before: &ServerInfo) -> Result<(), Error> {
        match self.info().await?.evicted_keys.saturating_sub(before.evicted_keys) {
            0 => Ok(()),
            count => Err(self.error(Cause::Evicted(count))),
        }
    }

    async fn info(&mut self) -> Result<ServerInfo, Error> {
        let info = self.call(&[b"INFO"]).await?;
        let info = String::from_utf8_lossy(info.bytes().unwrap_or_default());
        let (_, keyspace) = self.require(info.split_once("# Keyspace"))?;
        let keys = keyspace.lines().filter_map(|line| {
            let (database, counts) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse().ok()?, counts.split(',').next()?.parse().ok()?))
        });
        let evicted = info.lines().find_map(|it| it.strip_prefix("evicted_keys:")?.parse().ok());
        Ok(ServerInfo {
            keys: keys.collect(),
            is_cluster: info.contains("cluster_enabled:1"),
            evicted_keys: evicted.unwrap_or_default(),
        })
    }

    pub async fn select(&mut self, database: u32) -> Result<(), Error> {
        self.call(&[b"SELECT", database.to_string().as_bytes()]).await.map(drop)
    }

    /// Runs one command. An error reply is a failure.
    pub(crate) async fn call(&mut self, words: &[&[u8]]) -> Result<Reply, Error> {
        let mut pipeline = Pipeline::default();
        pipeline.push(words);
        self.send(pipeline);
        self.success().await
    }

    /// Queues commands, which are written while replies are awaited. Returns their number.
    pub(crate) fn send(&mut self, pipeline: Pipeline) -> usize {
        self.output.unsplit(pipeline.bytes);
        pipeline.commands
    }

    /// The next reply, which must not be an error.
    pub(crate) async fn success(&mut self) -> Result<Reply, Error> {
        match self.reply().await? {
            Reply::Error(message) => Err(self.error(Cause::Rejected(message))),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn reply(&mut self) -> Result<Reply, Error> {
        loop {
            if let Some(reply) = self.parser.parse(&mut self.input).map_err(|it| self.error(it))? {
                return Ok(reply);
            }
            self.transfer().await.map_err(|error| self.error(error.into()))?;
        }
    }

    /// Reads or writes some bytes. A server may stop reading until its replies are read.
    async fn transfer(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        let write = async {
            if self.output.is_empty() {
                self.writer.flush().await?;
                return std::future::pending().await;
            }
            self.writer.write_buf(&mut self.output).await
        };
        let moved = tokio::select! {
            read = timeout(IDLE_TIMEOUT, self.reader.read_buf(&mut self.input)) => read??,
            written = write => written?,
        };
        if moved == 0 { Err(io::Error::other("the connection was closed")) } else { Ok(()) }
    }

    /// Fails if a reply lacks the expected part.
    pub(crate) fn require<T>(&self, part: Option<T>) -> Result<T, Error> {
        part.ok_or_else(|| self.error(Cause::Protocol))
    }

    pub(crate) fn error(&self, cause: Cause) -> Error {
        Error { server: self.name.clone(), cause }
    }
}
