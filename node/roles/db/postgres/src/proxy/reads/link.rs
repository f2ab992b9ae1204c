//! A connection whose responses are buffered whole.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Reason;
use crate::proxy::memory::pooled::{execute, parse};
use crate::proxy::session::{Begun, log_in};
use crate::server::cluster::Connection;
use crate::server::wire::{HEADER, Startup, header, messages, put};

pub const MAX_RESPONSE_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 8 << 10;

pub struct Link {
    pub server: Connection,
    input: BytesMut,
    /// Sent before the next response is read.
    pub output: BytesMut,
}

impl Link {
    pub async fn open(mut server: Connection, startup: &Startup) -> Result<Self, Reason> {
        match log_in(&mut server, startup).await? {
            Begun::Ready { .. } => {
                Ok(Self { server, input: BytesMut::new(), output: BytesMut::new() })
            }
            _ => Err(Reason::Unavailable),
        }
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

    /// The next response, with its ReadyForQuery. After an error the link must be closed.
    pub async fn response(&mut self, max_bytes: usize) -> Result<BytesMut, Reason> {
        self.server.write_all_buf(&mut self.output).await?;
        self.server.flush().await?;
        let mut length = 0;
        loop {
            match header(&self.input[length..]).map_err(|_| Reason::Unavailable)? {
                Some((_, body)) if length + body > max_bytes => return Err(Reason::Large),
                Some((kind, body)) if length + HEADER + body <= self.input.len() => {
                    length += HEADER + body;
                    if kind == b'Z' {
                        return Ok(self.input.split_to(length));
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
        let response = self.response(16 * MAX_RESPONSE_BYTES).await?;
        let rows = messages(&response).filter_map(|(kind, message)| match kind {
            b'D' => Some(Ok(value(message))),
            b'E' => Some(Err(Reason::Failed)),
            _ => None,
        });
        rows.collect()
    }
}

/// The only value of a DataRow. The column count and the value's length precede it.
pub fn value(row: &[u8]) -> String {
    String::from_utf8_lossy(row.get(HEADER + 6..).unwrap_or_default()).into_owned()
}
