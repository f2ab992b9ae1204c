//! The HTTP client with which a node checks its instances.

use std::net::SocketAddr;
use std::time::Duration;

use rung_bundle::Manifest;
use rung_outbound::{GetError, HttpConnection};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::health_h2c;

/// How long one check may take on a machine that is not overloaded.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Most bytes of an answer that are read.
pub(crate) const MAX_ANSWER: usize = 64 * 1024;

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
pub enum Unhealthy {
    #[error("cannot connect to {0}: {1}")]
    Connect(SocketAddr, std::io::Error),
    #[error("no response from {0} within {1} s")]
    Timeout(SocketAddr, u64),
    #[error("GET {path} returned {status}{advice}")]
    Status { path: String, status: u16, advice: &'static str },
    #[error("GET {0}: {1}")]
    Http1(String, GetError),
    #[error(transparent)]
    Http2(#[from] health_h2c::Unhealthy),
}

pub(crate) struct Response {
    pub status: u16,
    /// The target of a redirect.
    pub location: Option<String>,
    /// The head of an HTTP/1 response, and the start of its decoded body.
    pub text: String,
}

/// Requests pages of one instance with the protocol, host and scheme of its visitors.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub address: SocketAddr,
    pub manifest: &'a Manifest,
    pub is_https: bool,
    /// Whether it poses as a load balancer that forwards a request.
    pub is_forwarded: bool,
    pub timeout: Duration,
    /// A body that takes longer is cut off, which is no error.
    pub body_timeout: Duration,
}

impl<'a> Client<'a> {
    pub fn new(address: SocketAddr, manifest: &'a Manifest) -> Self {
        let (is_https, timeout) = (manifest.web.https_only, rung_sched::stretch(TIMEOUT));
        Self { address, manifest, is_https, is_forwarded: true, timeout, body_timeout: timeout * 2 }
    }

    pub fn host(&self) -> String {
        let is_named = !self.manifest.is_private() && !self.manifest.domain.is_empty();
        if is_named { self.manifest.domain.clone() } else { self.address.to_string() }
    }

    /// The headers that load balancers add.
    pub fn proxy_headers(&self) -> Vec<(&'static str, String)> {
        let (host, scheme) = (self.host(), if self.is_https { "https" } else { "http" });
        let proto = ("X-Forwarded-Proto", scheme.to_owned());
        match (self.is_forwarded, self.is_https) {
            (false, false) => Vec::new(),
            (false, true) => vec![proto, ("Forwarded", "proto=https".to_owned())],
            (true, _) => vec![
                proto,
                ("X-Forwarded-For", "127.0.0.1".to_owned()),
                ("Forwarded", format!("for=127.0.0.1;proto={scheme};host=\"{host}\"")),
                ("X-Forwarded-Host", host),
                ("X-Request-Id", format!("health-{}", crate::logs::now_ms())),
                // Visitors cannot forge it, because load balancers drop their `X-Forwarded-*`.
                ("X-Forwarded-Probe", "1".to_owned()),
            ],
        }
    }

    async fn limited<T>(
        &self,
        work: impl Future<Output = Result<T, Unhealthy>>,
    ) -> Result<T, Unhealthy> {
        let expired = Unhealthy::Timeout(self.address, self.timeout.as_secs());
        timeout(self.timeout, work).await.unwrap_or(Err(expired))
    }

    pub async fn connect(&self) -> Result<TcpStream, Unhealthy> {
        let failed = |error| Unhealthy::Connect(self.address, error);
        self.limited(async { TcpStream::connect(self.address).await.map_err(failed) }).await
    }

    pub async fn get(&self, path: &str) -> Result<Response, Unhealthy> {
        self.limited(Box::pin(async {
            let stream = self.connect().await?;
            match self.manifest.web.is_h2c() {
                true => Ok(health_h2c::get(stream, self, path).await?),
                false => self.get_http1(stream, path).await,
            }
        }))
        .await
    }

    pub async fn check_grpc(&self, service: &str) -> Result<(), Unhealthy> {
        self.limited(Box::pin(async {
            Ok(health_h2c::check_grpc(self.connect().await?, &self.host(), service).await?)
        }))
        .await
    }

    async fn get_http1(&self, stream: TcpStream, path: &str) -> Result<Response, Unhealthy> {
        let own = [("Host", self.host()), ("User-Agent", "rung-health".to_owned())];
        let sent =
            HttpConnection::get(stream, path, own.into_iter().chain(self.proxy_headers())).await;
        let (mut connection, response) =
            sent.map_err(|it| Unhealthy::Http1(path.to_owned(), it))?;
        let (head, mut body) = response.into_parts();
        let mut bytes = format!("{:?} {}\r\n", head.version, head.status).into_bytes();
        for (name, value) in &head.headers {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        bytes.extend(b"\r\n");
        // An app whose response is cut off would log an error every second.
        let deadline = Instant::now() + self.body_timeout;
        while bytes.len() < MAX_ANSWER
            && let Ok(Ok(Some(data))) = timeout_at(deadline, connection.read(&mut body)).await
        {
            bytes.extend_from_slice(&data);
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let location = header(&text, "location").filter(|_| head.status.is_redirection());
        Ok(Response { status: head.status.as_u16(), location: location.map(str::to_owned), text })
    }
}

pub(crate) fn header<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    let mut fields =
        response.lines().take_while(|it| !it.is_empty()).filter_map(|it| it.split_once(':'));
    fields.find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.trim())
}
