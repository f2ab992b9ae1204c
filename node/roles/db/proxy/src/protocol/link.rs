//! A connection whose responses the node reads itself.

use bytes::BytesMut;
use rung_postgres::wire::{HEADER, Startup, header, messages, put};
use rung_postgres::{Connection, PROBE};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::reads::Reason;
use crate::protocol::memory::pooled::{execute, parse};
use crate::protocol::session::{Begun, log_in};

const MAX_MESSAGE_BYTES: usize = 16 << 20;
const MAX_ROWS_BYTES: usize = 256 << 20;
const PART_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 8 << 10;

pub struct Link<S = Connection> {
    pub server: S,
    input: BytesMut,
    /// Sent before the next response is read.
    pub output: BytesMut,
}

impl Link {
    pub async fn open(mut server: Connection, startup: &Startup) -> Result<Self, Reason> {
        match log_in(&mut server, startup).await? {
            Begun::Ready { .. } => Ok(Self::new(server)),
            _ => Err(Reason::Unavailable),
        }
    }

    /// Opens a session of the node's own, with the app's role.
    pub async fn own(server: Connection, database: &str) -> Result<Self, Reason> {
        let settings = [
            ("application_name", PROBE),
            ("default_transaction_isolation", "read committed"),
            ("search_path", "pg_catalog"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let startup =
            Startup { user: database.to_owned(), database: database.to_owned(), settings };
        Self::open(server, &startup).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<S> {
    /// The session must be idle.
    pub fn new(server: S) -> Self {
        Self { server, input: BytesMut::new(), output: BytesMut::new() }
    }

    pub fn prepare(&mut self, name: &str, text: &str) {
        parse(&mut self.output, name.as_bytes(), text.as_bytes());
    }

    /// Queues a prepared statement as a transaction of its own.
    pub fn execute(&mut self, name: &str, parameters: &[&[u8]]) {
        execute(&mut self.output, name, parameters);
        put(&mut self.output, b'S', b"");
    }

    pub fn query(&mut self, text: &[u8]) {
        put(&mut self.output, b'Q', &[text, b"\0"].concat());
    }

    /// The next messages, and whether they end a response. After an error the link must be closed.
    pub async fn part(&mut self) -> Result<(BytesMut, bool), Reason> {
        self.server.write_all_buf(&mut self.output).await?;
        self.server.flush().await?;
        let mut length = 0;
        loop {
            match header(&self.input[length..]).map_err(|_| Reason::Unavailable)? {
                Some((_, body)) if body > MAX_MESSAGE_BYTES => return Err(Reason::Large),
                Some((kind, body)) if length + HEADER + body <= self.input.len() => {
                    length += HEADER + body;
                    if kind == b'Z' || length >= PART_BYTES {
                        return Ok((self.input.split_to(length), kind == b'Z'));
                    }
                }
                _ => {
                    self.input.reserve(READ_BYTES);
                    if self.server.read_buf(&mut self.input).await? == 0 {
                        return Err(Reason::Unavailable);
                    }
                }
            }
        }
    }

    /// The rows of the next response, which has one column.
    pub async fn rows(&mut self) -> Result<Vec<String>, Reason> {
        let (mut rows, mut has_failed, mut bytes) = (Vec::new(), false, 0);
        while bytes < MAX_ROWS_BYTES {
            let (part, is_last) = self.part().await?;
            rows.extend(messages(&part).filter(|it| it.0 == b'D').map(|it| value(it.1)));
            has_failed |= messages(&part).any(|it| it.0 == b'E');
            if is_last {
                return if has_failed { Err(Reason::Failed) } else { Ok(rows) };
            }
            bytes += part.len();
        }
        Err(Reason::Unavailable)
    }
}

/// The only value of a DataRow. The column count and the value's length precede it.
fn value(row: &[u8]) -> String {
    String::from_utf8_lossy(row.get(HEADER + 6..).unwrap_or_default()).into_owned()
}
