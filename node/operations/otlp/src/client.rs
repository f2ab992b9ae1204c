//! Sends export requests to a collector.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use rung_outbound::{ConnectError, Connector, Environment, HttpConnection, Trust, TrustError};
use tokio::time::{Instant, sleep, timeout_at};

use crate::config::Destination;
use crate::protobuf::{Field, find_field};

const ATTEMPTS: u32 = 4;
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const AGENT: &str = concat!("rung/", env!("CARGO_PKG_VERSION"));

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("cannot use the CA certificate of the collector: {0}")]
    Trust(#[from] TrustError),
    #[error("cannot connect: {0}")]
    Connect(#[from] ConnectError),
    #[error("the HTTP exchange failed (is this the collector's gRPC port?): {0}")]
    Exchange(#[from] hyper::Error),
    #[error("cannot build the request: {0}")]
    Request(#[from] io::Error),
    #[error("the collector responded with {status}")]
    Status { status: StatusCode, retry_after: Option<Duration> },
    #[error("the collector rejected {0} items")]
    Rejected(u64),
    #[error("the collector did not respond in time")]
    Timeout,
}

impl ExportError {
    /// The delay before another attempt, if the protocol permits one.
    fn retry_delay(&self, backoff: Duration) -> Option<Duration> {
        match self {
            Self::Connect(ConnectError::Network(_)) | Self::Exchange(_) => Some(backoff),
            Self::Status { status, retry_after } if matches!(status.as_u16(), 429 | 502..=504) => {
                Some(retry_after.unwrap_or(backoff))
            }
            _ => None,
        }
    }
}

pub(crate) struct Client {
    pub destination: Destination,
    tls: Option<Connector>,
}

impl Client {
    /// Reads CA certificates for an HTTPS endpoint, so it blocks.
    pub fn new(destination: Destination) -> Result<Self, ExportError> {
        let trust = destination.certificate.as_deref().map_or(Trust::System, Trust::SystemAnd);
        let is_tls = destination.endpoint.0.scheme_str() == Some("https");
        let tls = is_tls.then(|| Connector::new(trust, &Environment::of_process())).transpose()?;
        Ok(Self { destination, tls })
    }

    /// Sends a request, which is encoded and compressed outside the caller's event loop.
    pub async fn export(
        &self,
        encode: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) -> Result<(), ExportError> {
        let is_gzip = self.destination.is_gzip;
        let body = tokio::task::spawn_blocking(move || compress(encode(), is_gzip));
        let body = body.await.map_err(io::Error::other)??;
        let (deadline, mut attempt) = (Instant::now() + self.destination.timeout, 1);
        loop {
            let error = match timeout_at(deadline, Box::pin(self.post(body.clone()))).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error,
                Err(_) => return Err(ExportError::Timeout),
            };
            let backoff = (FIRST_BACKOFF * attempt).mul_f64(0.5 + rand::random::<f64>());
            let left = deadline.saturating_duration_since(Instant::now());
            match error.retry_delay(backoff) {
                Some(delay) if attempt < ATTEMPTS && delay < left => sleep(delay).await,
                _ => return Err(error),
            }
            attempt += 1;
        }
    }

    fn request(&self, body: Bytes) -> io::Result<Request<Full<Bytes>>> {
        let uri = &self.destination.endpoint.0;
        let mut request = Request::post(uri.path())
            .header(HOST, uri.authority().map_or("", |authority| authority.as_str()))
            .header(USER_AGENT, AGENT)
            .body(Full::new(body))
            .map_err(io::Error::other)?;
        let headers = request.headers_mut();
        headers.extend(self.destination.headers.clone());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        if self.destination.is_gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        Ok(request)
    }

    async fn post(&self, body: Bytes) -> Result<(), ExportError> {
        let (request, url) = (self.request(body)?, &self.destination.endpoint.0);
        let mut connection = HttpConnection::open_url(url, self.tls.as_ref()).await?;
        let (head, body) = connection.send(request).await?.into_parts();
        if !head.status.is_success() {
            let seconds = head.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok());
            let retry_after = seconds.and_then(|it| it.parse().ok()).map(Duration::from_secs);
            return Err(ExportError::Status { status: head.status, retry_after });
        }
        let body = connection.collect(body, MAX_RESPONSE_BYTES).await;
        match body.map_or(0, |body| rejected_items(&body)) {
            0 => Ok(()),
            rejected => Err(ExportError::Rejected(rejected)),
        }
    }
}

fn compress(body: Vec<u8>, is_gzip: bool) -> io::Result<Bytes> {
    if !is_gzip {
        return Ok(body.into());
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&body)?;
    encoder.finish().map(Bytes::from)
}

/// The number of spans or data points that a successful response reports as rejected.
pub fn rejected_items(response: &[u8]) -> u64 {
    let Some(Field::Bytes(partial_success)) = find_field(response, 1) else { return 0 };
    match find_field(partial_success, 1) {
        Some(Field::Integer(count)) => count,
        _ => 0,
    }
}
