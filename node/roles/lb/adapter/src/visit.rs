//! Requests that `ctl trace` has made, as a visitor's browser would make them.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use rung_api::Visit;
use rung_host::Host;
use rung_outbound::HttpConnection;
use rung_proto::trace::TraceId;
use rung_proto::{Code, Failure};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(60);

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
    let headers = [
        ("Host", name.to_owned()),
        ("User-Agent", "ctl trace".to_owned()),
        ("traceparent", trace.to_header(rand::random())),
    ];
    let began = Instant::now();
    let request = async {
        let port = rung_host::HTTP_PORT.address(&host.settings).port();
        let stream = TcpStream::connect((address, port)).await?;
        let (mut connection, response) =
            HttpConnection::get(stream, path, headers).await.map_err(io::Error::other)?;
        let (head, mut body) = response.into_parts();
        // The trace covers the whole response.
        while let Ok(Some(_)) = connection.read(&mut body).await {}
        io::Result::Ok(head)
    };
    let head = timeout(PATIENCE, Box::pin(request)).await.unwrap_or_else(|it| Err(it.into()));
    let head = head.map_err(|error| {
        Failure::new(Code::Unreachable, format!("the load balancer at {address} does not respond"))
            .because(error)
    })?;
    let took_us = began.elapsed().as_micros() as u64;
    let location =
        head.headers.get("location").map(|it| String::from_utf8_lossy(it.as_bytes()).into());
    Ok(Visit { trace, status: head.status.as_u16(), took_us, location })
}

/// Where this node connects to reach a public address of the cluster.
fn route(host: &Host, public: IpAddr) -> Option<IpAddr> {
    let state = host.control.state();
    state.nodes.values().find_map(|node| {
        let address = node.public_addresses().find(|it| it.advertised == public)?;
        Some(node.internal_route(address, node.id == host.id))
    })
}
