//! Calls a webhook: a `POST` with JSON, or a `GET` if there is no body.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Uri};
use http_body_util::Full;
use percent_encoding::percent_decode_str;
use rung_outbound::{Environment, HttpConnection};

use super::{SendError, connector};

/// The body with which Healthchecks reports an unknown check, with status 200.
const UNKNOWN_CHECK: &[u8] = b"OK (not found)";
const MAX_BODY_BYTES: usize = 64;

pub(super) async fn call(
    url: &str,
    id: &str,
    body: Option<Vec<u8>>,
    environment: &Environment,
) -> Result<(), SendError> {
    let url: Uri = url.parse().map_err(|_| SendError::Invalid("URL"))?;
    let request = request(&url, id, body)?;
    let tls =
        if url.scheme_str() == Some("http") { None } else { Some(connector(environment).await?) };
    exchange(HttpConnection::open_url(&url, tls.as_ref()).await?, request).await
}

fn request(url: &Uri, id: &str, body: Option<Vec<u8>>) -> Result<Request<Full<Bytes>>, SendError> {
    let authority = url.authority().ok_or(SendError::Invalid("URL"))?.as_str();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::get(format!("{}{query}", url.path()))
        .header(HOST, host)
        .header(USER_AGENT, concat!("rung/", env!("CARGO_PKG_VERSION")));
    if body.is_some() {
        request = request
            .method(Method::POST)
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", id);
    }
    if !user.is_empty() {
        let mut credentials: Vec<u8> = percent_decode_str(user).collect();
        credentials.extend((!user.contains(':')).then_some(b':'));
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
    }
    let body = body.unwrap_or_default();
    request.body(Full::new(Bytes::from(body))).map_err(|_| SendError::Invalid("URL"))
}

/// Redirects are not followed, and no body is quoted: an error page may contain the URL.
async fn exchange(
    mut connection: HttpConnection<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<(), SendError> {
    let is_heartbeat = request.method() == Method::GET;
    let response = connection.send(request).await?;
    let status = response.status();
    if !status.is_success() {
        let header = response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok());
        let retry_after = header.and_then(retry_after).unwrap_or_default();
        return Err(SendError::Status { status, retry_after });
    }
    if is_heartbeat
        && let Ok(body) = connection.collect(response.into_body(), MAX_BODY_BYTES).await
        && body.trim_ascii() == UNKNOWN_CHECK
    {
        return Err(SendError::UnknownCheck);
    }
    Ok(())
}

/// Parses seconds, possibly with a fraction, or a date.
fn retry_after(value: &str) -> Option<Duration> {
    match value.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok(),
    }
}
