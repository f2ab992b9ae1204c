//! Requests that `ctl trace` has made, as a visitor's browser would make them.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use rung_api::Visit;
use rung_host::Host;
use rung_proto::trace::TraceId;
use rung_proto::{Code, Failure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(60);
const MAX_HEAD: usize = 64 * 1024;

/// Asks the load balancer at an address for a page, under a trace of its own.
pub async fn visit(host: &Host, to: &str, name: &str, path: &str) -> Result<Visit, Failure> {
    let address = to.parse().ok().and_then(|public| route(host, public)).ok_or_else(|| {
        Failure::new(Code::Precondition, format!("{to} is not a node of this cluster"))
            .next("a custom DNS record points to that address; check the server there")
    })?;
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_plain(name) || !is_plain(path) || !path.starts_with('/') {
        return Err(Failure::new(Code::Usage, "the URL has an invalid host name or path"));
    }
    let trace = TraceId::new(rand::random());
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {name}\r\nUser-Agent: ctl trace\r\nAccept: */*\r\n\
         traceparent: {}\r\nConnection: close\r\n\r\n",
        trace.to_header(rand::random())
    );
    let began = Instant::now();
    let asked = ask(
        SocketAddr::new(address, rung_host::HTTP_PORT.address(&host.settings).port()),
        &request,
    );
    let answer =
        timeout(PATIENCE, asked).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    let head = answer.map_err(|error| {
        Failure::new(Code::Unreachable, format!("the load balancer at {address} does not respond"))
            .because(error)
    })?;
    let took_us = began.elapsed().as_micros() as u64;
    let head = String::from_utf8_lossy(&head);
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok()).unwrap_or(0);
    let location = lines.take_while(|line| !line.is_empty()).find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("location").then(|| value.trim().to_owned())
    });
    Ok(Visit { trace, status, took_us, location })
}

/// Where this node connects to reach a public address of the cluster.
fn route(host: &Host, public: IpAddr) -> Option<IpAddr> {
    let state = host.control.state();
    state.nodes.values().find_map(|node| {
        let address = node.public_addresses().find(|it| it.advertised == public)?;
        Some(node.internal_route(address, node.id == host.id))
    })
}

/// Reads the whole response, and gives its beginning.
async fn ask(address: SocketAddr, request: &str) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let (mut head, mut piece) = (Vec::new(), vec![0; MAX_HEAD]);
    loop {
        match stream.read(&mut piece).await? {
            0 => return Ok(head),
            read => {
                let room = MAX_HEAD - head.len();
                head.extend_from_slice(&piece[..read.min(room)]);
            }
        }
    }
}
