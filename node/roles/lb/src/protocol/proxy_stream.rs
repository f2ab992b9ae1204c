//! The mesh streams that reach instances on other nodes.

use bytes::{BufMut, Bytes, BytesMut};
use rung_proto::InstanceId;
use rung_transport::StreamKind;

/// Mesh streams that carry HTTP connections to instances.
///
/// The opener sends [`stream_header`]; the owner maps the stream to one TCP
/// connection to that instance and copies bytes both ways.
pub const PROXY_STREAM: StreamKind = StreamKind(1);
/// The opener gave the stream up.
pub const CANCELLED: u32 = 0x20;
/// The owner does not have the instance, or it is draining; nothing was
/// forwarded.
pub const REFUSED: u32 = 0x21;
/// The owner could not connect to the instance; nothing was forwarded.
pub const UNREACHABLE: u32 = 0x22;
/// Flag of [`stream_header`]: the stream may live long, it is for an upgrade or for HTTP/2.
pub const LONG_LIVED: u8 = 1;

/// The header of a proxy stream: the instance, 8 bytes big-endian, and flags.
pub fn stream_header(instance: InstanceId, flags: u8) -> Bytes {
    let mut header = BytesMut::with_capacity(9);
    header.put_u64(instance.0);
    header.put_u8(flags);
    header.freeze()
}

/// Reads the header of a proxy stream. Never panics, whatever the bytes.
pub fn parse_stream_header(header: &[u8]) -> Option<(InstanceId, u8)> {
    let (id, flags) = header.split_first_chunk::<8>()?;
    match flags {
        [flags] => Some((InstanceId(u64::from_be_bytes(*id)), *flags)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_header_names_the_instance_and_reads_back() {
        let header = stream_header(InstanceId(0x0102), LONG_LIVED);
        assert_eq!(&header[..], [0, 0, 0, 0, 0, 0, 1, 2, 1]);
        assert_eq!(parse_stream_header(&header), Some((InstanceId(0x0102), 1)));
        assert_eq!(parse_stream_header(&header[..8]), None);
        assert_eq!(parse_stream_header(&[0; 10]), None);
    }
}
