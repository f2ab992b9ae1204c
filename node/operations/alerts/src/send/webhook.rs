//! Posts a notification as JSON.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use rung_outbound::Environment;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{SendError, connector};
use crate::Notification;

pub(super) async fn post(
    url: &str,
    notification: &Notification,
    environment: &Environment,
) -> Result<(), SendError> {
    let url: Uri = url.parse().map_err(|_| SendError::Invalid("URL"))?;
    let request = request(&url, notification)?;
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

fn request(url: &Uri, notification: &Notification) -> Result<Request<Full<Bytes>>, SendError> {
    let authority = url.authority().ok_or(SendError::Invalid("URL"))?.as_str();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut request = Request::post(format!("{}{query}", url.path()))
        .header(HOST, host)
        .header(USER_AGENT, concat!("rung/", env!("CARGO_PKG_VERSION")))
        .header(CONTENT_TYPE, "application/json")
        .header("idempotency-key", &notification.id);
    if !user.is_empty() {
        let mut credentials: Vec<u8> = percent_decode_str(user).collect();
        credentials.extend((!user.contains(':')).then_some(b':'));
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
    }
    let body = notification.to_json().map_err(io::Error::other)?;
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
