//! The frames of a link: a type (1 byte), a channel ID (8), a byte count (4) and a payload.

use std::io;

use bytes::{Buf, BufMut, BytesMut};

pub const MAX_PAYLOAD: usize = 16 * 1024;
const HEADER: usize = 13;

const OPEN: u8 = 1;
const DATA: u8 = 2;
const CREDIT: u8 = 3;
const CLOSE: u8 = 4;

#[derive(Clone, Copy, Debug)]
pub enum Frame<'a> {
    /// Starts a channel, with the header of its session. IDs ascend.
    Open(&'a [u8]),
    Data(&'a [u8]),
    /// The reader has consumed this many bytes.
    Credit(usize),
    /// Closes both directions.
    Close,
}

/// A violation of the protocol by the peer. It closes the link.
#[derive(Debug, thiserror::Error)]
pub enum ProtocolError {
    #[error("the peer sent an invalid frame of type {kind} and length {count}")]
    InvalidFrame { kind: u8, count: usize },
    #[error("the peer reused the channel ID {0}")]
    ReusedId(u64),
    #[error("the peer violated the flow control of channel {0}")]
    FlowControl(u64),
}

impl From<ProtocolError> for io::Error {
    fn from(error: ProtocolError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl<'a> Frame<'a> {
    pub fn encode(self, id: u64, out: &mut BytesMut) {
        let (kind, count, payload) = match self {
            Self::Open(header) => (OPEN, header.len(), header),
            Self::Data(bytes) => (DATA, bytes.len(), bytes),
            Self::Credit(count) => (CREDIT, count, &[][..]),
            Self::Close => (CLOSE, 0, &[][..]),
        };
        out.put_u8(kind);
        out.put_u64(id);
        out.put_u32(count as u32);
        out.extend_from_slice(payload);
    }

    /// Returns the first frame with its channel ID and encoded length, if it is complete.
    pub fn decode(mut bytes: &'a [u8]) -> Result<Option<(u64, Self, usize)>, ProtocolError> {
        if bytes.len() < HEADER {
            return Ok(None);
        }
        let (kind, id, count) = (bytes.get_u8(), bytes.get_u64(), bytes.get_u32() as usize);
        let payload = bytes.get(..count);
        match (kind, count) {
            (OPEN, ..=MAX_PAYLOAD) => Ok(payload.map(|it| (id, Self::Open(it), HEADER + count))),
            (DATA, ..=MAX_PAYLOAD) => Ok(payload.map(|it| (id, Self::Data(it), HEADER + count))),
            (CREDIT, _) => Ok(Some((id, Self::Credit(count), HEADER))),
            (CLOSE, 0) => Ok(Some((id, Self::Close, HEADER))),
            _ => Err(ProtocolError::InvalidFrame { kind, count }),
        }
    }
}
