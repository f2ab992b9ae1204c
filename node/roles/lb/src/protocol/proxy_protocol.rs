//! The header of the PROXY protocol, versions 1 and 2, which a TCP load balancer sends ahead of
//! the client's bytes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The longest header that is accepted, including its extensions (TLVs).
pub const MAX_HEADER_BYTES: usize = 4096;

const V1_SIGNATURE: &[u8] = b"PROXY ";
const V1_MAX_BYTES: usize = 107;
const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const V2_FIXED_BYTES: usize = 16;
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_TLV_SSL: u8 = 0x20;
const V2_CLIENT_SSL: u8 = 0x01;

/// What the proxy reports about a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProxyHeader {
    /// `None` for the proxy's own connections, such as health checks, and for clients without an
    /// IP address.
    pub client: Option<IpAddr>,
    /// The client connected to the proxy with TLS.
    pub tls: bool,
}

/// Why a connection has no usable header.
#[derive(Debug, thiserror::Error)]
pub enum ProxyHeaderError {
    #[error("the connection does not begin with a PROXY protocol header")]
    Missing,
    #[error("the PROXY protocol header is malformed")]
    Malformed,
    #[error("the PROXY protocol header is too long")]
    TooLong,
    #[error("the connection ended before its PROXY protocol header: {0}")]
    Closed(#[from] io::Error),
}

use ProxyHeaderError::{Malformed, Missing, TooLong};

/// Parses the header at the start of `input`. Returns it with its length, or `None` if all of
/// `input` belongs to an incomplete header.
///
/// # Errors
/// When no further bytes can make it a valid header.
pub fn parse(input: &[u8]) -> Result<Option<(ProxyHeader, usize)>, ProxyHeaderError> {
    if input.starts_with(V1_SIGNATURE) {
        parse_v1(input)
    } else if input.starts_with(V2_SIGNATURE) {
        parse_v2(input)
    } else if V1_SIGNATURE.starts_with(input) || V2_SIGNATURE.starts_with(input) {
        Ok(None)
    } else {
        Err(Missing)
    }
}

fn parse_v1(input: &[u8]) -> Result<Option<(ProxyHeader, usize)>, ProxyHeaderError> {
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(V1_MAX_BYTES)]) else {
        return if input.len() < V1_MAX_BYTES { Ok(None) } else { Err(TooLong) };
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(Malformed)?;
    let line = String::from_utf8_lossy(line);
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let client = match words[..] {
        ["UNKNOWN", ..] => None,
        [family @ ("TCP4" | "TCP6"), source, destination, source_port, destination_port] => {
            let address = |text: &str| {
                text.parse::<IpAddr>().ok().filter(|it| it.is_ipv4() == (family == "TCP4"))
            };
            let is_port = |text: &str| !text.starts_with('+') && text.parse::<u16>().is_ok();

            let is_valid = destination.parse::<IpAddr>().is_ok()
                && is_port(source_port)
                && is_port(destination_port);
            Some(address(source).filter(|_| is_valid).ok_or(Malformed)?.to_canonical())
        }
        _ => return Err(Malformed),
    };
    Ok(Some((ProxyHeader { client, tls: false }, end + 1)))
}

fn parse_v2(input: &[u8]) -> Result<Option<(ProxyHeader, usize)>, ProxyHeaderError> {
    let Some(&[.., command, family, high, low]) = input.first_chunk::<V2_FIXED_BYTES>() else {
        return Ok(None);
    };
    if !matches!(command, V2_LOCAL | V2_PROXY) {
        return Err(Malformed);
    }
    let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_HEADER_BYTES {
        return Err(TooLong);
    }
    let Some(body) = input.get(V2_FIXED_BYTES..length) else { return Ok(None) };
    // The source address comes first, then the destination and the two ports.
    let (client, extensions) = match (command, family) {
        (V2_LOCAL, _) | (_, 0x00 | 0x31) => return Ok(Some((ProxyHeader::default(), length))),
        (_, 0x11) => (body.first_chunk::<4>().map(|it| Ipv4Addr::from(*it).into()), body.get(12..)),
        (_, 0x21) => {
            (body.first_chunk::<16>().map(|it| Ipv6Addr::from(*it).to_canonical()), body.get(36..))
        }
        _ => return Err(Malformed),
    };
    let tls = reports_tls(extensions.ok_or(Malformed)?)?;
    Ok(Some((ProxyHeader { client, tls }, length)))
}

