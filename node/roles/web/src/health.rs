//! The HTTP client with which a node checks its instances.

use std::net::SocketAddr;
use std::time::Duration;

use rung_bundle::Manifest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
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
    Broken(String, std::io::Error),
    #[error("GET {0}: the connection closed without a response")]
    Closed(String),
    #[error("GET {0}: {1}")]
    NotHttp(String, &'static str),
    #[error(transparent)]
    Http2(#[from] health_h2c::Unhealthy),
}

pub(crate) struct Response {
    pub status: u16,
    /// The target of a redirect.
    pub location: Option<String>,
    /// The start of an HTTP/1 response, with its head.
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

    async fn get_http1(&self, mut stream: TcpStream, path: &str) -> Result<Response, Unhealthy> {
        let mut request = format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: rung-health\r\nAccept: */*\r\n",
            self.host()
        );
        for (name, value) in self.proxy_headers() {
            request.extend([name, ": ", value.as_str(), "\r\n"]);
        }
        request += "Connection: close\r\n\r\n";
        let failed = |error| Unhealthy::Broken(path.to_owned(), error);
        stream.write_all(request.as_bytes()).await.map_err(failed)?;
        let mut bytes = Vec::new();
        let status = loop {
            if bytes.len() >= MAX_ANSWER || stream.read_buf(&mut bytes).await.map_err(failed)? == 0
            {
                return Err(Unhealthy::Closed(path.to_owned()));
            }
            let parsed = parse_status(&bytes);
            if let Some(status) = parsed.map_err(|why| Unhealthy::NotHttp(path.to_owned(), why))? {
                break status;
            }
        };
        // An app whose response is cut off would log an error every second.
        let deadline = Instant::now() + self.body_timeout;
        while bytes.len() < MAX_ANSWER
            && matches!(timeout_at(deadline, stream.read_buf(&mut bytes)).await, Ok(Ok(1..)))
        {
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let location = header(&text, "location").filter(|_| (300..400).contains(&status));
        Ok(Response { status, location: location.map(str::to_owned), text })
    }
}

pub(crate) fn header<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    let mut fields =
        response.lines().take_while(|it| !it.is_empty()).filter_map(|it| it.split_once(':'));
    fields.find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.trim())
}

/// Reads the final status from the start of an HTTP/1 answer; `None` if more
/// bytes are needed. Interim answers (1xx) are passed over.
///
/// # Errors
/// When it is not HTTP/1.
pub fn parse_status(mut bytes: &[u8]) -> Result<Option<u16>, &'static str> {
    const NOT_HTTP: &str = "the response is not HTTP/1.1";
    loop {
        let start = b"HTTP/1.";
        let known = bytes.len().min(start.len());
        if bytes[..known] != start[..known] {
            return Err(NOT_HTTP);
        }
        let Some(line) = bytes.get(..12) else {
            return Ok(None);
        };
        let digits = &line[9..12];
        if line[8] != b' ' || !digits.iter().all(u8::is_ascii_digit) || digits[0] == b'0' {
            return Err(NOT_HTTP);
        }
        let status = digits.iter().fold(0, |value, digit| value * 10 + u16::from(digit - b'0'));
        if status >= 200 {
            return Ok(Some(status));
        }
        match bytes.windows(4).position(|window| window == b"\r\n\r\n") {
            Some(end) => bytes = &bytes[end + 4..],
            None => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_is_read_from_any_prefix_of_an_answer() {
        assert_eq!(parse_status(b""), Ok(None));
        assert_eq!(parse_status(b"HTTP/1.1 20"), Ok(None));
        assert_eq!(parse_status(b"HTTP/1.1 200 OK\r\n"), Ok(Some(200)));
        assert_eq!(parse_status(b"HTTP/1.0 503"), Ok(Some(503)));
        assert_eq!(
            parse_status(b"HTTP/1.1 103 Early\r\nA: b\r\n\r\nHTTP/1.1 204 x"),
            Ok(Some(204))
        );
        assert_eq!(parse_status(b"HTTP/1.1 100 Continue\r\n\r\n"), Ok(None));
        assert!(parse_status(b"SSH-2.0").is_err());
        assert!(parse_status(b"HTTP/1.1 0x0 ").is_err());
    }

    proptest::proptest! {
        #[test]
        fn no_answer_makes_it_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..200)) {
            let _ = parse_status(&bytes);
            let _ = parse_status(&[b"HTTP/1.1 100 x\r\n\r\nHTTP/1.".as_slice(), &bytes].concat());
        }
    }
}
