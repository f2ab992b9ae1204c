//! Calls a webhook: a `POST` with JSON, or a `GET` if there is no body.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, StatusCode, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rung_outbound::Environment;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{SendError, connector};

pub(super) async fn call(
    url: &str,
    id: &str,
    body: Option<Vec<u8>>,
    environment: &Environment,
) -> Result<(), SendError> {
    let url: Uri = url.parse().map_err(|_| SendError::Invalid("URL"))?;
    let request = request(&url, id, body)?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let status = if url.scheme_str() == Some("http") {
        exchange(TcpStream::connect((host, url.port_u16().unwrap_or(80))).await?, request).await?
    } else {
        let connector = connector(environment).await?;
        exchange(connector.connect(host, url.port_u16().unwrap_or(443)).await?, request).await?
    };
    // Redirects are not followed, and the body is not read: an error page may quote the URL.
    if status.is_success() { Ok(()) } else { Err(SendError::Status(status)) }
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

async fn exchange<S>(stream: S, request: Request<Full<Bytes>>) -> Result<StatusCode, SendError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut response = std::pin::pin!(sender.send_request(request));
    // The connection can end in the same poll that delivers the response.
    let response = tokio::select! {
        response = &mut response => response,
        _ = connection => response.await,
    };
    Ok(response?.status())
}