fn reports_tls(mut extensions: &[u8]) -> Result<bool, ProxyHeaderError> {
    let mut tls = false;
    while let Some((&[kind, high, low], rest)) = extensions.split_first_chunk::<3>() {
        let length = usize::from(u16::from_be_bytes([high, low]));
        let (value, rest) = rest.split_at_checked(length).ok_or(Malformed)?;
        tls |= kind == V2_TLV_SSL && value.first().is_some_and(|it| it & V2_CLIENT_SSL != 0);
        extensions = rest;
    }
    if extensions.is_empty() { Ok(tls) } else { Err(Malformed) }
}

/// Reads the header and no byte after it, so that TLS can continue on the same socket.
pub(crate) async fn read(stream: &mut TcpStream) -> Result<ProxyHeader, ProxyHeaderError> {
    let mut buffer = vec![0; MAX_HEADER_BYTES];
    let mut consumed = 0;
    loop {
        let available = consumed + stream.peek(&mut buffer[consumed..]).await?;
        if available == consumed {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let parsed = parse(&buffer[..available])?;
        let end = parsed.map_or(available, |(_, length)| length);
        stream.read_exact(&mut buffer[consumed..end]).await?;
        consumed = end;
        if let Some((header, _)) = parsed {
            return Ok(header);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        [V2_SIGNATURE, &[command, family], &(body.len() as u16).to_be_bytes(), body].concat()
    }

    const IPV4: [u8; 12] = [192, 0, 2, 1, 10, 0, 0, 1, 0x12, 0x67, 0, 80];

    #[test]
    fn headers_are_parsed_however_they_are_split() {
        let ipv6 = ["2001:db8::1".parse::<Ipv6Addr>().unwrap().octets(), [0; 16]].concat();
        let with_tls = [&IPV4[..], &[0xEA, 0, 2, 1, 2], &[0x20, 0, 5, 1, 0, 0, 0, 0]].concat();
        for (bytes, client, tls) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 80\r\n".to_vec(), Some("192.0.2.1"), false),
            (b"PROXY TCP6 2001:db8::1 ::1 4711 80\r\n".to_vec(), Some("2001:db8::1"), false),
            (b"PROXY UNKNOWN\r\n".to_vec(), None, false),
            (v2(0x21, 0x11, &IPV4), Some("192.0.2.1"), false),
            (v2(0x21, 0x21, &[&ipv6[..], &[0; 4]].concat()), Some("2001:db8::1"), false),
            (v2(0x21, 0x11, &with_tls), Some("192.0.2.1"), true),
            (v2(0x20, 0x11, &IPV4), None, false),
            (v2(0x21, 0x00, &[]), None, false),
        ] {
            let header = ProxyHeader { client: client.map(|it| it.parse().unwrap()), tls };
            let input = [&bytes[..], b"GET / HTTP/1.1\r\n"].concat();
            for end in 0..=input.len() {
                let expected = (end >= bytes.len()).then_some((header, bytes.len()));
                assert_eq!(parse(&input[..end]).unwrap(), expected, "{bytes:?} at {end}");
            }
        }
    }

    #[test]
    fn invalid_headers_are_rejected() {
        for bytes in [
            b"GET / HTTP/1.1\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 80\n".to_vec(),
            b"PROXY TCP4 2001:db8::1 ::1 4711 80\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1 10.0.0.1 65536 80\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.1  10.0.0.1 4711 80\r\n".to_vec(),
            [b"PROXY UNKNOWN ".as_slice(), &[b'x'; 100]].concat(),
            v2(0x22, 0x11, &IPV4),
            v2(0x21, 0x12, &IPV4),
            v2(0x21, 0x11, &IPV4[..11]),
            v2(0x21, 0x11, &[&IPV4[..], &[0x20, 0, 9, 1]].concat()),
            v2(0x21, 0x11, &[0; MAX_HEADER_BYTES])[..16].to_vec(),
        ] {
            assert!(parse(&bytes).is_err(), "{:?}", String::from_utf8_lossy(&bytes));
        }
    }
}
