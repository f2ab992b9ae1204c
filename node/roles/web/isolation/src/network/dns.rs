//! A container's resolver. It knows the project's services, and forwards other queries to the
//! node's name servers, which may be on the node's loopback.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Docker's address, which nginx configurations name.
pub(super) const RESOLVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53);
const MAX_SERVERS: usize = 3;
const MAX_QUERIES: usize = 256;
const MAX_DATAGRAM_BYTES: usize = 4096;
/// The next name server is queried after this time.
const STAGGER: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);
const TTL_SECONDS: u32 = 600;

type Lookup = dyn Fn(&str) -> Option<Ipv4Addr> + Send + Sync;

pub(super) struct Resolver {
    servers: Vec<SocketAddr>,
    lookup: Box<Lookup>,
}

/// The container's `/etc/resolv.conf`, given the node's.
pub(crate) fn resolver_config(node: &str, has_peers: bool) -> String {
    let others = node.lines().filter(|it| !it.starts_with("nameserver") && !it.starts_with('#'));
    // A search domain must not capture the name of a service.
    let lines = others.chain(has_peers.then_some("options ndots:0")).flat_map(|it| [it, "\n"]);
    format!("nameserver {}\n{}", RESOLVER.ip(), String::from_iter(lines))
}

/// The response to a query for a name that `lookup` knows.
pub fn answer_locally(query: &[u8], lookup: &Lookup) -> Option<Vec<u8>> {
    let mut response = empty_response(query)?;
    let question = response.queries.first()?.clone();
    let ip = lookup(question.name().to_lowercase().to_ascii().trim_end_matches('.'))?;
    if question.query_type() == RecordType::A {
        response.add_answer(Record::from_rdata(
            question.name().clone(),
            TTL_SECONDS,
            RData::A(ip.into()),
        ));
    }
    response.to_vec().ok()
}

fn empty_response(query: &[u8]) -> Option<Message> {
    let query = Message::from_vec(query).ok()?;
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.queries = query.queries;
    Some(response)
}

impl Resolver {
    /// Blocks.
    pub fn new(lookup: impl Fn(&str) -> Option<Ipv4Addr> + Send + Sync + 'static) -> Self {
        let config = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let server = |line: &str| {
            let ip = line.strip_prefix("nameserver")?.split_whitespace().next()?;
            Some(SocketAddr::new(ip.parse().ok()?, 53))
        };
        let mut servers = Vec::from_iter(config.lines().filter_map(server).take(MAX_SERVERS));
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, 53).into());
        }
        Self { servers, lookup: Box::new(lookup) }
    }

    pub async fn serve_udp(self: Arc<Self>, socket: UdpSocket, mut stop: watch::Receiver<()>) {
        let (mut queries, mut buffer) = (JoinSet::new(), vec![0; MAX_DATAGRAM_BYTES]);
        let socket = Arc::new(socket);
        loop {
            let received = tokio::select! {
                received = socket.recv_from(&mut buffer) => received,
                Some(_) = queries.join_next() => continue,
                _ = stop.changed() => return,
            };
            let Ok((length, client)) = received else { continue };
            let (resolver, socket, query) =
                (Arc::clone(&self), Arc::clone(&socket), buffer[..length].to_vec());
            if let Some(response) = answer_locally(&query, &*self.lookup) {
                // Clients repeat a query whose response is lost.
                let _ = socket.send_to(&response, client).await;
            } else if queries.len() < MAX_QUERIES {
                queries.spawn(async move {
                    socket.send_to(&resolver.forward(&query, false).await?, client).await.ok()
                });
            }
        }
    }

    pub async fn serve_tcp(&self, mut client: TcpStream) {
        while let Ok(Ok(query)) = timeout(TIMEOUT, read_message(&mut client)).await {
            let response = match answer_locally(&query, &*self.lookup) {
                None => self.forward(&query, true).await,
                local => local,
            };
            let Some(response) = response else { return };
            let Ok(Ok(())) = timeout(TIMEOUT, write_message(&mut client, &response)).await else {
                return;
            };
        }
    }

    async fn forward(&self, query: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
        let attempt = |index: usize| {
            Box::pin(async move {
                if index > 0 {
                    sleep(STAGGER * index as u32).await;
                }
                let response = exchange(self.servers[index], query, is_tcp).await?;
                if is_server_failure(&response) {
                    return Err(io::Error::other("the name server failed"));
                }
                Ok(response)
            })
        };
        if let Ok(Ok((response, _))) =
            timeout(TIMEOUT, select_ok((0..self.servers.len()).map(attempt))).await
        {
            return Some(response);
        }
        let mut failure = empty_response(query)?;
        failure.metadata.response_code = ResponseCode::ServFail;
        failure.to_vec().ok()
    }
}

/// Whether a stub resolver would try its next server after this response.
fn is_server_failure(response: &[u8]) -> bool {
    let code = response.get(3).map(|flags| ResponseCode::from_low(flags & 0xf));
    matches!(code, Some(ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused))
}

async fn exchange(server: SocketAddr, query: &[u8], is_tcp: bool) -> io::Result<Vec<u8>> {
    if is_tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let (socket, mut response) = (UdpSocket::bind((any, 0)).await?, vec![0; MAX_DATAGRAM_BYTES]);
    socket.connect(server).await?;
    socket.send(query).await?;
    let length = socket.recv(&mut response).await?;
    response.truncate(length);
    Ok(response)
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refusal_leads_to_the_next_name_server() {
        let bind = async || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let sockets = [bind().await, bind().await];
        let servers = sockets.iter().map(|it| it.local_addr().unwrap()).collect();
        let resolver = Resolver { servers, lookup: Box::new(|_| None) };
        let respond = async {
            for (socket, code) in
                sockets.iter().zip([ResponseCode::Refused, ResponseCode::NXDomain])
            {
                let mut message = [0; 12];
                let (_, client) = socket.recv_from(&mut message).await.unwrap();
                message[3] = code.low();
                socket.send_to(&message, client).await.unwrap();
            }
        };
        let (response, _) =
            tokio::join!(resolver.forward(&[0; 12], false), timeout(TIMEOUT, respond));
        assert_eq!(response.unwrap()[3], ResponseCode::NXDomain.low());
    }
}
