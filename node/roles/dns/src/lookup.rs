//! Asks a name server for a host, as a resolver would, to see what visitors are told.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;

/// What fits into one datagram of DNS.
const MOST: usize = 512;

/// The addresses of a host: of version 4, or if it has none, of version 6.
///
/// # Errors
/// When there is none, or the server cannot be asked. It may never answer.
pub async fn look_up(server: SocketAddr, host: &str) -> Result<Vec<IpAddr>, String> {
    let name = Name::from_ascii(host).map_err(|error| error.to_string())?;
    let any = SocketAddr::new(if server.is_ipv4() { [0; 4].into() } else { [0; 16].into() }, 0);
    let ask = async |kind: RecordType| {
        let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        question.add_query(Query::query(name.clone(), kind));
        let id = question.metadata.id;
        let question = question.to_vec().map_err(std::io::Error::other)?;
        let socket = UdpSocket::bind(any).await?;
        socket.connect(server).await?;
        socket.send(&question).await?;
        let mut bytes = [0; MOST];
        loop {
            let length = socket.recv(&mut bytes).await?;
            match Message::from_vec(&bytes[..length]) {
                Ok(answer) if answer.metadata.id == id => return Ok(answer),
                _ => {}
            }
        }
    };
    for kind in [RecordType::A, RecordType::AAAA] {
        let answer = ask(kind).await.map_err(|error: std::io::Error| error.to_string())?;
        let code = answer.metadata.response_code;
        if code != ResponseCode::NoError {
            return Err(format!("the name server returned {code}"));
        }
        let addresses = answer.answers.iter().filter_map(|record| match &record.data {
            RData::A(address) => Some(IpAddr::V4(address.0)),
            RData::AAAA(address) => Some(IpAddr::V6(address.0)),
            _ => None,
        });
        let addresses: Vec<IpAddr> = addresses.collect();
        if !addresses.is_empty() {
            return Ok(addresses);
        }
    }
    Err("the name has no A or AAAA record".to_owned())
}
