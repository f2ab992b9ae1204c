//! Queries a recursive resolver for a name's addresses, or for the DS record at a domain's parent.
//!
//! Rung does not sign zones. If the DS record of the previous provider stays, validating
//! resolvers reject all of Rung's responses for the domain.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;

use crate::edns::UDP_PAYLOAD;

/// The C library uses no more entries of `resolv.conf` either.
const MAX_RESOLVERS: usize = 3;

/// Why a lookup has no definite result.
#[derive(Debug, thiserror::Error)]
pub enum ResolverError {
    #[error("{0:?} is not a domain name")]
    Name(String),
    #[error("no resolver is configured")]
    NoResolver,
    #[error("the resolver {0} did not respond in time")]
    Timeout(SocketAddr),
    #[error("the resolver {0} cannot be reached: {1}")]
    Io(SocketAddr, #[source] io::Error),
    #[error("the resolver {0} returned {1}")]
    Failed(SocketAddr, ResponseCode),
    #[error("{0} returned a truncated response, or is not a recursive resolver")]
    Incomplete(SocketAddr),
}

/// The resolvers in the text of a `resolv.conf`.
pub fn configured_resolvers(resolv_conf: &str) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|keyword| *keyword == "nameserver")?;
        Some(SocketAddr::new(words.next()?.parse::<IpAddr>().ok()?, 53))
    };
    resolv_conf.lines().filter_map(address).take(MAX_RESOLVERS).collect()
}

/// Queries the resolvers in turn, and waits up to `timeout` for each.
///
/// # Errors
/// The last resolver's, if none gave a definite response.
pub async fn has_ds_record(
    resolvers: &[SocketAddr],
    domain: &str,
    timeout: Duration,
) -> Result<bool, ResolverError> {
    Ok(!resolve(resolvers, domain, RecordType::DS, timeout).await?.is_empty())
}

/// The IPv4 and IPv6 addresses of a name, queried like [`has_ds_record`].
///
/// # Errors
/// The last resolver's, if none gave a definite response.
pub async fn published_addresses(
    resolvers: &[SocketAddr],
    name: &str,
    timeout: Duration,
) -> Result<Vec<IpAddr>, ResolverError> {
    let lookup = |kind| resolve(resolvers, name, kind, timeout);
    let (ipv4, ipv6) = tokio::try_join!(lookup(RecordType::A), lookup(RecordType::AAAA))?;
    let addresses = ipv4.iter().chain(&ipv6).filter_map(|record| match &record.data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        RData::AAAA(address) => Some(IpAddr::V6(address.0)),
        _ => None,
    });
    Ok(addresses.collect())
}

async fn resolve(
    resolvers: &[SocketAddr],
    domain: &str,
    kind: RecordType,
    timeout: Duration,
) -> Result<Vec<Record>, ResolverError> {
    let name = Name::from_ascii(format!("{domain}."));
    let name = name.map_err(|_| ResolverError::Name(domain.to_owned()))?;
    let mut result = Err(ResolverError::NoResolver);
    for &resolver in resolvers {
        result = match tokio::time::timeout(timeout, query(resolver, &name, kind)).await {
            Ok(Ok(response)) => interpret(resolver, &name, kind, &response),
            Ok(Err(error)) => Err(ResolverError::Io(resolver, error)),
            Err(_) => Err(ResolverError::Timeout(resolver)),
        };
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn query(resolver: SocketAddr, name: &Name, kind: RecordType) -> io::Result<Message> {
    let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    // A stale DS record makes validation fail, which must not hide the record itself.
    request.metadata.checking_disabled = true;
    request.add_query(Query::query(name.clone(), kind));
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_PAYLOAD);
    request.set_edns(edns);
    let any: IpAddr = if resolver.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(resolver).await?;
    socket.send(&request.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = vec![0; usize::from(UDP_PAYLOAD)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Ok(response) = Message::from_vec(&buffer[..length])
            && response.metadata.id == request.metadata.id
            && response.metadata.message_type == MessageType::Response
            && response.queries == request.queries
        {
            return Ok(response);
        }
    }
}

fn interpret(
    resolver: SocketAddr,
    name: &Name,
    kind: RecordType,
    response: &Message,
) -> Result<Vec<Record>, ResolverError> {
    let header = &response.metadata;
    if ![ResponseCode::NoError, ResponseCode::NXDomain].contains(&header.response_code) {
        return Err(ResolverError::Failed(resolver, header.response_code));
    }
    // Addresses may belong to the target of a CNAME.
    let is_wanted =
        |it: &&Record| it.record_type() == kind && (kind != RecordType::DS || it.name == *name);
    let found: Vec<Record> = response.answers.iter().filter(is_wanted).cloned().collect();
    if found.is_empty() && (header.truncation || !header.recursion_available) {
        return Err(ResolverError::Incomplete(resolver));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    /// A DS record for the name in the question.
    const DS: &[u8] = b"\xc0\x0c\0\x2b\0\x01\0\0\0\x3c\0\x08\x30\x39\x0d\x02\xab\xab\xab\xab";

    /// A resolver on loopback that responds once, after a datagram with the wrong ID.
    async fn mock(flags: [u8; 2], answer: &'static [u8]) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 512];
            let (length, client) = socket.recv_from(&mut query).await.unwrap();
            assert_eq!(query[2..4], [0x01, 0x10], "recursion desired, checking disabled");
            let question = &query[12..length - 11];
            let counts = [0, 1, 0, u8::from(!answer.is_empty()), 0, 0, 0, 0];
            let stray = [&[!query[0], query[1], 0x81, 0x82, 0, 1], &[0; 6][..], question].concat();
            socket.send_to(&stray, client).await.unwrap();
            let response = [&query[..2], &flags, &counts, question, answer].concat();
            socket.send_to(&response, client).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn only_a_definite_response_counts() {
        for (flags, answer, expected) in [
            ([0x81, 0x80], DS, Some(true)),
            ([0x81, 0x80], b"", Some(false)),
            ([0x81, 0x83], b"", Some(false)),
            ([0x81, 0x82], b"", None),
            ([0x83, 0x80], b"", None),
            ([0x85, 0x00], b"", None),
        ] {
            let result = has_ds_record(&[mock(flags, answer).await], "photos.test", TIMEOUT).await;
            assert!(!matches!(result, Err(ResolverError::Timeout(_))), "{flags:?}");
            assert_eq!(result.ok(), expected, "{flags:?}");
        }
    }

    #[tokio::test]
    async fn a_silent_resolver_times_out_and_a_failing_one_is_skipped() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolvers = [silent.local_addr().unwrap()];
        let result = has_ds_record(&resolvers, "photos.test", Duration::from_millis(50)).await;
        assert!(matches!(result, Err(ResolverError::Timeout(_))), "{result:?}");
        let resolvers = [mock([0x81, 0x82], b"").await, mock([0x81, 0x80], DS).await];
        assert!(has_ds_record(&resolvers, "photos.test", TIMEOUT).await.unwrap());
    }

    #[test]
    fn resolv_conf_is_parsed() {
        let text = "# nameserver 127.0.0.2\nsearch a.test\nnameserver 127.0.0.3\nnameserver ::1\n";
        let expected = ["127.0.0.3:53", "[::1]:53"].map(|text| text.parse::<SocketAddr>().unwrap());
        assert_eq!(configured_resolvers(text), expected);
    }
}
