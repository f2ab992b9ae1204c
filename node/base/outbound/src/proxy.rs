//! Tunnels through an HTTP proxy with `CONNECT`.

use std::io;
use std::net::IpAddr;

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Environment;

const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Why the proxy did not open a tunnel. Messages never contain its password.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error(
        "the direct connection failed: {0}; HTTPS_PROXY was ignored because it does not have the \
         form http://[USER:PASSWORD@]HOST:PORT"
    )]
    Unsupported(#[source] io::Error),
    #[error("the proxy {proxy} in HTTPS_PROXY failed: {source}")]
    Failed { proxy: String, source: io::Error },
    #[error(
        "the proxy {proxy} in HTTPS_PROXY responded with {status}; check its credentials and \
         rules, or add the host to NO_PROXY"
    )]
    Refused { proxy: String, status: u16 },
}

pub(crate) struct Proxy {
    /// `None` if the variable is invalid, or names another kind of proxy.
    server: Option<Intercept>,
    exceptions: Matcher,
}

impl Proxy {
    pub fn of(environment: &Environment) -> Option<Self> {
        let url = environment.https_proxy.as_deref()?;
        let any_host = Uri::from_static("https://host.invalid");
        let server = Matcher::builder().https(url).build_lossy().intercept(&any_host);
        let no_proxy = environment.no_proxy.as_deref().unwrap_or_default();
        if no_proxy.split(',').any(|entry| entry.trim() == "*") {
            return None;
        }
        Some(Self {
            server: server.filter(|server| server.uri().scheme_str() == Some("http")),
            exceptions: Matcher::builder().https("proxy.invalid").no(no_proxy).build_lossy(),
        })
    }

    /// Loopback is always reached directly, since the proxy's loopback is another machine's.
    pub fn applies_to(&self, host: &str) -> bool {
        let url = format!("https://{}", authority(host, 443)).parse::<Uri>();
        !is_loopback(host) && url.is_ok_and(|url| self.exceptions.intercept(&url).is_some())
    }

    /// Connects directly if the proxy is unsupported. Builds inherit the node's `HTTPS_PROXY`, so
    /// it may be meant only for them, and must not stop certificate renewals.
    pub async fn tunnel(&self, host: &str, port: u16) -> Result<TcpStream, ProxyError> {
        let Some(server) = &self.server else {
            return TcpStream::connect((host, port)).await.map_err(ProxyError::Unsupported);
        };
        let name = server.uri().host().unwrap_or_default().trim_matches(['[', ']']);
        let address = (name, server.uri().port_u16().unwrap_or(80));
        let proxy = authority(address.0, address.1);
        let target = authority(host, port);
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = server.basic_auth().and_then(|value| value.to_str().ok()) {
            request += &format!("Proxy-Authorization: {credentials}\r\n");
        }
        request += "\r\n";
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(request.as_bytes()).await?;
            Ok((read_status(&mut stream).await?, stream))
        };
        match exchange.await {
            Ok((200..300, stream)) => Ok(stream),
            Ok((status, _)) => Err(ProxyError::Refused { proxy, status }),
            Err(source) => Err(ProxyError::Failed { proxy, source }),
        }
    }
}

/// Includes the names below `localhost` (RFC 6761, 6.3), and wildcard addresses.
fn is_loopback(host: &str) -> bool {
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let address = host.parse::<IpAddr>().map(|address| address.to_canonical());
    last_label.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address| address.is_loopback() || address.is_unspecified())
}

fn authority(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Reads the response's head. No tunneled bytes follow it, since a TLS client speaks first.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
    let (mut buffer, mut length) = (vec![0; MAX_RESPONSE_BYTES], 0);
    loop {
        match stream.read(&mut buffer[length..]).await? {
            0 => return Err(io::Error::other("its response is incomplete or too long")),
            count => length += count,
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut response = httparse::Response::new(&mut headers);
        if response.parse(&buffer[..length]).map_err(io::Error::other)?.is_complete() {
            return Ok(response.code.unwrap_or_default());
        }
    }
}
