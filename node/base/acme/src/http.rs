//! Requests to a CA: few and small, each on a connection of its own, bounded in size and time.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use http::header::{HOST, RETRY_AFTER};
use http::response::Parts;
use http::uri::Scheme;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use hyper::body::Bytes;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use rung_outbound::{Connector, Environment, HttpConnection, Trust, TrustError};
use tokio::time::timeout;

use crate::error::{AcmeError, Cause, RATE_LIMIT_DELAY, detail};

/// A chain of certificates is the largest response.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const DEADLINE: Duration = Duration::from_secs(30);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30 * 86_400);
/// How often renewal information is polled if the CA does not specify it.
const DEFAULT_POLL_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// A client for HTTPS alone.
#[derive(Clone)]
pub struct HttpsClient(Connector);

impl HttpsClient {
    /// Trusts only `ca`, certificates in PEM, or else the system's trust store.
    pub async fn new(ca: Option<String>) -> Result<Self, TrustError> {
        let load = move || {
            let trust = ca.as_deref().map_or(Trust::System, Trust::Only);
            Connector::new(trust, &Environment::of_process())
        };
        tokio::task::spawn_blocking(load).await.map_err(std::io::Error::other)?.map(Self)
    }
}

impl HttpClient for HttpsClient {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let connector = self.0.clone();
        Box::pin(async move {
            let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
            let is_get = request.method() == Method::GET;
            let sent = timeout(DEADLINE, send(connector, request)).await;
            sent.unwrap_or_else(|_| Err("the request timed out".into()))
                .map_err(|cause| AcmeError::Unreachable { host, cause })
                .and_then(|(parts, body)| interpret(parts, body, is_get))
                .map_err(|error| Error::Other(Box::new(error)))
        })
    }
}

/// Turns responses that demand a pause into errors, because the library drops their `Retry-After`.
fn interpret(mut parts: Parts, body: Bytes, is_get: bool) -> Result<BytesResponse, AcmeError> {
    let header = parts.headers.remove(RETRY_AFTER);
    let delay = header.and_then(|value| retry_after(value.to_str().ok()?, SystemTime::now()));
    let status = parts.status;
    if status.is_client_error() || status.is_server_error() {
        let problem = serde_json::from_slice::<Problem>(&body).ok();
        let kind = problem.as_ref().and_then(|it| it.r#type.as_deref()).unwrap_or_default();
        let is_limit = status == StatusCode::TOO_MANY_REQUESTS || kind.ends_with(":rateLimited");
        let detail = problem.as_ref().map(detail).filter(|detail| !detail.is_empty());
        let detail = detail.unwrap_or_else(|| format!("status {status}"));
        if status.is_server_error() {
            return Err(AcmeError::Unavailable { detail, retry_after: delay.unwrap_or_default() });
        } else if is_limit {
            let retry_after = delay.unwrap_or(RATE_LIMIT_DELAY);
            return Err(AcmeError::RateLimited { detail, retry_after });
        } else if problem.is_none() {
            return Err(AcmeError::Protocol(detail));
        }
    }
    // The library overflows on a huge value, and needs one with renewal information.
    if let Some(delay) = delay.or(is_get.then_some(DEFAULT_POLL_INTERVAL)) {
        parts.headers.insert(RETRY_AFTER, delay.as_secs().max(1).into());
    }
    Ok(BytesResponse { parts, body: Box::new(body) })
}

/// Parses seconds or a date (RFC 9110, 10.2.3).
fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let delay = match value.trim().parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(now).unwrap_or_default(),
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

async fn send(
    connector: Connector,
    mut request: Request<BodyWrapper<Bytes>>,
) -> Result<(Parts, Bytes), Cause> {
    let uri = request.uri().clone();
    if uri.scheme() != Some(&Scheme::HTTPS) {
        return Err("the URL does not use HTTPS".into());
    }
    let authority = uri.authority().ok_or("the URL has no host")?;
    let mut connection = HttpConnection::open_url(&uri, Some(&connector)).await?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = path.parse::<Uri>()?;
    request.headers_mut().insert(HOST, HeaderValue::from_str(authority.as_str())?);
    let (parts, body) = connection.send(request).await?.into_parts();
    Ok((parts, connection.collect(body, MAX_RESPONSE_BYTES).await?))
}
